package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// The meter receives each decision, delivery, rejection and call exactly once, with its duration.

// fakeMeter is a Meter that records its calls.
type fakeMeter struct {
	mu           sync.Mutex
	decided      []meter.Decided
	delivered    map[txn.TxID]time.Duration
	refused      []error
	unregistered []string
	calls        map[string]int           // by participant, kind and result
	took         map[string]time.Duration // the duration of the last such call
}

// reset clears the meter, because run repeats each scenario.
func (m *fakeMeter) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decided, m.refused, m.unregistered = nil, nil, nil
	m.delivered, m.calls, m.took = map[txn.TxID]time.Duration{}, map[string]int{}, map[string]time.Duration{}
}

func (m *fakeMeter) Decided(d meter.Decided) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decided = append(m.decided, d)
}

func (m *fakeMeter) Delivered(id txn.TxID, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delivered[id] = took
}

func (m *fakeMeter) Refused(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refused = append(m.refused, err)
}

func (m *fakeMeter) Unregistered(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unregistered = append(m.unregistered, name)
}

func (m *fakeMeter) Participant(name string) meter.Participant {
	return fakeParticipantMeter{m, name}
}

type fakeParticipantMeter struct {
	*fakeMeter
	participant string
}

func (m fakeParticipantMeter) Called(kind txn.WorkKind, r meter.CallResult, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	what := fmt.Sprintf("%s %s %s", m.participant, kind, r)
	m.calls[what]++
	m.took[what] = took
}

func (m *fakeMeter) wantCalls(t *testing.T, want map[string]int) {
	t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	for what, n := range want {
		if m.calls[what] != n {
			t.Errorf("%q was counted %d times, want %d", what, m.calls[what], n)
		}
	}
	total, wanted := 0, 0
	for _, n := range m.calls {
		total += n
	}
	for _, n := range want {
		wanted += n
	}
	if total != wanted {
		t.Errorf("%d calls were counted, want %d: %v", total, wanted, m.calls)
	}
}

func (m *fakeMeter) wantDecided(t *testing.T, want ...meter.Decided) {
	t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	const slack = 10 * time.Millisecond // an entry takes a millisecond or two
	got := slices.Clone(m.decided)
	for i := range got {
		got[i].Preparing, got[i].Deciding = got[i].Preparing.Round(slack), got[i].Deciding.Round(slack)
	}
	if !slices.Equal(got, want) {
		t.Errorf("decided:\n%+v\nwant:\n%+v", got, want)
	}
}

// Participant a takes 30ms to prepare, and the first commit at b fails.
func TestMeterTimesPhases(t *testing.T) {
	metrics := &fakeMeter{}
	ct.Run(t, coordinator.Config{Meter: metrics, BackoffBase: time.Second, BackoffCap: time.Second}, func(r *ct.Rig) {
		metrics.reset()
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: 30 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: errors.New("not now")})
		id := r.NewID()
		result, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
		if err != nil || result.Decision() != txn.Commit {
			t.Fatalf("%+v, %v", result, err)
		}
		metrics.wantDecided(t, meter.Decided{TxID: id, Decision: txn.Commit, Preparing: 30 * time.Millisecond})
		metrics.wantCalls(t, map[string]int{
			"a prepare yes": 1, "b prepare yes": 1, "a commit done": 1, "b commit failed": 1, "b commit done": 1,
		})
		if took := metrics.took["a prepare yes"]; took < 30*time.Millisecond || took > 40*time.Millisecond {
			t.Errorf("a's prepare took %s, want 30ms", took)
		}
		if took := metrics.delivered[id]; took <= 0 || took > time.Second {
			t.Errorf("delivery took %s, want b's backoff, of less than a second", took)
		}
	})
}

// An interactive transaction is timed from its Commit call. Rejections and tombstones are counted but not
// timed, and a new leader does not count the decisions of the old one again.
func TestMeterCountsEachDecisionOnce(t *testing.T) {
	metrics := &fakeMeter{}
	ct.Run(t, coordinator.Config{Meter: metrics}, func(r *ct.Rig) {
		metrics.reset()
		ctx := context.Background()
		interactive, unknown, stuck := r.NewID(), r.NewID(), r.NewID()
		if _, err := r.Coordinator.Begin(ctx, interactive, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(ctx, interactive, txn.NewBranch("a", []byte("x"))); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if _, err := r.Coordinator.Commit(ctx, interactive, nil, coordinator.WaitDelivery); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Inquire(ctx, unknown); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Run(ctx, ct.Transfer(r.NewID(), "nobody")); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Fatalf("an unknown participant: %v", err)
		}
		r.Fakes["b"].Script(participanttest.Prepare, stuck, participanttest.Answer{Vote: participants.No("no")})
		r.Fakes["b"].Script(participanttest.Abort, stuck, participanttest.Answer{Err: errors.New("later")})
		s := ct.Transfer(stuck, "b")
		s.Wait = coordinator.WaitDecision
		if _, err := r.Run(ctx, s); err != nil {
			t.Fatal(err)
		}
		decided := []meter.Decided{
			{TxID: interactive, Decision: txn.Commit},
			{TxID: unknown, Decision: txn.Abort, Reason: txn.ReasonPresumed, Tombstone: true},
			{TxID: stuck, Decision: txn.Abort, Reason: txn.ReasonVote},
		}
		metrics.wantDecided(t, decided...)
		r.Depose()
		r.Lead()
		time.Sleep(time.Minute)
		if tx := r.Stored(stuck); tx.State != txn.Aborted {
			t.Errorf("the next leader left it %s", tx.State)
		}
		metrics.wantDecided(t, decided...)
		if len(metrics.refused) != 1 || !errors.Is(metrics.refused[0], coordinator.ErrUnknownParticipant) {
			t.Errorf("refused: %v", metrics.refused)
		}
		if len(metrics.delivered) != 2 {
			t.Errorf("%d deliveries were completed, want 2", len(metrics.delivered))
		}
	})
}

