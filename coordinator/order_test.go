package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// broker extends mailbox with ordered keys. Its payloads are "KEY,KEY:BODY", and it rejects the body "bad".
type broker struct {
	*ct.Mailbox
	maxRun int
	fails  func() bool // whether an attempt fails; called with mu held

	stored []participants.Branch // including duplicates
	calls  int
}

func (*broker) Keys(payload []byte) []string {
	keys, _, _ := strings.Cut(string(payload), ":")
	return strings.FieldsFunc(keys, func(r rune) bool { return r == ',' })
}

func (b *broker) Traits() participants.Traits {
	t := b.Mailbox.Traits()
	t.Keys, t.MaxRun = b.Keys, b.maxRun
	return t
}

func (b *broker) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return b, nil
}

func (b *broker) Commit(ctx context.Context, branch participants.Branch) error {
	_, err := b.CommitRun(ctx, []participants.Branch{branch})
	return err
}

func (b *broker) CommitRun(_ context.Context, run []participants.Branch) (int, error) {
	time.Sleep(rand.N(20 * time.Millisecond))
	b.Mu.Lock()
	defer b.Mu.Unlock()
	b.calls++
	for i, branch := range run {
		switch {
		case strings.HasSuffix(string(branch.Payload), ":bad"):
			return i, &participants.Undeliverable{Err: errors.New("no such topic")}
		case b.Down || b.fails():
			return i, errors.New("not stored")
		}
		if b.stored = append(b.stored, branch); b.fails() {
			return i, errors.New("the acknowledgement was lost")
		}
	}
	return len(run), nil
}

// received returns the payloads that a consumer of a key keeps if it drops duplicates by their sequence.
func (b *broker) received(key string) (payloads []string) {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	last := ""
	for _, branch := range b.stored {
		if slices.Contains(b.Keys(branch.Payload), key) && branch.Sequence > last {
			last, payloads = branch.Sequence, append(payloads, string(branch.Payload))
		}
	}
	return payloads
}

func runWithBroker(t *testing.T, maxRun int, scenario func(r *ct.Rig, b *broker)) {
	b := &broker{Mailbox: &ct.Mailbox{}, maxRun: maxRun, fails: func() bool { return false }}
	ct.RunWithDriver(t, coordinator.Config{}, false, func(participants.Driver) participants.Driver { return b }, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.Registrations["events"] = participants.Registration{Name: "events", Driver: "fake", Mode: txn.Deferred, Revision: 1}
		r.Log.Mu.Unlock()
		scenario(r, b)
	})
}

// message has a txid whose order is unrelated to that of the decisions.
func message(payload string, until coordinator.Wait) coordinator.Submission {
	id := ct.IDAt(time.Now().Add(-rand.N(time.Second)), 0)
	for i := 10; i < len(id); i++ {
		id[i] = byte(rand.Uint32())
	}
	return coordinator.Submission{ID: id, Branches: []txn.Branch{txn.NewBranch("events", []byte(payload))}, Wait: until}
}

func TestMessagesOfAKeyArriveInTheOrderOfTheirDecisions(t *testing.T) {
	tier.From(t, tier.CI)
	for _, maxRun := range []int{1, 16} {
		runWithBroker(t, maxRun, func(r *ct.Rig, b *broker) {
			b.fails = func() bool { return rand.N(10) == 0 }
			r.Log.Latency, r.Log.Batches = time.Millisecond, true
			r.Log.InjectFaults(func(txn.Command) ct.Fault {
				if rand.N(20) == 0 {
					return ct.Fault{Lost: rand.N(2) == 0, Err: coordinator.ErrOutcomeUnknown}
				}
				return ct.Fault{}
			})
			var mu sync.Mutex
			var sent []coordinator.Submission
			var clients sync.WaitGroup
			for client := range 8 {
				clients.Go(func() {
					for n := range 50 {
						s := message(fmt.Sprintf("%s:%d.%d", []string{"x", "y", "z", "x,y", "z,y"}[rand.N(5)], client, n), coordinator.WaitDecision)
						for _, err := r.Coordinator.Submit(context.Background(), s); err != nil; _, err = r.Coordinator.Submit(context.Background(), s) {
							time.Sleep(5 * time.Millisecond)
						}
						mu.Lock()
						sent = append(sent, s)
						mu.Unlock()
					}
				})
			}
			for i := range 6 {
				time.Sleep(150 * time.Millisecond)
				b.SetDown(i%3 == 1)
				r.Depose()
				r.Lead()
			}
			clients.Wait()
			time.Sleep(10 * time.Minute)
			slices.SortFunc(sent, func(a, b coordinator.Submission) int {
				return strings.Compare(coordinator.SequenceOf(r.Stored(a.ID)), coordinator.SequenceOf(r.Stored(b.ID)))
			})
			for _, key := range []string{"x", "y", "z"} {
				var want []string
				for _, s := range sent {
					if payload := s.Branches[0].Payload; r.Stored(s.ID).Decision() == txn.Commit && slices.Contains(b.Keys(payload), key) {
						want = append(want, string(payload))
					}
				}
				if got := b.received(key); len(want) < 50 || !slices.Equal(got, want) {
					missing := slices.DeleteFunc(slices.Clone(want), func(p string) bool { return slices.Contains(got, p) })
					t.Errorf("runs of %d, key %s: got %d of %d messages; missing or late: %v", maxRun, key, len(got), len(want), missing)
				}
			}
			wantNoLeaks(r)
		})
	}
}

