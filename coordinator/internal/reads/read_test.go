package reads_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// snapshots makes the fakes a and b take snapshots. The result of a read is the txids whose commit
// the fake had acknowledged. The payload names the step that waits for gate.
type snapshots struct {
	participants.Driver
	fakes participanttest.Fakes
	gate  chan struct{}
	open  atomic.Int32
	last  atomic.Pointer[participants.ReadRequest]
}

func (d *snapshots) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	if r.Name == "c" {
		return p, err
	}
	return snapshotter{p, d, d.fakes[r.Name]}, err
}

type snapshotter struct {
	participants.Participant
	d    *snapshots
	fake *participanttest.Fake
}

func (s snapshotter) BeginRead(_ context.Context, r participants.ReadRequest) (participants.Reader, error) {
	s.d.open.Add(1)
	s.d.last.Store(&r)
	return &fakeReader{snapshotter: s, payload: string(r.Payload)}, nil
}

type fakeReader struct {
	snapshotter
	payload string
	seen    []string
}

func (r *fakeReader) step(ctx context.Context, name string) error {
	if r.payload != name {
		return nil
	}
	select {
	case <-r.d.gate:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *fakeReader) Snapshot(ctx context.Context) error {
	err := r.step(ctx, "snapshot")
	for _, c := range r.fake.Calls() {
		if c.Op == participanttest.Commit && c.Ended && c.Err == nil {
			r.seen = append(r.seen, c.Branch.TxID.String())
		}
	}
	return err
}

func (r *fakeReader) Run(ctx context.Context) (string, error) {
	if r.payload == "write" {
		return "", &participants.ReadRejected{Reason: "the statement writes"}
	}
	return strings.Join(r.seen, " "), r.step(ctx, "run")
}

func (r *fakeReader) Close() { r.d.open.Add(-1) }

func runWithSnapshots(t *testing.T, cfg coordinator.Config, scenario func(r *ct.Rig, d *snapshots)) {
	t.Helper()
	d := &snapshots{}
	ct.RunWithDriver(t, cfg, false, func(fakes participants.Driver) participants.Driver {
		d.Driver, d.fakes, d.gate = fakes, fakes.(participanttest.Fakes), make(chan struct{})
		return d
	}, func(r *ct.Rig) {
		scenario(r, d)
		if synctest.Wait(); d.open.Load() != 0 {
			t.Errorf("%d readers were not closed", d.open.Load())
		}
	})
}

// startRead reads a and b, and returns a function that waits for the result.
func startRead(r *ct.Rig, payloadA, payloadB string) func() (coordinator.ReadResult, error) {
	var result coordinator.ReadResult
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		result, err = r.Coordinator.Read(context.Background(), []txn.Branch{{Participant: "a", Payload: []byte(payloadA)}, {Participant: "b", Payload: []byte(payloadB)}}, 0)
	}()
	synctest.Wait()
	return func() (coordinator.ReadResult, error) {
		<-done
		return result, err
	}
}

func wantRead(r *ct.Rig, result func() (coordinator.ReadResult, error), ids ...txn.TxID) coordinator.ReadResult {
	r.T.Helper()
	var want []string
	for _, id := range ids {
		want = append(want, id.String())
	}
	got, err := result()
	if text := strings.Join(want, " "); err != nil || got.Results[0] != text || got.Results[1] != text {
		r.T.Fatalf("read %q, %v; want %q at both participants", got.Results, err, text)
	}
	return got
}

func wantReadError(t *testing.T, err error, retry bool, text string) {
	t.Helper()
	var failed *coordinator.ReadError
	if !errors.As(err, &failed) || failed.Retry != retry || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a read error with retry=%t about %q", err, retry, text)
	}
}

// decide commits a transfer between a and b, without waiting for its delivery.
func decide(r *ct.Rig, id txn.TxID) {
	s := ct.Transfer(id, "a", "b")
	s.Wait = coordinator.WaitDecision
	r.MustRun(s, txn.Commit)
}