// Participant a has a prepare in flight, and b has a commit in flight.
func TestLoadsCountCallsInFlight(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		hold := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: hold, Stay: true})
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Hold: hold, Stay: true})
		for _, participant := range []string{"a", "b"} {
			s := ct.Transfer(r.NewID(), participant)
			s.Wait = coordinator.WaitDecision
			r.Submit(context.Background(), s)
		}
		time.Sleep(time.Second)
		loads := map[string]coordinator.Load{}
		for _, l := range r.Coordinator.Loads() {
			loads[l.Participant] = l
		}
		if got, want := loads["a"], (coordinator.Load{Participant: "a", Unfinished: 1, Preparing: 1}); !reflect.DeepEqual(got, want) {
			t.Errorf("a: %+v, want %+v", got, want)
		}
		if got, want := loads["b"], (coordinator.Load{Participant: "b", Unfinished: 1, Delivering: 1, Pace: 1}); !reflect.DeepEqual(got, want) {
			t.Errorf("b: %+v, want %+v", got, want)
		}
		close(hold)
		synctest.Wait()
		r.Depose()
		if loads := r.Coordinator.Loads(); loads != nil {
			t.Errorf("a follower reports %+v", loads)
		}
		r.Lead()
	})
}

// While a participant's deliveries fail, its load shows the last error and when the failures began.
func TestLoadsReportDeliveryFailures(t *testing.T) {
	ct.Run(t, coordinator.Config{BackoffBase: 2 * time.Second, BackoffCap: 2 * time.Second}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Err: errors.New("no route to it"), Stay: true})
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.Submit(context.Background(), s)
		load := func() coordinator.Load {
			loads := r.Coordinator.Loads()
			return loads[slices.IndexFunc(loads, func(l coordinator.Load) bool { return l.Participant == "b" })]
		}
		time.Sleep(time.Second)
		first := load()
		if first.Failures == 0 || !strings.Contains(first.LastError, "no route to it") || first.FailingSince == 0 {
			t.Errorf("after a failure: %+v", first)
		}
		time.Sleep(10 * time.Second)
		if again := load(); again.Failures <= first.Failures || again.FailingSince != first.FailingSince {
			t.Errorf("after more failures: %+v, first %+v", again, first)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Second)
		if recovered := load(); recovered.Failures != 0 || recovered.LastError != "" || recovered.FailingSince != 0 {
			t.Errorf("after it has recovered: %+v", recovered)
		}
	})
}

// A slow transaction is logged once, with its phases and branches. The warnings about slow transactions and
// failed prepares are rate-limited.
func TestSlowTransactionsAreLogged(t *testing.T) {
	var out bytes.Buffer
	ct.Run(t, coordinator.Config{SlowTransaction: time.Second, BackoffBase: 2 * time.Second, BackoffCap: 2 * time.Second}, func(r *ct.Rig) {
		out.Reset()
		r.Depose()
		r.SetLogger(hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Warn}))
		r.Lead()
		ctx := context.Background()
		if _, err := r.Run(ctx, ct.Transfer(r.NewID(), "a", "b")); err != nil {
			t.Fatal(err)
		}
		slow := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: 1500 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Commit, slow, participanttest.Answer{Err: errors.New("lock wait")})
		if _, err := r.Run(ctx, ct.Transfer(slow, "a", "b")); err != nil {
			t.Fatal(err)
		}
		logged := func() []string {
			var lines []string
			for line := range strings.Lines(out.String()) {
				if strings.Contains(line, "slow transaction") {
					lines = append(lines, line)
				}
			}
			return lines
		}
		lines := logged()
		if len(lines) != 1 {
			t.Fatalf("%d lines, want one:\n%s", len(lines), out.String())
		}
		for _, want := range []string{"txid=" + slow.String(), "decision=commit", "preparing=1.5", "a: voted commit in 1.5", "deliveries: 2", "lock wait"} {
			if !strings.Contains(lines[0], want) {
				t.Errorf("%s is missing in: %s", want, lines[0])
			}
		}

		out.Reset()
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx,
			participanttest.Answer{Delay: 2 * time.Second, Err: errors.New("cut"), Stay: true})
		var clients sync.WaitGroup
		for range 50 {
			s := ct.Transfer(r.NewID(), "a")
			clients.Go(func() { r.Run(ctx, s) })
		}
		clients.Wait()
		if n := len(logged()); n == 0 || n > 5 {
			t.Errorf("50 slow transactions were logged in %d lines:\n%s", n, out.String())
		}
		if n := strings.Count(out.String(), "prepare failed"); n != 1 {
			t.Errorf("50 simultaneous failed prepares were logged in %d lines", n)
		}
	})
}
