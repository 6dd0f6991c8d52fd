package bench

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/cmd/internal/bench/trivial"
	"github.com/decree-tx/decree/transport/client"
)

// callTimeout is the default request timeout. A failover takes about a second, so any user would consider
// a call this slow to have failed.
const callTimeout = 30 * time.Second

// traffic makes transactions and hands them to the cluster, as a user's program
// would. It is safe for concurrent use.
type traffic struct {
	clients         []submitter
	wait            client.Wait
	timeout         time.Duration // of one transaction
	branches        int
	abort, readOnly float64  // shares of transactions
	names           []string // of the participants
	payload         payloads
	keys            bool     // whether transactions have idempotency keys
	seed            uint64   // of the keys; random, so that no load repeats an earlier load's keys
	ledgers         *ledgers // if not nil, transactions are transfers between these databases
}

// payloads returns the payload that makes a branch of the n-th transaction vote v. participant is
// an index into the participant names.
type payloads func(n uint64, branch, participant int, v vote) []byte

// vote is the vote that a payload requests.
type vote uint8

const (
	yes vote = iota
	no
	readOnly
)

func newTraffic(cfg Config, clients []submitter) *traffic {
	t := &traffic{
		clients: clients, wait: cfg.Wait, timeout: cfg.RequestTimeout, branches: cfg.Branches, abort: cfg.Abort, readOnly: cfg.ReadOnly,
		names: names(cfg.ParticipantsCount), payload: trivialPayloads(cfg.Payload, 'y'), keys: cfg.Keys, seed: rand.Uint64(),
	}
	switch {
	case len(cfg.Targets) > 0:
		t.names = nil
		for _, target := range cfg.Targets {
			t.names = append(t.names, target.Participant)
		}
		t.payload = targetPayloads(cfg.Targets)
	case cfg.Participants == KV:
		t.payload = kvPayloads(cfg.Payload)
	}
	return t
}

// run runs the n-th transaction.
func (t *traffic) run(ctx context.Context, n uint64) (answer, error) {
	r, err := t.submit(ctx, n)
	switch {
	case err != nil:
		return failed, err
	case r.Outcome == client.Aborted:
		return aborted, nil
	case r.Damage != client.NoDamage:
		return failed, r.Err()
	default:
		return committed, nil
	}
}

// submit sends the n-th transaction and waits at most t.timeout for its result.
func (t *traffic) submit(ctx context.Context, n uint64) (client.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	return t.clients[n%uint64(len(t.clients))].Submit(ctx, t.transaction(n))
}

// transaction returns the n-th transaction. Its branches use consecutive participants, and the
// first participant rotates.
func (t *traffic) transaction(n uint64) client.Transaction {
	tx := client.Transaction{Wait: t.wait, Branches: make([]client.Branch, t.branches)}
	if t.keys {
		tx.Key = t.key(n)
	}
	if t.ledgers != nil {
		tx.Branches = t.ledgers.transfers.branches(t.seed, n)
		return tx
	}
	first := n * uint64(t.branches)
	kind := t.kind(n)
	for i := range tx.Branches {
		place := int((first + uint64(i)) % uint64(len(t.names)))
		v := kind
		if kind == no && i < t.branches-1 {
			v = yes // One no vote is enough, and the other branches must be rolled back.
		}
		tx.Branches[i] = client.Bytes(t.names[place], t.payload(n, i, place, v))
	}
	return tx
}

// key returns the idempotency key of the n-th transaction. It looks like a random UUID, but
// depends only on the seed and n.
func (t *traffic) key(n uint64) string {
	var id uuid.UUID
	high := scramble(t.seed + n)
	binary.BigEndian.PutUint64(id[:8], high)
	binary.BigEndian.PutUint64(id[8:], scramble(high^t.seed))
	return id.String()
}

// kind returns the intended vote of the n-th transaction. It is a pseudo-random function of n, so
// all runs agree.
func (t *traffic) kind(n uint64) vote {
	switch chance := fraction(n); {
	case chance < t.abort:
		return no
	case chance < t.abort+t.readOnly:
		return readOnly
	default:
		return yes
	}
}

// fraction spreads numbers evenly from 0 to 1.
func fraction(n uint64) float64 { return float64(scramble(n)>>11) / (1 << 53) }

// scramble maps distinct numbers to distinct numbers that look random (splitmix64).
func scramble(n uint64) uint64 {
	n += 0x9e3779b97f4a7c15
	n = (n ^ n>>30) * 0xbf58476d1ce4e5b9
	n = (n ^ n>>27) * 0x94d049bb133111eb
	return n ^ n>>31
}

// trivialPayloads returns payloads whose first byte selects the vote, followed by padding. agree is
// the byte for a yes vote.
func trivialPayloads(size int, agree byte) payloads {
	of := func(first byte) []byte { return append([]byte{first}, strings.Repeat(".", size-1)...) }
	all := [...][]byte{yes: of(agree), no: of(trivial.VoteNo), readOnly: of(trivial.VoteReadOnly)}
	return func(_ uint64, _, _ int, v vote) []byte { return all[v] }
}

// kvKeys is the number of keys in the kv workload. It is large enough to avoid conflicts between
// concurrent transactions, and small enough to keep the store small.
const kvKeys = 1_000_000

// kvPayloads returns payloads that each write a separate key. For a no vote or a read-only vote,
// they check a key that is never written.
func kvPayloads(size int) payloads {
	const form = `{"ops":[{"op":"put","key":"k%06d-%02d","value":"%s"}]}`
	value := strings.Repeat("v", max(size-len(fmt.Sprintf(form, 0, 0, "")), 0))
	return func(n uint64, branch, _ int, v vote) []byte {
		switch v {
		case no:
			return []byte(`{"ops":[{"op":"check","key":"never","value":"written"}]}`)
		case readOnly:
			return []byte(`{"ops":[{"op":"check","key":"never","absent":true}]}`)
		default:
			return fmt.Appendf(nil, form, n%kvKeys, branch, value)
		}
	}
}

// targetPayloads returns the user's payloads.
func targetPayloads(targets []Target) payloads {
	return func(n uint64, _, participant int, _ vote) []byte {
		return []byte(strings.ReplaceAll(targets[participant].Payload, "{n}", strconv.FormatUint(n, 10)))
	}
}

// names returns the names of the participants that the benchmark registers.
func names(count int) []string {
	all := make([]string, count)
	for i := range all {
		all[i] = "bench-" + strconv.Itoa(i+1)
	}
	return all
}
