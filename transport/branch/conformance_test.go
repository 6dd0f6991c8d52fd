package branch_test

// These tests run the participant conformance suite against a Local and a Foreign service, through
// the real driver and a real connection, including restarts.

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
)

// testTimeout is reached only if a test fails.
const testTimeout = poll.Timeout

// These payloads are special to the test services. Any other payload names a counter to increment.
// With the prefix "number ", the vote has a unique number as its result.
const (
	refuse = "refuse!"
	look   = "look!"
	number = "number "
)

var numbers atomic.Int64

// votedFor returns the yes vote for a payload, and the counter that the payload names.
func votedFor(payload []byte) (vote branch.Vote, counter string) {
	counter, numbered := strings.CutPrefix(string(payload), number)
	if numbered {
		return branch.Yes().With(strconv.FormatInt(numbers.Add(1), 10)), counter
	}
	return branch.Yes(), counter
}

// tally is a Local service of counters. It writes before it votes, so that a no vote has something
// to roll back.
type tally struct{}

var tallyName = []byte("tally")

func (tally) Prepare(tx *branch.Tx, b branch.Branch) (branch.Vote, error) {
	vote, name := votedFor(b.Payload)
	switch name {
	case refuse:
		return branch.No("asked to"), add(tx.Tx, "refused", 1)
	case look:
		return branch.ReadOnly(), add(tx.Tx, "looked", 1)
	}
	if err := add(tx.Tx, "prepares", 1); err != nil {
		return branch.Vote{}, err
	}
	if err := tx.Hold(name); err != nil {
		return branch.Conflict("%v", err), nil
	}
	return vote, nil
}

func (tally) Commit(tx *branch.Tx, b branch.Branch) error {
	_, name := votedFor(b.Payload)
	return add(tx.Tx, name, 1)
}

func (tally) Abort(tx *branch.Tx, b branch.Branch) error { return add(tx.Tx, "aborts", 1) }

func add(tx *bbolt.Tx, name string, n int) error {
	bucket, err := tx.CreateBucketIfNotExists(tallyName)
	if err != nil {
		return err
	}
	return bucket.Put([]byte(name), []byte(strconv.Itoa(value(tx, name)+n)))
}

func value(tx *bbolt.Tx, name string) (n int) {
	if b := tx.Bucket(tallyName); b != nil {
		n, _ = strconv.Atoi(string(b.Get([]byte(name))))
	}
	return n
}

func count(t *testing.T, db *bbolt.DB, name string) (n int) {
	t.Helper()
	if err := db.View(func(tx *bbolt.Tx) error { n = value(tx, name); return nil }); err != nil {
		t.Fatal(err)
	}
	return n
}

// foreignTally is a Foreign service that keeps its counters in a separate file. It is idempotent on
// the branch's name, as the package requires.
type foreignTally struct{ db *bbolt.DB }

func (a foreignTally) Prepare(_ context.Context, b branch.Branch) (vote branch.Vote, err error) {
	switch string(b.Payload) {
	case refuse:
		return branch.No("asked to"), nil
	case look:
		return branch.ReadOnly(), nil
	}
	err = a.db.Update(func(tx *bbolt.Tx) error {
		w := worldOf(tx)
		yes, counter := votedFor(b.Payload)
		switch holder, outcome := w.get("held", counter), w.get("fate", b.Name()); {
		case outcome == "aborted":
			return errors.New("a prepare after its abort reached the foreign system")
		case outcome == "prepared":
			vote = yes
		case holder != "":
			vote = branch.Conflict("%s has it", holder)
		default:
			vote = yes
			w.put("held", counter, b.Name())
			w.put("fate", b.Name(), "prepared")
		}
		return nil
	})
	return vote, err
}

func (a foreignTally) Commit(_ context.Context, b branch.Branch) error {
	return a.end(b, "committed", 1)
}

func (a foreignTally) Abort(_ context.Context, b branch.Branch) error { return a.end(b, "aborted", 0) }

func (a foreignTally) end(b branch.Branch, outcome string, n int) error {
	return a.db.Update(func(tx *bbolt.Tx) error {
		w := worldOf(tx)
		_, counter := votedFor(b.Payload)
		if w.get("held", counter) == b.Name() {
			w.put("held", counter, "")
		}
		if w.get("fate", b.Name()) == outcome {
			return nil
		}
		w.put("fate", b.Name(), outcome)
		return add(tx, counter, n)
	})
}

