package coordinator

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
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

func runWithSnapshots(t *testing.T, cfg Config, scenario func(r *rig, d *snapshots)) {
	t.Helper()
	d := &snapshots{}
	runWithDriver(t, cfg, false, func(fakes participants.Driver) participants.Driver {
		d.Driver, d.fakes, d.gate = fakes, fakes.(participanttest.Fakes), make(chan struct{})
		return d
	}, func(r *rig) {
		scenario(r, d)
		if synctest.Wait(); d.open.Load() != 0 {
			t.Errorf("%d readers were not closed", d.open.Load())
		}
	})
}

// startRead reads a and b, and returns a function that waits for the result.
func (r *rig) startRead(payloadA, payloadB string) func() (ReadResult, error) {
	var result ReadResult
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		result, err = r.c.Read(context.Background(), []txn.Branch{{Participant: "a", Payload: []byte(payloadA)}, {Participant: "b", Payload: []byte(payloadB)}}, 0)
	}()
	synctest.Wait()
	return func() (ReadResult, error) {
		<-done
		return result, err
	}
}

func (r *rig) wantRead(result func() (ReadResult, error), ids ...txn.TxID) ReadResult {
	r.t.Helper()
	var want []string
	for _, id := range ids {
		want = append(want, id.String())
	}
	got, err := result()
	if text := strings.Join(want, " "); err != nil || got.Results[0] != text || got.Results[1] != text {
		r.t.Fatalf("read %q, %v; want %q at both participants", got.Results, err, text)
	}
	return got
}

func wantReadError(t *testing.T, err error, retry bool, text string) {
	t.Helper()
	var failed *ReadError
	if !errors.As(err, &failed) || failed.Retry != retry || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a read error with retry=%t about %q", err, retry, text)
	}
}

// decide commits a transfer between a and b, without waiting for its delivery.
func (r *rig) decide(id txn.TxID) {
	s := transfer(id, "a", "b")
	s.Wait = WaitDecision
	r.mustRun(s, txn.Commit)
}

func TestAReadSeesExactlyTheCommitsUpToItsPosition(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		early, slow, late := r.id(), r.id(), r.id()
		r.fakes["a"].Script(participanttest.Commit, early, participanttest.Answer{Delay: 100 * time.Millisecond})
		r.fakes["a"].Script(participanttest.Commit, slow, participanttest.Answer{Delay: 200 * time.Millisecond})
		r.fakes["b"].Script(participanttest.Commit, slow, participanttest.Answer{Delay: 10 * time.Millisecond})
		r.decide(early)
		result := r.startRead("snapshot", "snapshot")
		r.decide(slow) // while the read waits for its backlog, so the hold has to wait for it
		time.Sleep(150 * time.Millisecond)
		r.decide(late)
		time.Sleep(10 * time.Millisecond)
		r.wantCalls("b", late, participanttest.Prepare)
		close(d.gate)
		got := r.wantRead(result, early, slow)
		if from, to := r.stored(slow).Decided.Index, r.stored(late).Decided.Index; got.Position < from || got.Position >= to {
			t.Errorf("position %d is not between the decisions at %d and %d", got.Position, from, to)
		}
		r.wantRead(r.startRead("", ""), early, slow, late)
	})
}

func TestWritersDoNotWaitForAReadersStatements(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		result := r.startRead("run", "run")
		began := time.Now()
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		if took := time.Since(began); took >= readhold.MaxHold/10 {
			t.Errorf("a writer took %s of virtual time", took)
		}
		close(d.gate)
		r.wantRead(result)
	})
}

func TestALateSnapshotFailsTheReadAndNotTheWriters(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		result, id := r.startRead("snapshot", ""), r.id()
		writer := r.submit(context.Background(), transfer(id, "a", "b"))
		time.Sleep(readhold.MaxHold / 2)
		r.wantCalls("a", id, participanttest.Prepare)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Commit) // its snapshot is open already
		time.Sleep(readhold.MaxHold)
		if !writer.answered() {
			t.Error("the hold did not end")
		}
		close(d.gate)
		_, err := result()
		wantReadError(t, err, true, "within 500ms")
	})
}

func TestWaitingReadsShareOneHold(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		first := r.startRead("snapshot", "snapshot")
		second := r.startRead("", "")
		time.Sleep(100 * time.Millisecond)
		third := r.startRead("", "")
		close(d.gate)
		r.wantRead(first)
		id := r.id() // commits in the pause between the rounds
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if a, b := r.wantRead(second, id), r.wantRead(third, id); a.Position != b.Position {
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
			runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
				stuck := r.id()
				r.fakes["b"].Script(participanttest.Commit, stuck, answer)
				r.decide(stuck)
				result, began := r.startRead("", ""), time.Now()
				r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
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
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		stuck := r.id()
		r.fakes["b"].Script(participanttest.Commit, stuck,
			participanttest.Answer{Err: errors.New(stuck.String() + " is busy"), Fate: participanttest.Dropped, Stay: true})
		r.decide(stuck)
		_, err := r.startRead("", "")()
		if wantReadError(t, err, true, "is busy"); err != nil && strings.Contains(err.Error(), stuck.String()) {
			t.Errorf("the error names the transaction: %v", err)
		}
	})
}

