package grpcparticipant_test

// These tests run the conformance suite against the embedded drivers behind a gRPC server, in every
// call mode. The kv store is restarted while the gRPC driver stays open, as it does on a node.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sim"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// openKnown opens a driver and waits until Recovers is true, so that the suite checks Recover.
func openKnown(t *testing.T, target string) participants.Participant {
	t.Helper()
	p := open(t, target)
	poll.Until(t, "Recovers", p.Recovers)
	return p
}

// A callMode is one way in which calls reach a service.
type callMode struct {
	name  string
	ready func(*testing.T, participants.Participant)              // waits until calls use this mode
	wrap  func(participants.Participant) participants.Participant // returns the participant that the suite calls
	// stream wraps the server's CallMany stream. If it is nil, CallMany is unimplemented.
	stream func(*tally, grpc.ServerStream) grpc.ServerStream
	check  func(*testing.T, *tally)
	breaks bool // streams break at random
}

// tally counts how a service was called.
type tally struct {
	rpcs, streamed, broken atomic.Int64
	die                    func() bool // decides at random whether a stream breaks
}

func (c *tally) serverOptions(w callMode) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.UnaryInterceptor(func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			// How many calls awaitStream makes depends on the machine, so they are not counted.
			if abort, ok := r.(*participantv1.AbortRequest); !ok || abort.GetBranch().GetCluster() != "nobody" {
				c.rpcs.Add(1)
			}
			return h(ctx, r)
		}),
		grpc.StreamInterceptor(func(s any, stream grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			if info.FullMethod != participantv1.Participant_CallMany_FullMethodName {
				return h(s, stream)
			}
			if w.stream == nil {
				return status.Error(codes.Unimplemented, "a service of the time before streams")
			}
			return h(s, w.stream(c, stream))
		}),
	}
}

// counted is a stream that counts the calls on it.
type counted struct {
	grpc.ServerStream
	*tally
}

func (s counted) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if f, ok := m.(*participantv1.CallManyRequest); ok {
		s.streamed.Add(int64(len(f.GetCalls())))
	}
	return err
}

// flakyStream breaks at random, both before and after calls have run.
type flakyStream struct{ counted }

var errStreamBroken = status.Error(codes.Internal, "the stream breaks")

func (s flakyStream) RecvMsg(m any) error {
	if err := s.counted.RecvMsg(m); err != nil || !s.die() {
		return err
	}
	s.broken.Add(1)
	return errStreamBroken
}

func (s flakyStream) SendMsg(m any) error {
	if f, ok := m.(*participantv1.CallManyResponse); !ok || len(f.GetAnswers()) == 0 || !s.die() {
		return s.counted.SendMsg(m)
	}
	s.broken.Add(1)
	return errStreamBroken // The answers are lost.
}

// retrying retries a call after its stream broke, as the coordinator does.
type retrying struct {
	participants.Participant
	participants.StatusReporter
}

func (p retrying) retryable(err error) bool {
	return status.Code(err) == codes.Unavailable && !errors.Is(err, participants.ErrStaleEpoch)
}

func (p retrying) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	for {
		vote, err := p.Participant.Prepare(ctx, b)
		if !p.retryable(err) {
			return vote, err
		}
	}
}

func (p retrying) Commit(ctx context.Context, b participants.Branch) error {
	for {
		if err := p.Participant.Commit(ctx, b); !p.retryable(err) {
			return err
		}
	}
}

func (p retrying) Abort(ctx context.Context, b participants.Branch) error {
	for {
		if err := p.Participant.Abort(ctx, b); !p.retryable(err) {
			return err
		}
	}
}

// awaitStream aborts a dummy branch until the driver has opened a stream.
func awaitStream(t *testing.T, p participants.Participant) {
	t.Helper()
	dummy := newBranch("")
	dummy.Cluster = "nobody"
	poll.Until(t, "a stream", func() bool {
		_ = p.Abort(bounded(t), dummy)
		return grpcparticipant.Streams(p)
	})
}

// The participant contract must hold in each of these modes.
var callModes = []callMode{
	{
		name:   "stream",
		ready:  awaitStream,
		wrap:   func(p participants.Participant) participants.Participant { return p },
		stream: func(c *tally, s grpc.ServerStream) grpc.ServerStream { return counted{s, c} },
		check: func(t *testing.T, c *tally) {
			if c.streamed.Load() < c.rpcs.Load() {
				t.Errorf("%d calls by streams, %d by RPCs; the suite did not see the stream", c.streamed.Load(), c.rpcs.Load())
			}
		},
	},
	{
		name:   "started",
		ready:  awaitStream,
		wrap:   newAsyncCaller,
		stream: func(c *tally, s grpc.ServerStream) grpc.ServerStream { return counted{s, c} },
		check: func(t *testing.T, c *tally) {
			if c.streamed.Load() < c.rpcs.Load() {
				t.Errorf("%d calls by streams, %d by RPCs; the suite did not see the stream", c.streamed.Load(), c.rpcs.Load())
			}
		},
	},
	{
		name:  "started on a stream that breaks",
		ready: awaitStream,
		wrap: func(p participants.Participant) participants.Participant {
			return retrying{newAsyncCaller(p), p.(participants.StatusReporter)}
		},
		stream: func(c *tally, s grpc.ServerStream) grpc.ServerStream { return flakyStream{counted{s, c}} },
		breaks: true,
		check: func(t *testing.T, c *tally) {
			if c.broken.Load() == 0 || c.streamed.Load() == 0 {
				t.Errorf("%d streams broke, under %d calls", c.broken.Load(), c.streamed.Load())
			}
		},
	},
	{
		name:  "unary",
		ready: func(*testing.T, participants.Participant) {},
		wrap:  func(p participants.Participant) participants.Participant { return p },
		check: func(t *testing.T, c *tally) {
			if c.rpcs.Load() == 0 {
				t.Error("no call was an RPC")
			}
		},
	},
	{
		name:  "stream that breaks",
		ready: awaitStream,
		wrap: func(p participants.Participant) participants.Participant {
			return retrying{p, p.(participants.StatusReporter)}
		},
		stream: func(c *tally, s grpc.ServerStream) grpc.ServerStream { return flakyStream{counted{s, c}} },
		breaks: true,
		check: func(t *testing.T, c *tally) {
			if c.broken.Load() == 0 || c.streamed.Load() == 0 {
				t.Errorf("%d streams broke, under %d calls", c.broken.Load(), c.streamed.Load())
			}
		},
	},
}

