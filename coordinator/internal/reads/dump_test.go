package reads_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// dumpDriver makes each fake a server of its own that can be dumped.
type dumpDriver struct {
	participants.Driver
	prepared atomic.Bool // the servers have a prepared branch that the leader does not know
}

func (d *dumpDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	return dumpable{p, fakeWatcher{d, r.Name}}, err
}

type dumpable struct {
	participants.Participant
	watcher fakeWatcher
}

func (d dumpable) BeginRead(context.Context, participants.ReadRequest) (participants.Reader, error) {
	return d.watcher, nil
}

type fakeWatcher struct {
	d      *dumpDriver
	server string
}

func (fakeWatcher) Snapshot(context.Context) error         { return nil }
func (fakeWatcher) Run(context.Context) (string, error)    { return "", nil }
func (fakeWatcher) Close()                                 {}
func (w fakeWatcher) Server() string                       { return w.server }
func (w fakeWatcher) StartWatch(ctx context.Context) error { return w.CheckWatch(ctx) }

func (w fakeWatcher) CheckWatch(context.Context) error {
	if w.d.prepared.Load() {
		return participants.ErrBranchPrepared
	}
	return nil
}

func runWithDumps(t *testing.T, scenario func(r *ct.Rig, d *dumpDriver)) {
	t.Helper()
	d := &dumpDriver{}
	ct.RunWithDriver(t, coordinator.Config{}, false, func(fakes participants.Driver) participants.Driver {
		d.Driver = fakes
		return d
	}, func(r *ct.Rig) { scenario(r, d) })
}

// startDump starts an export whose pause is limited to one second.
func startDump(r *ct.Rig, ctx context.Context, names ...string) (pauseID chan string, ended chan error) {
	pauseID, ended = make(chan string, 1), make(chan error, 1)
	go func() {
		ended <- r.Coordinator.ExportForDump(ctx, names, 0, time.Second, func(_ coordinator.ReadResult, id string) error {
			pauseID <- id
			return nil
		})
	}()
	synctest.Wait()
	return pauseID, ended
}

func mustEndPause(r *ct.Rig, id string) {
	r.T.Helper()
	if err := r.Coordinator.EndPause(context.Background(), id); err != nil {
		r.T.Fatal(err)
	}
}

func TestAPauseFinishesOldTransactionsAndDelaysNewOnes(t *testing.T) {
	runWithDumps(t, func(r *ct.Rig, _ *dumpDriver) {
		older, newer := r.NewID(), r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, older, participanttest.Answer{Delay: 300 * time.Millisecond})
		r.Submit(context.Background(), ct.Transfer(older, "a", "b"))
		synctest.Wait()
		ready, _ := startDump(r, context.Background(), "a")
		writer := r.Submit(context.Background(), ct.Transfer(newer, "a", "b"))
		id := <-ready
		r.WantCalls("a", older, participanttest.Prepare, participanttest.Commit)
		r.MustRun(ct.Transfer(r.NewID(), "b", "c"), txn.Commit)
		r.WantCalls("a", newer)
		r.WantCalls("b", newer)
		if _, second := startDump(r, context.Background(), "b"); !errors.As(<-second, new(*coordinator.BusyError)) {
			t.Error("a second pause was not refused as busy")
		}
		mustEndPause(r, id)
		r.MustEnd(writer, txn.Commit)
		mustEndPause(r, id)
	})
}