func TestANewLeaderDeliversInheritedCommitsBeforeItReads(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Commit, id,
			participanttest.Answer{Err: errors.New("down"), Fate: participanttest.Dropped}, participanttest.Answer{Delay: time.Second})
		r.decide(id)
		synctest.Wait()
		r.depose()
		r.lead()
		got, err := r.startRead("", "")()
		if err != nil || got.Results[1] != id.String() {
			t.Errorf("read %q, %v", got.Results, err)
		}
	})
}

func TestADeposedLeaderServesNoRead(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		result := r.startRead("snapshot", "")
		r.log.mu.Lock()
		r.log.barrier = func() error { return ErrNotLeader }
		r.log.mu.Unlock()
		close(d.gate)
		if _, err := result(); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a leader whose barrier fails: %v", err)
		}

		r.log.mu.Lock()
		r.log.barrier = nil
		r.log.mu.Unlock()
		r.log.lead(r.epoch + 2)
		if _, err := r.startRead("", "")(); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a leader that was elected again before its old term had ended: %v", err)
		}
	})
}

func TestAReadHoldsBackEveryNameOfADatabase(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		r.log.mu.Lock()
		for _, name := range []string{"a", "c"} {
			r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Identity: "db", Revision: 1}
		}
		r.log.mu.Unlock()
		result, id := r.startRead("snapshot", ""), r.id()
		writer := r.submit(context.Background(), transfer(id, "c"))
		time.Sleep(readhold.MaxHold / 2)
		r.wantCalls("c", id, participanttest.Prepare)
		close(d.gate)
		r.wantRead(result)
		r.mustEnd(writer, txn.Commit)
	})
}

func TestANameThatIsAddedDuringAReadCannotTearIt(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		leadToOneDatabase := func(name string) {
			r.log.mu.Lock()
			defer r.log.mu.Unlock()
			r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Identity: "db", Revision: 1}
		}
		leadToOneDatabase("a")
		first := r.startRead("snapshot", "") // Its round makes the next two reads share one.
		before := r.startRead("", "")
		leadToOneDatabase("c")
		after := r.startRead("snapshot", "")
		d.gate <- struct{}{}
		for _, result := range []func() (ReadResult, error){first, before} {
			_, err := result()
			wantReadError(t, err, true, "changed during the read")
		}
		id := r.id()
		writer := r.submit(context.Background(), transfer(id, "c"))
		time.Sleep(readhold.MaxHold / 2)
		r.wantCalls("c", id, participanttest.Prepare)
		close(d.gate)
		r.wantRead(after)
		r.mustEnd(writer, txn.Commit)
	})
}

// failoverAtB reports that a check of b is due once its failover has happened. It lists no database, so that
// the check never runs.
type failoverAtB struct {
	lineages
	happened atomic.Bool
}

func (f *failoverAtB) Database(name string) (db commitcheck.Database) {
	if name == "b" && f.happened.Load() {
		db.Lineage.Unchecked = 1
	}
	return db
}

func TestImpossibleReadsFailWithTheReason(t *testing.T) {
	state := &failoverAtB{}
	runWithSnapshots(t, Config{Databases: state}, func(r *rig, _ *snapshots) {
		_, err := r.startRead("", "write")()
		wantReadError(t, err, false, `participant "b": the statement writes`)
		_, err = r.c.Read(context.Background(), transfer(r.id(), "a", "c").Branches, 0)
		wantReadError(t, err, false, `participant "c": it cannot take a snapshot`)
		if _, err = r.c.Read(context.Background(), transfer(r.id(), "a", "nobody").Branches, 0); !errors.Is(err, ErrUnknownParticipant) {
			t.Errorf("an unknown participant: %v", err)
		}
		_, err = r.startRead("run", "")()
		wantReadError(t, err, true, "the timeout of 15s has passed")

		state.happened.Store(true)
		_, err = r.startRead("", "")()
		wantReadError(t, err, true, "failed over")

		r.log.mu.Lock()
		r.log.cluster.Group = group.Group{Number: 1, Of: 2}
		r.log.mu.Unlock()
		_, err = r.startRead("", "")()
		wantReadError(t, err, false, "one of 2 groups")
	})
}

func TestAnExportStaysOpenWithoutBlockingANewRegistration(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		export := func(ctx context.Context) <-chan error {
			ended := make(chan error, 1)
			go func() { ended <- r.c.Export(ctx, []string{"a", "b"}, 0, func(ReadResult) error { return nil }) }()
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
		r.register("a", 2)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		wantReadError(t, <-ended, true, "registration has changed")
		wantReadError(t, <-export(context.Background()), true, "the timeout of 1h0m0s has passed")
	})
}