// bank is a kv store in a process that can be started again on its address.
type bank struct {
	path  string
	addr  string
	store *kv.Store
	stop  func()
	opts  []grpc.ServerOption
}

func (b *bank) start(t *testing.T) {
	t.Helper()
	store, err := kv.Open(t.Context(), b.path, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", b.addr)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- grpcparticipant.Serve(ctx, l, store, b.opts...) }()
	b.addr, b.store = l.Addr().String(), store
	b.stop = func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("serve: %v", err)
		}
		if err := store.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	}
}

func TestKVStoreConformsOverGRPC(t *testing.T) {
	tier.From(t, tier.CI)
	for _, w := range callModes {
		t.Run(w.name, func(t *testing.T) {
			seed := testseed.Get()
			t.Logf("seed %d", seed)
			chance := rand.New(rand.NewPCG(seed, 0))
			var mu sync.Mutex
			draws := 0
			c := &tally{die: func() bool {
				mu.Lock()
				defer mu.Unlock()
				draws++
				return chance.IntN(10) == 0 || draws == 10 // At least one stream breaks.
			}}
			t.Cleanup(func() { w.check(t, c) }) // This runs after all subtests.
			conform(t, w, c)
		})
	}
}

// conform runs the conformance suite against a kv store in one call mode.
func conform(t *testing.T, w callMode, c *tally) {
	excused := map[string]string{}
	if w.breaks {
		excused["PreparedOutlivesTheHorizon"] = "a commit that is repeated finds what is finished forgotten: the ways that do not break show it"
	}
	participanttest.Run(t, participanttest.Harness{Excused: excused, Start: func(t *testing.T) *participanttest.Subject {
		b := &bank{path: filepath.Join(t.TempDir(), "bank.db"), addr: ports.ForTest(t), opts: c.serverOptions(w)}
		b.start(t)
		t.Cleanup(func() { b.stop() })
		opened := openKnown(t, b.addr)
		w.ready(t, opened)
		p := w.wrap(opened)
		return &participanttest.Subject{
			Participant: p,
			Restart: func(t *testing.T) participants.Participant {
				b.stop()
				b.start(t)
				poll.Until(t, "the driver to have found the service again", func() bool {
					_, err := p.Recover(bounded(t), "nobody")
					return err == nil
				})
				w.ready(t, opened)
				return p
			},
			Effect: func(counter string) []byte {
				return fmt.Appendf(nil, `{"ops": [{"op": "add", "key": %q, "amount": 1}]}`, counter)
			},
			Count: func(t *testing.T, counter string) int {
				value, ok, err := b.store.Get(t.Context(), counter)
				if err != nil {
					t.Fatal(err)
				}
				if !ok {
					return 0
				}
				n, err := strconv.Atoi(value)
				if err != nil {
					t.Fatal(err)
				}
				return n
			},
			WithResult: func(counter string) []byte {
				return fmt.Appendf(nil, `{"ops": [{"op": "add", "key": %q, "amount": 1}, {"op": "get", "key": %[1]q}]}`, counter)
			},
			Refused:   func() []byte { return []byte(`{"ops": [{"op": "add", "key": "broke", "amount": -1, "min": 0}]}`) },
			ReadOnly:  func() []byte { return []byte(`{"ops": [{"op": "check", "key": "nobody", "absent": true}]}`) },
			Conflicts: true,
		}
	}})
}

func TestSimulatedParticipantConformsOverGRPC(t *testing.T) {
	tier.From(t, tier.CI)
	participanttest.Run(t, participanttest.Harness{Start: func(t *testing.T) *participanttest.Subject {
		var mu sync.Mutex
		counts := map[string]int{}
		service := sim.NewService(func(payload []byte) {
			mu.Lock()
			defer mu.Unlock()
			counts[string(payload)]++
		})
		p, err := service.Participant(sim.Config{}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		return &participanttest.Subject{
			Participant: openKnown(t, serve(t, p)),
			Effect:      func(counter string) []byte { return []byte(counter) },
			Count: func(_ *testing.T, counter string) int {
				mu.Lock()
				defer mu.Unlock()
				return counts[counter]
			},
			Refused:  func() []byte { return []byte(`{"vote": "abort", "reason": "sold out"}`) },
			ReadOnly: func() []byte { return []byte(`{"vote": "read-only"}`) },
		}
	}})
}
