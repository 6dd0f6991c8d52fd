package prepare_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare"
	"github.com/decree-tx/decree/coordinator/internal/prepare/batching"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// stepper runs the scheduler one event at a time. Its participants share a server.
type stepper struct {
	prepare.Scheduler
	t      *testing.T
	serial uint32
}

func newStepper(t *testing.T, maxCalls int) *stepper {
	s, all := &stepper{t: t}, map[string]*prepare.Participant{}
	s.Participant = func(name string) *prepare.Participant { return all[name] }
	for _, name := range databaseNames {
		all[name] = s.NewParticipant(name, maxCalls, true)
		s.SetCapacity(all[name], participants.Capacity{Server: participants.Server{Name: "db", PreparedSlots: 100}}, true)
	}
	return s
}

func (s *stepper) stage(names ...string) txn.Stage {
	s.serial++
	stage := txn.Stage{ID: txn.BatchID(0, s.serial), Timeout: time.Minute}
	for _, name := range names {
		stage.Branches = append(stage.Branches, txn.Branch{Participant: name})
	}
	return stage
}

// submit requests the prepares even of a queued submission, as its staging would.
func (s *stepper) submit(stage txn.Stage, resumed bool, batchAt ...string) *prepare.Transaction {
	tx := &prepare.Transaction{ID: stage.ID, Resumed: resumed}
	var acts drive.Acts
	if s.Submit(tx, stage, batchAt, epoch); !tx.Queued() && s.Join(tx, epoch) {
		tx.Drive, acts = drive.Policy{}.OpenMember(stage)
	} else {
		tx.Drive, acts = drive.Policy{}.Open(stage, true)
	}
	s.Request(tx, acts.Calls, epoch)
	return tx
}

func (s *stepper) want(kinds ...prepare.Kind) (acts []prepare.Act) {
	s.t.Helper()
	for s.Due() {
		if a := s.Next(epoch); a.Kind != prepare.Nothing {
			acts = append(acts, a)
		}
	}
	if !slices.EqualFunc(acts, kinds, func(a prepare.Act, k prepare.Kind) bool { return a.Kind == k }) {
		s.t.Fatalf("got %+v, want the kinds %v", acts, kinds)
	}
	return acts
}

func (s *stepper) wantWaits(tx *prepare.Transaction, reasons ...string) {
	s.t.Helper()
	for i, want := range reasons {
		if got := s.WaitsFor(tx, i+1); !strings.Contains(got, want) || want == "" && got != "" {
			s.t.Errorf("branch %d waits for %q, want %q", i+1, got, want)
		}
	}
}

func (s *stepper) wantUsed(placesAtB, slots int) {
	s.t.Helper()
	if p, n := s.Stats(s.Participant("b"), epoch).Used, s.ServerStats("db", epoch).Used; p != placesAtB || n != slots {
		s.t.Errorf("%d places and %d slots are in use, want %d and %d", p, n, placesAtB, slots)
	}
}

func (s *stepper) vote(acts ...prepare.Act) {
	for _, a := range acts {
		s.Returned(a.Call, participants.Yes(), time.Minute, epoch)
	}
}

func (s *stepper) commit(acts ...prepare.Act) {
	s.vote(acts...)
	s.Stop(acts[0].Tx, true, epoch)
	s.Remove(acts[0].Tx, epoch)
}

func TestBranchWaitsAtOneStageAfterAnother(t *testing.T) {
	s := newStepper(t, 1)
	s.submit(s.stage("a"), false)
	stage := s.stage("a", "b", "c")
	stage.Branches[1].Last, stage.Branches[2].Mode = true, txn.Deferred
	first, tx := s.want(prepare.Send), s.submit(stage, false)
	s.wantWaits(tx, `admission, because participant "a"`, `admission, because participant "a"`, "")
	s.FoundPrepared(tx, epoch)
	s.want(prepare.Start)
	s.wantWaits(tx, "to return", "vote of another branch", "")
	s.SetPause(readhold.NewPause([]string{"a"}, nil, epoch))
	s.commit(first...)
	s.want()
	s.wantWaits(tx, "dump")
	s.SetPause(nil)
	s.want(prepare.Send)
	s.wantWaits(tx, "", "vote of another branch")
	s.Stop(tx, false, epoch)
	s.wantWaits(tx, "", "")
	s.wantUsed(0, 1)
}

func TestJournaledBranchHasOnePrepareInFlight(t *testing.T) {
	s := newStepper(t, 8)
	stage := s.stage("a")
	stage.Branches[0].Journaled = true
	s.submit(stage, false)
	first, replacement := s.want(prepare.Send), s.submit(stage, true)
	s.want()
	s.wantWaits(replacement, "earlier prepare")
	s.vote(first...)
	if s.vote(s.want(prepare.Send)...); s.Participant("a").Preparing(stage.ID) {
		t.Error("the branch is still preparing")
	}
}

