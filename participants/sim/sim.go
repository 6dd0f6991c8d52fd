// Package sim implements a simulated participant for demonstrations and tests.
// Each call has a configurable probability of success and a delay.
//
// The service keeps its state in memory and loses it when the process exits.
// Branches that were prepared at that time end as heuristic aborts. Use package
// kv for durable storage.
//
// Nodes in one process share the service with a given name. In a multi-process
// cluster, the service belongs to the node that was the leader at registration,
// and transactions that use it wait until that node is the leader. To make it
// available to every leader, run it as a separate process and connect to it
// over gRPC.
//
// Random outcomes depend only on the seed, the branch, the kind of call and the
// attempt number, so a run is reproducible however calls interleave.
package sim

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// errSimulated is the error of a call that failed at random.
var errSimulated = errors.New("simulated failure (see the configured success rate)")

type op uint8

const (
	prepare op = iota + 1
	commit
	abort
)

// Driver opens simulated services. The zero value is ready to use. A Driver
// must not be copied.
type Driver struct {
	// Node is the name of the node if this process runs only one node of the
	// cluster. The services are then local to that node, and registration
	// returns a warning that says so.
	Node string

	mu       sync.Mutex
	services map[string]*Service // by name; never removed
}

// Check implements participants.Driver.
func (d *Driver) Check(config []byte) error {
	_, err := parseConfig(config)
	return err
}

// inProcess, followed by a node's name, is the identity of the services in that node's process.
const inProcess = "sim:"

// Probe implements [participants.Prober]. A service that is already registered stays on its node.
func (d *Driver) Probe(_ context.Context, r participants.Registration, _ hclog.Logger) (string, error) {
	if d.Node == "" {
		return r.Identity, nil
	}
	return cmp.Or(r.Identity, inProcess+d.Node), nil
}

// errElsewhere means that the service is in another node's process.
var errElsewhere = errors.New("the service is simulated in another node's process")

// Open implements [participants.Driver]. It returns a participant with its own
// configuration for the service with the registered name.
func (d *Driver) Open(_ context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	c, err := parseConfig(r.Config)
	if err != nil {
		return nil, err
	}
	if d.Node != "" && r.Identity != "" && r.Identity != inProcess+d.Node {
		node := strings.TrimPrefix(r.Identity, inProcess)
		return nil, fmt.Errorf("%w, not on %s: transactions that use it go on once %s leads", errElsewhere, d.Node, node)
	}
	if d.Node != "" && r.Identity == "" && r.Revision > 0 {
		log.Warn("the registration does not record which node simulates the participant, so branches prepared on another node would be reported as lost; register it again")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.services[r.Name]
	if s == nil {
		s = NewService(nil)
		if d.services == nil {
			d.services = map[string]*Service{}
		}
		d.services[r.Name] = s
	}
	return s.Participant(c, log)
}

// participant is a service as seen through one configuration.
type participant struct {
	service *Service
	config  Config
	seed    uint64
}

// Prepare implements participants.Participant. A prepare whose context ends
// while it is delayed has staged nothing.
func (p *participant) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if err := b.Validate(); err != nil {
		return participants.Vote{}, err
	}
	w, malformed := parseBehaviour(b.Payload)
	// The attempt number is always 0, so that a repeated prepare has the same outcome.
	success, err := p.call(ctx, p.random(prepare, b, 0), prepare, w.Delay)
	if err != nil {
		return participants.Vote{}, err
	}
	result := cmp.Or(w.Result, resultText(p.config.Result))
	answer := participants.Yes().With(result)
	switch {
	case malformed != nil:
		answer = participants.No("%v", malformed)
	case w.Vote == "abort":
		answer = participants.No("%s", cmp.Or(w.Reason, "requested by the payload"))
		answer.Retry = w.Retry
	case !success:
		answer = participants.Conflict("%v", errSimulated) // Another transaction may succeed.
	case w.Vote == "read-only":
		answer = participants.ReadOnly().With(result)
	}
	return p.service.prepare(b, w, answer)
}

// Commit implements participants.Participant.
func (p *participant) Commit(ctx context.Context, b participants.Branch) error {
	return p.end(ctx, commit, b, participants.Record.Commit)
}

// Abort implements participants.Participant.
func (p *participant) Abort(ctx context.Context, b participants.Branch) error {
	return p.end(ctx, abort, b, participants.Record.Abort)
}

func (p *participant) end(ctx context.Context, o op, b participants.Branch, decide decision) error {
	if err := b.Validate(); err != nil {
		return err
	}
	attempt, asked, err := p.service.countAttempt(o, b)
	if err != nil {
		return err
	}
	success, err := p.call(ctx, p.random(o, b, attempt), o, asked)
	if err != nil {
		return err
	}
	if !success {
		return errSimulated
	}
	return p.service.end(b, decide)
}

// call sleeps for a call's delay and decides at random whether the call succeeds.
func (p *participant) call(ctx context.Context, chance *rand.Rand, o op, asked input.Duration) (success bool, err error) {
	delay := p.config.delay(o) + time.Duration(asked)
	if most := p.config.DelayMax; most > 0 {
		delay += time.Duration(chance.Int64N(int64(most) + 1))
	}
	success = chance.Float64() < p.config.rate(o)
	async.Sleep(ctx, delay)
	return success, ctx.Err()
}

// random returns the deterministic random source for one attempt at a call.
func (p *participant) random(o op, b participants.Branch, attempt uint32) *rand.Rand {
	h := fnv.New64a()
	h.Write(b.TxID[:]) // a hash never fails to write
	for _, n := range []uint64{uint64(b.Number), uint64(o), uint64(attempt)} {
		h.Write(binary.BigEndian.AppendUint64(nil, n)) // a hash never fails to write
	}
	return rand.New(rand.NewPCG(p.seed, h.Sum64()))
}

// Recover implements participants.Participant. The list is in the order of
// txids.
func (p *participant) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return p.service.prepared(cluster), nil
}

// Recovers implements participants.Participant. The list is complete, because branches that were
// lost with the process are no longer prepared.
func (p *participant) Recovers() bool { return true }

// Status implements participants.StatusReporter.
func (p *participant) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	if err := errors.Join(ctx.Err(), b.Validate()); err != nil {
		return participants.StatusUnknown, err
	}
	return p.service.status(b), nil
}

// Close implements participants.Participant.
func (p *participant) Close() error { return nil }