func TestAReadSeesExactlyTheCommitsUpToItsPosition(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		early, slow, late := r.NewID(), r.NewID(), r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, early, participanttest.Answer{Delay: 100 * time.Millisecond})
		r.Fakes["a"].Script(participanttest.Commit, slow, participanttest.Answer{Delay: 200 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Commit, slow, participanttest.Answer{Delay: 10 * time.Millisecond})
		decide(r, early)
		result := startRead(r, "snapshot", "snapshot")
		decide(r, slow) // while the read waits for its backlog, so the hold has to wait for it
		time.Sleep(150 * time.Millisecond)
		decide(r, late)
		time.Sleep(10 * time.Millisecond)
		r.WantCalls("b", late, participanttest.Prepare)
		close(d.gate)
		got := wantRead(r, result, early, slow)
		if from, to := r.Stored(slow).Decided.Index, r.Stored(late).Decided.Index; got.Position < from || got.Position >= to {
			t.Errorf("position %d is not between the decisions at %d and %d", got.Position, from, to)
		}
		wantRead(r, startRead(r, "", ""), early, slow, late)
	})
}

func TestWritersDoNotWaitForAReadersStatements(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		result := startRead(r, "run", "run")
		began := time.Now()
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		if took := time.Since(began); took >= readhold.MaxHold/10 {
			t.Errorf("a writer took %s of virtual time", took)
		}
		close(d.gate)
		wantRead(r, result)
	})
}

func TestALateSnapshotFailsTheReadAndNotTheWriters(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		result, id := startRead(r, "snapshot", ""), r.NewID()
		writer := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		time.Sleep(readhold.MaxHold / 2)
		r.WantCalls("a", id, participanttest.Prepare)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Commit) // its snapshot is open already
		time.Sleep(readhold.MaxHold)
		if !writer.Answered() {
			t.Error("the hold did not end")
		}
		close(d.gate)
		_, err := result()
		wantReadError(t, err, true, "within 500ms")
	})
}

func TestWaitingReadsShareOneHold(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		first := startRead(r, "snapshot", "snapshot")
		second := startRead(r, "", "")
		time.Sleep(100 * time.Millisecond)
		third := startRead(r, "", "")
		close(d.gate)
		wantRead(r, first)
		id := r.NewID() // commits in the pause between the rounds
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if a, b := wantRead(r, second, id), wantRead(r, third, id); a.Position != b.Position {
			t.Errorf("the reads have the positions %d and %d", a.Position, b.Position)
		}
	})
}

func TestAReadFailsWithoutAHoldWhileACommitIsStuck(t *testing.T) {
	for text, answer := range map[string]participanttest.Answer{
		"disk full":    {Err: errors.New("disk full"), Fate: participanttest.Dropped, Stay: true},
		"acknowledged": {Delay: 4 * time.Second},
	} {
		t.Run(text, func(t *testing.T) {
			runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
				stuck := r.NewID()
				r.Fakes["b"].Script(participanttest.Commit, stuck, answer)
				decide(r, stuck)
				result, began := startRead(r, "", ""), time.Now()
				r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
				if took := time.Since(began); took >= readhold.MaxHold/10 {
					t.Errorf("a writer took %s of virtual time", took)
				}
				_, err := result()
				wantReadError(t, err, true, text)
			})
		})
	}
}

func TestFailedReadDoesNotNameTheBlockingTransaction(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		stuck := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, stuck,
			participanttest.Answer{Err: errors.New(stuck.String() + " is busy"), Fate: participanttest.Dropped, Stay: true})
		decide(r, stuck)
		_, err := startRead(r, "", "")()
		if wantReadError(t, err, true, "is busy"); err != nil && strings.Contains(err.Error(), stuck.String()) {
			t.Errorf("the error names the transaction: %v", err)
		}
	})
}

func TestANewLeaderDeliversInheritedCommitsBeforeItReads(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id,
			participanttest.Answer{Err: errors.New("down"), Fate: participanttest.Dropped}, participanttest.Answer{Delay: time.Second})
		decide(r, id)
		synctest.Wait()
		r.Depose()
		r.Lead()
		got, err := startRead(r, "", "")()
		if err != nil || got.Results[1] != id.String() {
			t.Errorf("read %q, %v", got.Results, err)
		}
	})
}

func TestADeposedLeaderServesNoRead(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		result := startRead(r, "snapshot", "")
		r.Log.Mu.Lock()
		r.Log.OnBarrier = func() error { return coordinator.ErrNotLeader }
		r.Log.Mu.Unlock()
		close(d.gate)
		if _, err := result(); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("a leader whose barrier fails: %v", err)
		}

		r.Log.Mu.Lock()
		r.Log.OnBarrier = nil
		r.Log.Mu.Unlock()
		r.Log.Lead(r.Epoch + 2)
		if _, err := startRead(r, "", "")(); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("a leader that was elected again before its old term had ended: %v", err)
		}
	})
}