func TestStoppedTransactionsAreSkipped(t *testing.T) {
	s := newStepper(t, 1)
	s.submit(s.stage("b"), false)
	first := s.want(prepare.Send)
	for _, resumed := range []bool{false, true} {
		s.Stop(s.submit(s.stage("b"), resumed), false, epoch)
	}
	last := s.submit(s.stage("b"), true)
	s.want()
	s.commit(first...)
	if s.commit(s.want(prepare.Send)...); s.WaitsFor(last, 1) != "" {
		t.Error("the last prepare was not sent")
	}
	s.want()
}

func TestOnlyAPreparedBranchKeepsItsSlot(t *testing.T) {
	s := newStepper(t, 8)
	tx := s.submit(s.stage("a", "b"), false)
	calls := s.want(prepare.Send, prepare.Send)
	s.vote(calls[0])
	s.Returned(calls[1].Call, participants.ReadOnly(), time.Minute, epoch)
	s.wantUsed(0, 1)
	s.Ended(tx, 2, epoch)
	s.Stop(tx, true, epoch)
	s.wantUsed(0, 1)
	s.Ended(tx, 1, epoch)
	s.wantUsed(0, 0)
}

func TestWaitingTransactionIsRefusedAtItsDeadline(t *testing.T) {
	s := newStepper(t, 1)
	for _, want := range []prepare.Kind{prepare.Nothing, prepare.Refuse} {
		tx := s.submit(s.stage("a"), false)
		if got := s.TimedOut(tx, tx.Deadline); got.Kind != want {
			t.Errorf("got %+v, want the kind %d", got, want)
		} else if want == prepare.Refuse {
			s.wantWaits(tx, "")
		}
	}
}

func TestDatabaseGetsOneTransactionUntilItsServerIsKnown(t *testing.T) {
	s := newStepper(t, 8)
	a, b, capacity := s.Participant("a"), s.NewParticipant("b", 8, true), participants.Capacity{Prepares: 4}
	s.Participant = func(name string) *prepare.Participant {
		s.SetCapacity(b, capacity, true)
		return map[string]*prepare.Participant{"a": a, "b": b}[name]
	}
	s.submit(s.stage("b"), false)
	s.submit(s.stage("a", "b"), false)
	s.want(prepare.Send)
	capacity.Server = participants.Server{Name: "db", PreparedSlots: 100}
	s.Wake(s.WakeAt())
	s.want(prepare.Start, prepare.Send, prepare.Send)
	s.wantUsed(2, 2)
}

func TestBatchTakesOverTheAdmissionOfItsMembers(t *testing.T) {
	for _, first := range []string{"b", "a"} {
		s := newStepper(t, 2)
		var last *prepare.Transaction
		for range 4 {
			last = s.submit(s.stage("a", "b"), false, "a", "b")
		}
		alone := s.want(prepare.Send, prepare.Send)
		s.wantWaits(last, "next batch", "next batch")
		s.wantUsed(1, 4)
		if s.Contention = new(drive.Contention); first == "a" {
			alone[0].Tx.Drive.OnVote(1, txn.VoteCommit, nil, txn.Reason{})
			s.Contention.OnConflict(0, alone[0].Tx.Drive, 2, time.Second)
		}
		s.commit(alone...)
		b := s.want(prepare.StartBatch)[0].Batch
		batch := &prepare.Transaction{Drive: drive.Policy{}.OpenBatch(txn.TxID{}, b.Databases)}
		s.AddBatch(batch, b, epoch)
		s.wantWaits(last, "", "")
		if s.wantUsed(1, 2); !batch.Deadline.Equal(last.Deadline) || b.AfterPass([]participants.Pass{{}, {Failed: []int{2}}}, epoch) != batching.Repeat {
			t.Fatal("the batch lacks its members' deadline, or does not repeat its pass")
		}
		if got := s.want(prepare.RunAlone)[0]; got.Tx != last || got.First != first {
			t.Fatalf("got %+v, want the last member to start at %s", got, first)
		}
		// The member overtakes a new submission, and lends out the place of its second prepare.
		s.submit(s.stage("a"), false)
		other := s.want(prepare.Send)
		s.submit(s.stage("a"), false)
		s.Request(last, last.Drive.RunAlone("a").Calls, epoch)
		s.commit(other...)
		s.want(prepare.Send)
		s.wantUsed(1, 4)
	}
}