// world is the external system's own state.
type world struct{ b *bbolt.Bucket }

func worldOf(tx *bbolt.Tx) world {
	b, err := tx.CreateBucketIfNotExists([]byte("world"))
	if err != nil {
		panic(err)
	}
	return world{b}
}

func (w world) get(table, key string) string { return string(w.b.Get([]byte(table + "/" + key))) }

func (w world) put(table, key, v string) {
	if err := w.b.Put([]byte(table+"/"+key), []byte(v)); err != nil {
		panic(err)
	}
}

// process simulates a service's process. It has a file, a server, and the driver that calls it.
type process struct {
	path   string
	over   func(*bbolt.DB) (*branch.Server, error)
	db     *bbolt.DB
	driver participants.Participant
	stop   func()
}

func (p *process) start(t *testing.T, opts ...grpc.ServerOption) {
	t.Helper()
	p.db = openFile(t, p.path)
	server, err := p.over(p.db)
	if err != nil {
		t.Fatal(err)
	}
	target, stop := serve(t, server, opts...)
	p.driver = openDriver(t, target)
	p.stop = func() {
		if err := p.driver.Close(); err != nil {
			t.Errorf("close the driver: %v", err)
		}
		stop()
		if err := p.db.Close(); err != nil {
			t.Errorf("close the file: %v", err)
		}
	}
}

func openFile(t *testing.T, path string) *bbolt.DB {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: testTimeout})
	if err != nil {
		t.Fatal(err)
	}
	return db
}

// serve runs a server on a free port until stop.
func serve(t *testing.T, s *branch.Server, opts ...grpc.ServerOption) (target string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", ports.ForTest(t))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.Serve(ctx, l, opts...) }()
	return l.Addr().String(), func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("serve: %v", err)
		}
	}
}

// openDriver opens the gRPC driver and waits until Recovers is true.
func openDriver(t *testing.T, target string) participants.Participant {
	t.Helper()
	config, err := json.Marshal(grpcparticipant.Config{Target: target})
	if err != nil {
		t.Fatal(err)
	}
	p, err := grpcparticipant.Driver{}.Open(t.Context(), participants.Registration{Name: "service", Config: config}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the driver to learn that the service lists its branches", p.Recovers)
	return p
}

func conform(t *testing.T, over func(*bbolt.DB) (*branch.Server, error), count func(*testing.T, *process, string) int) {
	participanttest.Run(t, participanttest.Harness{Start: func(t *testing.T) *participanttest.Subject {
		p := &process{path: filepath.Join(t.TempDir(), "service.db"), over: over}
		p.start(t)
		t.Cleanup(func() { p.stop() })
		return &participanttest.Subject{
			Participant: p.driver,
			Restart: func(t *testing.T) participants.Participant {
				p.stop()
				p.start(t)
				return p.driver
			},
			Effect:     func(counter string) []byte { return []byte(counter) },
			WithResult: func(counter string) []byte { return []byte(number + counter) },
			Count:      func(t *testing.T, counter string) int { return count(t, p, counter) },
			Refused:    func() []byte { return []byte(refuse) },
			ReadOnly:   func() []byte { return []byte(look) },
			Conflicts:  true,
		}
	}})
}

func TestLocalKeepsTheContract(t *testing.T) {
	tier.From(t, tier.CI)
	conform(t,
		func(db *bbolt.DB) (*branch.Server, error) { return branch.NewLocal(db, tally{}, branch.Config{}) },
		func(t *testing.T, p *process, counter string) int { return count(t, p.db, counter) })
}

func TestForeignKeepsTheContract(t *testing.T) {
	tier.From(t, tier.CI)
	world := foreignTally{openFile(t, filepath.Join(t.TempDir(), "world.db"))}
	t.Cleanup(func() { world.db.Close() })
	conform(t,
		func(db *bbolt.DB) (*branch.Server, error) { return branch.NewForeign(db, world, branch.Config{}) },
		func(t *testing.T, _ *process, counter string) int { return count(t, world.db, counter) })
}