func TestAReadHoldsBackEveryNameOfADatabase(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		r.Log.Mu.Lock()
		for _, name := range []string{"a", "c"} {
			r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "fake", Identity: "db", Revision: 1}
		}
		r.Log.Mu.Unlock()
		result, id := startRead(r, "snapshot", ""), r.NewID()
		writer := r.Submit(context.Background(), ct.Transfer(id, "c"))
		time.Sleep(readhold.MaxHold / 2)
		r.WantCalls("c", id, participanttest.Prepare)
		close(d.gate)
		wantRead(r, result)
		r.MustEnd(writer, txn.Commit)
	})
}

func TestANameThatIsAddedDuringAReadCannotTearIt(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		leadToOneDatabase := func(name string) {
			r.Log.Mu.Lock()
			defer r.Log.Mu.Unlock()
			r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "fake", Identity: "db", Revision: 1}
		}
		leadToOneDatabase("a")
		first := startRead(r, "snapshot", "") // Its round makes the next two reads share one.
		before := startRead(r, "", "")
		leadToOneDatabase("c")
		after := startRead(r, "snapshot", "")
		d.gate <- struct{}{}
		for _, result := range []func() (coordinator.ReadResult, error){first, before} {
			_, err := result()
			wantReadError(t, err, true, "changed during the read")
		}
		id := r.NewID()
		writer := r.Submit(context.Background(), ct.Transfer(id, "c"))
		time.Sleep(readhold.MaxHold / 2)
		r.WantCalls("c", id, participanttest.Prepare)
		close(d.gate)
		wantRead(r, after)
		r.MustEnd(writer, txn.Commit)
	})
}

// failoverAtB reports that a check of b is due once its failover has happened. It lists no database, so that
// the check never runs.
type failoverAtB struct {
	ct.Lineages
	happened atomic.Bool
}

func (f *failoverAtB) Database(name string) (db rules.Database) {
	if name == "b" && f.happened.Load() {
		db.Lineage.Unchecked = 1
	}
	return db
}

func TestImpossibleReadsFailWithTheReason(t *testing.T) {
	state := &failoverAtB{}
	runWithSnapshots(t, coordinator.Config{Databases: state}, func(r *ct.Rig, _ *snapshots) {
		_, err := startRead(r, "", "write")()
		wantReadError(t, err, false, `participant "b": the statement writes`)
		_, err = r.Coordinator.Read(context.Background(), ct.Transfer(r.NewID(), "a", "c").Branches, 0)
		wantReadError(t, err, false, `participant "c": it cannot take a snapshot`)
		if _, err = r.Coordinator.Read(context.Background(), ct.Transfer(r.NewID(), "a", "nobody").Branches, 0); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("an unknown participant: %v", err)
		}
		_, err = startRead(r, "run", "")()
		wantReadError(t, err, true, "the timeout of 15s has passed")

		state.happened.Store(true)
		_, err = startRead(r, "", "")()
		wantReadError(t, err, true, "failed over")

		r.Log.Mu.Lock()
		r.Log.ClusterState.Group = group.Group{Number: 1, Of: 2}
		r.Log.Mu.Unlock()
		_, err = startRead(r, "", "")()
		wantReadError(t, err, false, "one of 2 groups")
	})
}

func TestAnExportStaysOpenWithoutBlockingANewRegistration(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		export := func(ctx context.Context) <-chan error {
			ended := make(chan error, 1)
			go func() {
				ended <- r.Coordinator.Export(ctx, []string{"a", "b"}, 0, func(coordinator.ReadResult) error { return nil })
			}()
			time.Sleep(time.Minute)
			if d.open.Load() != 2 {
				t.Fatalf("%d snapshots are open", d.open.Load())
			}
			return ended
		}
		ctx, cancel := context.WithCancel(context.Background())
		ended := export(ctx)
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("an export that its client ended: %v", err)
		}

		ended = export(context.Background())
		d.last.Load().Lost(errors.New("the connection broke"))
		wantReadError(t, <-ended, true, `participant "b": the connection broke`)

		ended = export(context.Background())
		r.Register("a", 2)
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		wantReadError(t, <-ended, true, "registration has changed")
		wantReadError(t, <-export(context.Background()), true, "the timeout of 1h0m0s has passed")
	})
}