func TestUndeliverableMessageBlocksOnlyItsKey(t *testing.T) {
	runWithBroker(t, 16, func(r *ct.Rig, b *broker) {
		bad := message("x:bad", coordinator.WaitDelivery)
		r.MustRun(bad, txn.Commit)
		for _, payload := range []string{"x:1", "x,z:2", "z:3"} {
			if res := r.MustRun(message(payload, coordinator.WaitDelivery), txn.Commit); res.Delivered {
				t.Errorf("%s overtook the undeliverable message", payload)
			}
		}
		for _, payload := range []string{"y:1", ":no key"} {
			if res := r.MustRun(message(payload, coordinator.WaitDelivery), txn.Commit); !res.Delivered {
				t.Errorf("%s was not delivered", payload)
			}
		}
		stuck, err := r.Coordinator.StuckDeliveries(coordinator.StuckQuery{Limit: 10, Match: func(s coordinator.StuckDelivery) bool { return strings.Contains(s.LastError, "no such topic") }})
		if err != nil || len(stuck) != 4 {
			t.Errorf("%d deliveries are listed with the cause, want 4: %v", len(stuck), err)
		}
		var keys []string
		for _, s := range stuck {
			keys = append(keys, strings.Join(s.OrderingKeys, "+"))
		}
		if slices.Sort(keys); fmt.Sprint(keys) != "[x x x+z z]" {
			t.Errorf("the stuck deliveries have the ordering keys %v", keys)
		}
		stalled := 0
		for _, l := range r.Coordinator.Loads() {
			stalled += l.Stalled
		}
		if stalled != len(stuck) {
			t.Errorf("the loads count %d stalled deliveries, but %d are listed", stalled, len(stuck))
		}
		if _, err := r.Coordinator.ResolveDeliveries(context.Background(), []coordinator.BranchID{{ID: bad.ID, Branch: 1}}, txn.Undecided); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if got := fmt.Sprint(b.received("x"), b.received("z")); got != "[x:1 x,z:2] [x,z:2 z:3]" {
			t.Errorf("after the message was discarded, consumers got %s", got)
		}
	})
}

func TestBacklogOfOneKeyIsCommittedInRuns(t *testing.T) {
	runWithBroker(t, 50, func(r *ct.Rig, b *broker) {
		b.SetDown(true)
		for n := range 200 {
			r.MustRun(message(fmt.Sprint("x:", n), coordinator.WaitDecision), txn.Commit)
		}
		b.Mu.Lock()
		b.Down, b.calls = false, 0
		b.Mu.Unlock()
		time.Sleep(time.Minute)
		if got := len(b.received("x")); got != 200 || b.calls > 5 {
			t.Errorf("%d messages arrived in %d calls", got, b.calls)
		}
	})
}

// The log reports the commands of an entry one at a time, and not in the order of their txids.
func TestDecisionsOfOneEntryAreOrderedByTxID(t *testing.T) {
	runWithBroker(t, 1, func(r *ct.Rig, b *broker) {
		r.Log.Latency, r.Log.Batches = 100*time.Millisecond, true
		var clients sync.WaitGroup
		for n := range 20 {
			clients.Go(func() { r.MustRun(message(fmt.Sprint("x:", n), coordinator.WaitDelivery), txn.Commit) })
		}
		clients.Wait()
		if got := b.received("x"); len(got) != 20 {
			t.Errorf("a consumer that drops repeats kept only %v", got)
		}
	})
}