func TestAPauseDelaysInteractiveTransactionsAndApplicationBranches(t *testing.T) {
	runWithDumps(t, func(r *ct.Rig, _ *dumpDriver) {
		errOf := func(_ any, err error) error { return err }
		enlisted, empty, running, opened := r.NewID(), r.NewID(), r.NewID(), r.NewID()
		external := txn.NewBranch("a", nil)
		external.External = true
		if err := errors.Join(
			errOf(r.Coordinator.Begin(context.Background(), enlisted, 0)), errOf(r.Coordinator.Enlist(context.Background(), enlisted, ct.Transfer(enlisted, "a").Branches[0])),
			errOf(r.Coordinator.Begin(context.Background(), empty, 0)), errOf(r.Coordinator.Open(context.Background(), coordinator.Opening{ID: running, External: []string{"a"}})),
		); err != nil {
			t.Fatal(err)
		}
		_, ended := startDump(r, context.Background(), "a")
		wantReadError(t, <-ended, false, running.String()+" was still in progress")

		ready, _ := startDump(r, context.Background(), "a")
		returned := make(chan error, 4)
		votes := []txn.BranchVote{{Branch: 1, Vote: txn.VoteReadOnly}}
		go func() {
			returned <- errOf(r.Coordinator.Commit(context.Background(), running, votes, coordinator.WaitDelivery))
		}()
		id := <-ready
		go func() {
			returned <- errOf(r.Coordinator.Commit(context.Background(), enlisted, nil, coordinator.WaitDelivery))
		}()
		go func() { returned <- errOf(r.Coordinator.Enlist(context.Background(), empty, external)) }()
		go func() {
			returned <- errOf(r.Coordinator.Open(context.Background(), coordinator.Opening{ID: opened, External: []string{"a"}}))
		}()
		if time.Sleep(500 * time.Millisecond); len(returned) != 0 {
			t.Errorf("%d calls returned during the pause", len(returned))
		}
		mustEndPause(r, id)
		for range cap(returned) {
			if err := <-returned; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestWritersContinueAfterAPauseFails(t *testing.T) {
	for want, disturb := range map[string]func(*dumpDriver, context.CancelFunc){
		"reached its limit of 1s": func(*dumpDriver, context.CancelFunc) { time.Sleep(time.Second) },
		"canceled":                func(_ *dumpDriver, cancel context.CancelFunc) { cancel() },
		"had prepared branches":   func(d *dumpDriver, _ context.CancelFunc) { d.prepared.Store(true) },
	} {
		runWithDumps(t, func(r *ct.Rig, d *dumpDriver) {
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			ready, ended := startDump(r, ctx, "a")
			id, writer := <-ready, r.Submit(context.Background(), ct.Transfer(r.NewID(), "a", "b"))
			disturb(d, cancel)
			synctest.Wait()
			wantReadError(t, r.Coordinator.EndPause(context.Background(), id), false, want)
			wantReadError(t, <-ended, false, want)
			r.MustEnd(writer, txn.Commit)
		})
	}
}

func TestImpossibleDumpsFailWithTheReason(t *testing.T) {
	runWithDumps(t, func(r *ct.Rig, d *dumpDriver) {
		_, ended := startDump(r, context.Background(), "a", "b")
		wantReadError(t, <-ended, false, "one server at a time")

		ready, _ := startDump(r, context.Background(), "a")
		id := <-ready
		r.Depose()
		r.Lead()
		wantReadError(t, r.Coordinator.EndPause(context.Background(), id), false, "the leader has changed")

		d.prepared.Store(true)
		_, ended = startDump(r, context.Background(), "a")
		wantReadError(t, <-ended, false, "had prepared branches")
	})
}

func TestPauseWaitsForAnUndeliveredCommit(t *testing.T) {
	runWithDumps(t, func(r *ct.Rig, _ *dumpDriver) {
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Delay: 2 * time.Second})
		r.Submit(context.Background(), ct.Transfer(id, "b", "a"))
		synctest.Wait()
		_, ended := startDump(r, context.Background(), "a")
		wantReadError(t, <-ended, false, id.String()+" was still in progress")
	})
}

func TestTransactionThatTimesOutDuringAPauseIsNeverPrepared(t *testing.T) {
	runWithDumps(t, func(r *ct.Rig, _ *dumpDriver) {
		ready, _ := startDump(r, context.Background(), "a")
		id, s := <-ready, ct.Transfer(r.NewID(), "a")
		s.Timeout = 100 * time.Millisecond
		r.MustRun(s, txn.Abort)
		mustEndPause(r, id)
		synctest.Wait()
		r.WantCalls("a", s.ID, participanttest.Abort)
	})
}
