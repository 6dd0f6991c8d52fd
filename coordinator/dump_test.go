package coordinator

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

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

func runWithDumps(t *testing.T, scenario func(r *rig, d *dumpDriver)) {
	t.Helper()
	d := &dumpDriver{}
	runWithDriver(t, Config{}, false, func(fakes participants.Driver) participants.Driver {
		d.Driver = fakes
		return d
	}, func(r *rig) { scenario(r, d) })
}

// startDump starts an export whose pause is limited to one second.
func (r *rig) startDump(ctx context.Context, names ...string) (pauseID chan string, ended chan error) {
	pauseID, ended = make(chan string, 1), make(chan error, 1)
	go func() {
		ended <- r.c.ExportForDump(ctx, names, 0, time.Second, func(_ ReadResult, id string) error {
			pauseID <- id
			return nil
		})
	}()
	synctest.Wait()
	return pauseID, ended
}

func (r *rig) mustEndPause(id string) {
	r.t.Helper()
	if err := r.c.EndPause(context.Background(), id); err != nil {
		r.t.Fatal(err)
	}
}

func TestAPauseFinishesOldTransactionsAndDelaysNewOnes(t *testing.T) {
	runWithDumps(t, func(r *rig, _ *dumpDriver) {
		older, newer := r.id(), r.id()
		r.fakes["b"].Script(participanttest.Prepare, older, participanttest.Answer{Delay: 300 * time.Millisecond})
		r.submit(context.Background(), transfer(older, "a", "b"))
		synctest.Wait()
		ready, _ := r.startDump(context.Background(), "a")
		writer := r.submit(context.Background(), transfer(newer, "a", "b"))
		id := <-ready
		r.wantCalls("a", older, participanttest.Prepare, participanttest.Commit)
		r.mustRun(transfer(r.id(), "b", "c"), txn.Commit)
		r.wantCalls("a", newer)
		r.wantCalls("b", newer)
		if _, second := r.startDump(context.Background(), "b"); !errors.As(<-second, new(*BusyError)) {
			t.Error("a second pause was not refused as busy")
		}
		r.mustEndPause(id)
		r.mustEnd(writer, txn.Commit)
		r.mustEndPause(id)
	})
}

func TestAPauseDelaysInteractiveTransactionsAndApplicationBranches(t *testing.T) {
	runWithDumps(t, func(r *rig, _ *dumpDriver) {
		errOf := func(_ any, err error) error { return err }
		enlisted, empty, running, opened := r.id(), r.id(), r.id(), r.id()
		external := txn.NewBranch("a", nil)
		external.External = true
		if err := errors.Join(
			errOf(r.c.Begin(context.Background(), enlisted, 0)), errOf(r.c.Enlist(context.Background(), enlisted, transfer(enlisted, "a").Branches[0])),
			errOf(r.c.Begin(context.Background(), empty, 0)), errOf(r.c.Open(context.Background(), Opening{ID: running, External: []string{"a"}})),
		); err != nil {
			t.Fatal(err)
		}
		_, ended := r.startDump(context.Background(), "a")
		wantReadError(t, <-ended, false, running.String()+" was still in progress")

		ready, _ := r.startDump(context.Background(), "a")
		returned := make(chan error, 4)
		votes := []txn.BranchVote{{Branch: 1, Vote: txn.VoteReadOnly}}
		go func() { returned <- errOf(r.c.Commit(context.Background(), running, votes, WaitDelivery)) }()
		id := <-ready
		go func() { returned <- errOf(r.c.Commit(context.Background(), enlisted, nil, WaitDelivery)) }()
		go func() { returned <- errOf(r.c.Enlist(context.Background(), empty, external)) }()
		go func() {
			returned <- errOf(r.c.Open(context.Background(), Opening{ID: opened, External: []string{"a"}}))
		}()
		if time.Sleep(500 * time.Millisecond); len(returned) != 0 {
			t.Errorf("%d calls returned during the pause", len(returned))
		}
		r.mustEndPause(id)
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
		runWithDumps(t, func(r *rig, d *dumpDriver) {
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			ready, ended := r.startDump(ctx, "a")
			id, writer := <-ready, r.submit(context.Background(), transfer(r.id(), "a", "b"))
			disturb(d, cancel)
			synctest.Wait()
			wantReadError(t, r.c.EndPause(context.Background(), id), false, want)
			wantReadError(t, <-ended, false, want)
			r.mustEnd(writer, txn.Commit)
		})
	}
}

func TestImpossibleDumpsFailWithTheReason(t *testing.T) {
	runWithDumps(t, func(r *rig, d *dumpDriver) {
		_, ended := r.startDump(context.Background(), "a", "b")
		wantReadError(t, <-ended, false, "one server at a time")

		ready, _ := r.startDump(context.Background(), "a")
		id := <-ready
		r.depose()
		r.lead()
		wantReadError(t, r.c.EndPause(context.Background(), id), false, "the leader has changed")

		d.prepared.Store(true)
		_, ended = r.startDump(context.Background(), "a")
		wantReadError(t, <-ended, false, "had prepared branches")
	})
}

func TestPauseWaitsForAnUndeliveredCommit(t *testing.T) {
	runWithDumps(t, func(r *rig, _ *dumpDriver) {
		id := r.id()
		r.fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Delay: 2 * time.Second})
		r.submit(context.Background(), transfer(id, "b", "a"))
		synctest.Wait()
		_, ended := r.startDump(context.Background(), "a")
		wantReadError(t, <-ended, false, id.String()+" was still in progress")
	})
}

func TestTransactionThatTimesOutDuringAPauseIsNeverPrepared(t *testing.T) {
	runWithDumps(t, func(r *rig, _ *dumpDriver) {
		ready, _ := r.startDump(context.Background(), "a")
		id, s := <-ready, transfer(r.id(), "a")
		s.Timeout = 100 * time.Millisecond
		r.mustRun(s, txn.Abort)
		r.mustEndPause(id)
		synctest.Wait()
		r.wantCalls("a", s.ID, participanttest.Abort)
	})
}
