package branchtest

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
)

// order is the test service's payload, which lists counters to increment.
type order struct {
	Counters []string
	Then     string // "refuse", "look", "fail" or "answer": what Try does after it has written
}

func (o order) payload() []byte {
	raw, err := json.Marshal(o)
	if err != nil {
		panic(err) // Marshaling strings cannot fail.
	}
	return raw
}

// counters is a TCC service. Try reserves counters, and Confirm increments them.
type counters[Tx any] struct{ kit Kit[Tx] }

var counterTables = []string{
	"CREATE TABLE counter (name VARCHAR(64) PRIMARY KEY, n INT NOT NULL DEFAULT 0, holder VARCHAR(300))",
	"CREATE INDEX holders ON counter (holder)",
	"CREATE TABLE once (name VARCHAR(64) PRIMARY KEY)",
	"INSERT INTO once VALUES ('x')",
}

func (s counters[Tx]) Try(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
	var o order
	if err := json.Unmarshal(b.Payload, &o); err != nil {
		return branch.No("payload: %v", err), nil
	}
	for _, name := range o.Counters {
		vote, err := s.kit.Hold(ctx, tx, name, b.Name())
		if err != nil || vote != branch.Yes() {
			return vote, err
		}
	}
	switch o.Then {
	case "refuse":
		return branch.No("asked to"), nil
	case "look":
		return branch.ReadOnly(), nil
	case "fail":
		if err := s.kit.Exec(ctx, tx, "INSERT INTO once VALUES ('x')"); err != nil {
			return branch.No("%v", err), nil
		}
	case "answer":
		return branch.Yes().With(newTxID()), nil
	}
	return branch.Yes(), nil
}

func (s counters[Tx]) Confirm(ctx context.Context, tx Tx, b branch.Branch) error {
	return s.kit.Exec(ctx, tx, "UPDATE counter SET n = n + 1, holder = NULL WHERE holder = ?", b.Name())
}

func (s counters[Tx]) Cancel(ctx context.Context, tx Tx, b branch.Branch) error {
	return s.kit.Exec(ctx, tx, "UPDATE counter SET holder = NULL WHERE holder = ?", b.Name())
}

// process simulates a service's process. It has a pool, a server, and the driver that calls it.
type process[Tx any] struct {
	pool   Pool[Tx]
	driver participants.Participant
	stop   func()
}

func start[Tx any](t *testing.T, k Kit[Tx], dsn string, dial Dial) *process[Tx] {
	t.Helper()
	p := &process[Tx]{pool: k.Open(t, dsn, dial)}
	server, err := p.pool.NewTCC(t.Context(), counters[Tx]{k}, branch.Config{})
	if err != nil {
		t.Fatal(err)
	}
	target, stop := serve(t, server)
	p.driver = openDriver(t, target)
	stopped := false
	p.stop = func() {
		if stopped {
			return
		}
		stopped = true
		if err := p.driver.Close(); err != nil {
			t.Errorf("close the driver: %v", err)
		}
		stop()
		p.pool.Close()
	}
	t.Cleanup(p.stop)
	return p
}

// serve runs a server on a free port until stop.
func serve(t *testing.T, s *branch.Server) (target string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.Serve(ctx, l) }()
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

// Contract runs the conformance suite with a TCC service whose barrier is in the database,
// through restarts and crashes of the service, its connections and the server.
func (k Kit[Tx]) Contract(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, k.Engine, databases.Options{})
	dsn := newDatabaseAt(t, k, server, counterTables...).DSN
	participanttest.Run(t, participanttest.Harness{Start: func(t *testing.T) *participanttest.Subject {
		p := start(t, k, dsn, nil)
		// The suite uses more clusters than a service accepts.
		if err := p.pool.Exec(t.Context(), "DELETE FROM decree_tcc_fence"); err != nil {
			t.Fatal(err)
		}
		one := func(then string) func(string) []byte {
			return func(counter string) []byte { return order{Counters: []string{counter}, Then: then}.payload() }
		}
		return &participanttest.Subject{
			Participant: p.driver,
			Restart: func(t *testing.T) participants.Participant {
				p.stop()
				p = start(t, k, dsn, nil)
				return p.driver
			},
			Effect:     one(""),
			WithResult: one("answer"),
			Count: func(t *testing.T, counter string) int {
				t.Helper()
				fresh := k.Open(t, dsn, nil) // the server may just have been killed
				defer fresh.Close()
				n, err := fresh.Number(t.Context(), "SELECT COALESCE(MAX(n), 0) FROM counter WHERE name = ?", counter)
				if err != nil {
					t.Fatal(err)
				}
				return n
			},
			Refused:   func() []byte { return one("refuse")("refused") },
			ReadOnly:  func() []byte { return one("look")("looked") },
			Conflicts: true,
			Both: func(first, second string) []byte {
				return order{Counters: []string{first, second}}.payload()
			},
			FailsLate: one("fail"),
			Block: func(t *testing.T, counter string) func() {
				t.Helper()
				err := p.pool.Exec(t.Context(), "INSERT INTO counter (name) VALUES (?)", counter)
				if err != nil {
					t.Fatal(err)
				}
				release, err := p.pool.Lock(t.Context(), "SELECT n FROM counter WHERE name = ? FOR UPDATE", counter)
				if err != nil {
					t.Fatal(err)
				}
				return func() {
					if err := release(); err != nil {
						t.Error(err)
					}
				}
			},
			Second: func(t *testing.T) participants.Participant { return start(t, k, dsn, nil).driver },
			Crash: func(t *testing.T) participants.Participant {
				if err := errors.Join(server.Kill(), server.Restart(t.Context())); err != nil {
					t.Fatal(err)
				}
				return p.driver
			},
			Cut: func(t *testing.T, arrives bool) participants.Participant {
				c := &Cutter{Words: k.Commit, Arrives: arrives}
				cut := start(t, k, dsn, c.Dial)
				c.Armed.Store(true)
				return cut.driver
			},
		}
	}})
}
