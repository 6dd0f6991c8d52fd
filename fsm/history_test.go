package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// replica is a machine with a history store, on a disk that can crash.
type replica struct {
	t        tester
	m        *Machine
	fs       *vfs.MemFS
	dir      string
	snapshot []byte // the newest; nil for none
}

func newReplica(t tester) *replica {
	r := &replica{t: t, fs: vfs.NewCrashableMem(), dir: "history"}
	r.start()
	return r
}

func (r *replica) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%v", err)
	}
}

func (r *replica) start() {
	r.t.Helper()
	r.m = newMachine(r.t)
	r.must(r.m.OpenHistory(HistoryOptions{FS: r.fs, Dir: r.dir}))
	if r.snapshot != nil {
		r.must(restore(r.m, r.snapshot))
	}
}

func (r *replica) close() { r.must(r.m.CloseHistory()) }

// crash restarts the replica from its snapshot, with a share of the unsynced data.
func (r *replica) crash(percent int) {
	r.t.Helper()
	r.fs = r.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(1, 2))})
	r.close()
	r.start()
}

// install does what a leader does for a follower that is behind.
func (r *replica) install(leader *replica) {
	r.t.Helper()
	r.must(r.m.ReceiveHistory(leader.transferTo(r)))
	r.snapshot = leader.snapshot
	r.must(restore(r.m, r.snapshot))
}

func (r *replica) transferTo(follower *replica) *bytes.Buffer {
	r.t.Helper()
	var stream bytes.Buffer
	r.must(r.m.SendHistory(&stream, r.snapshot, follower.m.HistoryIndex()))
	return &stream
}

// tables are the files that hold the replica's records.
func (r *replica) tables() (paths []string) {
	names, err := r.fs.List(r.dir + "/records")
	r.must(err)
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			paths = append(paths, r.dir+"/records/"+name)
		}
	}
	return paths
}

func (r *replica) recordBytes() (n int64) {
	for _, path := range r.tables() {
		info, err := r.fs.Stat(path)
		r.must(err)
		n += info.Size()
	}
	return n
}

// historyJournal is a journal at levelHistory whose machine has a store.
func historyJournal(t tester) (*journal, *replica) {
	r := newReplica(t)
	j := &journal{t: t, m: r.m, now: beginning}
	j.lead()
	j.must(put("bank"), RaiseLevel{Level: levelHistory})
	return j, r
}

// pay commits a transaction under a key, and returns the result of its staging.
func (j *journal) pay(key string) Result {
	j.t.Helper()
	j.now = j.now.Add(time.Millisecond)
	return j.apply(payment(key, j.now)...)[0]
}

func payment(key string, at txn.Time) []Command {
	id := txn.KeyedID(txn.Owner{}, key, at)
	return []Command{
		txn.Stage{ID: id, Key: key, Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second},
		txn.Decide{ID: id, Decision: txn.Commit, Results: []txn.BranchResult{{Branch: 1, Result: []byte(`"` + key + `"`)}}},
		txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}},
	}
}

// expire moves the horizon to a minute ago, and forgets what is older than the retention.
func (j *journal) expire(retention time.Duration) {
	j.t.Helper()
	h := j.header()
	h.Horizon = j.now.Add(-time.Minute)
	if out := j.write(h, Collect{Limit: MaxCollect, Retention: retention}); out.Err != nil {
		j.t.Fatalf("collect: %v", out.Err)
	}
}

// listAll pages through every transaction.
func listAll(m *Machine, q Query) (all []*txn.Transaction) {
	q.Limit = 3
	for more := true; more; {
		var page []*txn.Transaction
		page, q.Before, more = m.List(q)
		all = append(all, page...)
	}
	return all
}

func sameTransactions(t tester, what string, got, want []*txn.Transaction) {
	t.Helper()
	encode := func(list []*txn.Transaction) (records []string) {
		for _, tx := range list {
			records = append(records, fmt.Sprintf("%s %s %x", tx.ID, tx.State, appendRecord(nil, transactionRecord(tx))))
		}
		return records
	}
	if got, want := encode(got), encode(want); !reflect.DeepEqual(got, want) {
		t.Fatalf("%s:\n got %v\nwant %v", what, got, want)
	}
}

var (
	someKeys      = []string{"a", "b", "c"}
	historyLevels = []Level{levelKey, levelHistory, levelChecksums}
)

func sameReads(t tester, got, want *Machine) {
	t.Helper()
	sameTransactions(t, "the list", listAll(got, Query{}), listAll(want, Query{}))
	for _, q := range []Query{{States: []txn.State{txn.Aborted}}, {Participant: "bank"}} {
		sameTransactions(t, fmt.Sprintf("the list for %+v", q), listAll(got, q), listAll(want, q))
	}
	for _, key := range someKeys {
		sameTransactions(t, "the runs of "+key, listAll(got, Query{Key: key}), listAll(want, Query{Key: key}))
		sameTransactions(t, "the last runs of "+key, got.LastRuns(key), want.LastRuns(key))
	}
}

// drawWithKeys adds to draw what the history is about: keys, their retries, and expiry.
func (j *journal) drawWithKeys(t *rapid.T) {
	j.now = j.now.Add(time.Millisecond)
	key := rapid.SampledFrom(someKeys).Draw(t, "key")
	switch rapid.IntRange(0, 9).Draw(t, "kind") {
	case 0:
		j.apply(RaiseLevel{Level: rapid.SampledFrom(historyLevels[1:]).Draw(t, "level")})
	case 1:
		j.expire(time.Duration(rapid.IntRange(1, 3).Draw(t, "minutes")) * time.Minute)
	case 2:
		j.pay(key)
	case 3:
		run := payment(key, j.now)
		j.apply(run[0], txn.Decide{ID: run[0].(txn.Stage).ID, Decision: txn.Abort, Reason: txn.TimeIsUp}, run[2])
	case 4: // an abort of unknown content, which gets a second record when it adopts branches
		id := idAt(j.now, 7)
		j.apply(txn.Presume{ID: id})
		j.apply(txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp, Branches: []txn.Branch{txn.NewBranch("bank", nil)}})
		j.apply(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}})
	default:
		j.draw(t)
	}
}

// TestHistoryOnDiskAnswersLikeMemory checks rule R12 for the history store. Two replicas apply a
// random log while they take snapshots, crash and send each other snapshots. Every answer and
// every read equals that of a machine which keeps everything in memory.
func TestHistoryOnDiskAnswersLikeMemory(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		j := newJournal(t)
		j.must(RaiseLevel{Level: rapid.SampledFrom(historyLevels).Draw(t, "level")})
		for range rapid.IntRange(10, 50).Draw(t, "entries") {
			j.drawWithKeys(t)
		}
		reference := newMachine(t)
		answers := reference.ApplyBatch(j.logs)
		advance := func(r *replica, entries int) {
			next := int(r.m.AppliedIndex())
			for i := next; i < min(next+entries, len(j.logs)); i++ {
				got, want := r.m.Apply(j.logs[i]).(Applied), answers[i].(Applied)
				for n := range want.Results {
					got.Results[n].Collected = want.Results[n].Collected // it counts only those in memory
				}
				sameAnswer(t, want, got)
			}
		}
		replicas := []*replica{newReplica(t), newReplica(t)}
		defer replicas[0].close()
		defer replicas[1].close()
		for range rapid.IntRange(0, 12).Draw(t, "events") {
			n := rapid.IntRange(0, 1).Draw(t, "replica")
			r, other := replicas[n], replicas[1-n]
			advance(r, rapid.IntRange(0, 15).Draw(t, "applied"))
			switch event := rapid.IntRange(0, 4).Draw(t, "event"); {
			case event == 0:
				r.crash(50 * rapid.IntRange(0, 2).Draw(t, "unsynced"))
			case event == 1: // a crash between the flush and the end of a snapshot
				r.must(r.m.store().Sync())
				r.crash(0)
			case event == 2 || r.m.AppliedIndex() <= other.m.AppliedIndex():
				r.snapshot = persist(t, r.m)
			case event == 3:
				r.snapshot = persist(t, r.m)
				other.install(r)
			default: // a transfer that breaks off
				r.snapshot = persist(t, r.m)
				stream := r.transferTo(other)
				if other.m.ReceiveHistory(io.LimitReader(stream, int64(stream.Len()-1))) == nil {
					t.Fatal("a truncated history was accepted")
				}
			}
		}
		for _, r := range replicas {
			advance(r, len(j.logs))
			checkIndices(t, r.m)
			sameReads(t, r.m, reference)
			_, err := r.m.store().Verify(r.m.contents())
			r.must(err)
		}
		if !bytes.Equal(persist(t, replicas[0].m), persist(t, replicas[1].m)) {
			t.Fatal("the replicas' snapshots differ")
		}
		checkBackup(t, replicas[0].m, reference)
	})
}

func backupOf(t tester, m *Machine) []byte {
	t.Helper()
	var backup bytes.Buffer
	state, err := m.Copy()
	if err == nil {
		err = state.WriteSnapshot(&backup)
	}
	if err != nil {
		t.Fatalf("back up: %v", err)
	}
	return backup.Bytes()
}

func checkBackup(t tester, m, reference *Machine) {
	t.Helper()
	restored := newReplica(t)
	defer restored.close()
	restored.must(restore(restored.m, backupOf(t, m)))
	sameReads(t, restored.m, reference)
}

func TestAKeyOutlivesTheHorizonUntilTheRetentionEnds(t *testing.T) {
	const retention = 30 * 24 * time.Hour
	j, r := historyJournal(t)
	defer r.close()
	first := j.pay("order").Transaction.ID

	j.now = j.now.Add(retention - time.Second)
	j.expire(retention)
	if err := j.pay("order").Err; !errors.Is(err, txn.ErrKeyHeld) {
		t.Errorf("a second run within the retention: %v, want ErrKeyHeld", err)
	}
	if last, ok := j.m.LastRun(txn.Owner{}, "order"); !ok || last.ID != first || string(last.Result(1)) != `"order"` {
		t.Errorf("the key's run is %+v, want %s with its result", last, first)
	}

	j.now = j.now.Add(2 * time.Second)
	j.expire(retention)
	if _, ok := j.m.Transaction(first); ok || j.m.Stats().Retained != 0 {
		t.Errorf("after the retention the transaction is known: %t, %+v", ok, j.m.Stats())
	}
	if err := j.pay("order").Err; err != nil {
		t.Errorf("the key cannot be used again after the retention: %v", err)
	}
}

func TestALeadersWallClockDoesNotExpireKeys(t *testing.T) {
	const retention = 24 * time.Hour
	j, r := historyJournal(t)
	defer r.close()
	j.pay("before")
	for range maxGaps + 10 { // each leader's clock is an hour ahead of the last one's
		j.now = j.now.Add(time.Hour)
		j.lead()
	}
	j.pay("after")
	known := func() (keys []string) {
		j.expire(retention)
		for _, tx := range listAll(j.m, Query{}) {
			keys = append(keys, tx.Key())
		}
		return keys
	}
	j.now = j.now.Add(retention - time.Second)
	if got := known(); len(got) != 2 {
		t.Errorf("a second before the cluster has run for the retention, it knows %v", got)
	}
	j.now = j.now.Add(2 * time.Second)
	if got := known(); len(got) != 0 {
		t.Errorf("a second after the retention, it knows %v", got)
	}
}

// payMany commits keyed transactions, a hundred in each entry.
func (j *journal) payMany(prefix string, n int) {
	for first := 0; first < n; first += 100 {
		j.now = j.now.Add(time.Millisecond)
		var commands []Command
		for i := first; i < min(n, first+100); i++ {
			commands = append(commands, payment(fmt.Sprint(prefix, i), j.now)...)
		}
		j.must(commands...)
	}
}

func TestSnapshotsAndTransfersDoNotGrowWithTheHistory(t *testing.T) {
	tier.From(t, tier.CI)
	j, leader := historyJournal(t)
	defer leader.close()
	j.payMany("early", 100)
	small := persist(t, j.m)
	j.payMany("late", 5000)
	if leader.snapshot = persist(t, j.m); len(leader.snapshot) > len(small)+16 {
		t.Errorf("a snapshot has %d bytes after 100 transactions, and %d after 5,100", len(small), len(leader.snapshot))
	}
	follower := newReplica(t)
	defer follower.close()
	follower.install(leader)
	j.pay("one more")
	leader.snapshot = persist(t, j.m)
	if n := leader.transferTo(follower).Len(); n > 500 {
		t.Errorf("a follower that lacks one transaction is sent %d bytes", n)
	}
	follower.install(leader)
	follower.crash(0)
	if found, err := InspectBackup(bytes.NewReader(backupOf(t, follower.m))); err != nil || found.States[txn.Committed] != 5101 {
		t.Errorf("the follower's backup holds %v, %v; want 5,101 commits", found.States, err)
	}
}

func TestAnUpgradeMovesTheBacklogToDiskInSteps(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	j := &journal{t: t, m: r.m, now: beginning}
	j.lead()
	j.must(put("bank"), RaiseLevel{Level: levelKey})
	j.payMany("order", 2500)
	if r.m.store().Index() != 0 {
		t.Fatal("the store was written at a level that older nodes share")
	}
	j.must(RaiseLevel{Level: levelHistory})
	for _, want := range []int{1499, 498, 0} {
		if s := j.m.Stats(); s.InMemory != want || s.Retained != 2500 || len(listAll(j.m, Query{Key: "order2499"})) != 1 {
			t.Fatalf("%+v, want %d of 2,500 in memory", s, want)
		}
		j.expire(time.Hour)
	}
}

func TestExpiredHistoryIsDeletedOnlyAfterASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, r := historyJournal(t)
		defer r.close()
		j.payMany("order", 5000)
		late := payment("late", j.now) // its id is as old as the others, but it ends later
		j.must(late[0])
		old := persist(t, j.m)
		full := r.recordBytes()
		j.now = j.now.Add(time.Hour)
		j.must(late[1:]...)
		j.expire(30 * time.Minute)
		synctest.Wait()
		if err := j.m.SendHistory(io.Discard, old, 0); err != nil || !j.m.WantsSnapshot() {
			t.Fatalf("before a newer snapshot: %v, a snapshot is wanted: %t", err, j.m.WantsSnapshot())
		}

		persist(t, j.m)
		time.Sleep(time.Minute) // Pebble's background work ends
		if err := j.m.SendHistory(io.Discard, old, 0); err == nil {
			t.Error("the history of a replaced snapshot was sent, although it is incomplete")
		}
		if all := listAll(j.m, Query{}); len(all) != 1 || len(j.m.LastRuns("late")) != 1 || j.m.WantsSnapshot() {
			t.Errorf("%d transactions are left, want the one that ended late; a snapshot is wanted: %t", len(all), j.m.WantsSnapshot())
		}

		j.now = j.now.Add(time.Hour)
		j.expire(30 * time.Minute)
		persist(t, j.m)
		time.Sleep(time.Minute)
		if left := r.recordBytes(); left > full/10 {
			t.Errorf("%d of %d bytes are left after everything has expired", left, full)
		}
	})
}

// TestForkOmitsRecordsAfterTheSnapshot checks the recovery of a survivor whose store is ahead of
// its snapshot: the new cluster reuses those log indexes for other transactions.
func TestForkOmitsRecordsAfterTheSnapshot(t *testing.T) {
	j, r := historyJournal(t)
	j.payMany("kept", 200)
	r.snapshot = persist(t, j.m)
	j.payMany("lost", 200)
	r.must(r.m.store().Sync())
	r.crash(0)
	r.must(r.m.ForkHistory("fork"))
	r.close()

	r.dir = "fork"
	r.start()
	defer r.close()
	j.m, j.index = r.m, r.m.AppliedIndex()
	j.payMany("new", 300)
	r.snapshot = persist(t, j.m)
	follower := newReplica(t)
	defer follower.close()
	follower.install(r)
	for _, m := range []*Machine{r.m, follower.m} {
		if n := len(listAll(m, Query{})); n != 500 || len(m.LastRuns("lost7")) != 0 || len(m.LastRuns("kept7")) != 1 {
			t.Errorf("%d transactions, want the 200 of the snapshot and the 300 new ones", n)
		}
	}
}

func TestATransactionThatLosesItsCommitIsCountedOnce(t *testing.T) {
	j, r := historyJournal(t)
	defer r.close()
	j.must(RaiseLevel{Level: Newest})
	want := func(when string, n int) {
		t.Helper()
		if counted, listed := j.m.Stats().Retained, len(listAll(j.m, Query{})); counted != n || listed != n {
			t.Errorf("%s, %d transactions are counted and %d listed, want %d", when, counted, listed, n)
		}
	}
	early, late := j.pay("early").Transaction.ID, j.pay("late").Transaction.ID
	j.now = j.now.Add(time.Hour)
	j.pay("recent")
	j.must(txn.ReportLoss{ID: early, Branch: 1}, txn.ReportLoss{ID: late, Branch: 1})
	want("after the loss", 3)
	j.must(txn.Resolve{ID: early, Branch: 1, As: txn.Commit})
	want("after a resolution", 3)
	j.expire(30 * time.Minute)
	want("after the retention", 2)
	j.must(txn.Resolve{ID: late, Branch: 1, As: txn.Commit})
	want("after a resolution beyond the retention", 1)
}

func TestTheSummaryStaysSmallAndAccurate(t *testing.T) {
	tier.From(t, tier.CI)
	const seconds, perSecond = 30 * 24 * 3600, 2
	var s storedSummary
	for i := range seconds {
		for range perSecond {
			s.add(beginning.Add(time.Duration(i) * time.Second))
		}
		if len(s.finished) > maxPeriods {
			t.Fatalf("%d periods after %d seconds", len(s.finished), i)
		}
	}
	for _, back := range []int{60, 3600, 86400, seconds / 2, seconds} {
		got, _ := s.since(beginning.Add(time.Duration(seconds-back) * time.Second))
		if want := back * perSecond; got < want*97/100 || got > want*103/100 {
			t.Errorf("%d transactions in the last %d seconds, want %d", got, back, want)
		}
	}
}

// TestATransferForANewerSnapshotHidesNothing covers a leader that fails between sending its history
// and its snapshot. The next leader's snapshot is older, and needs records that the first left out.
func TestATransferForANewerSnapshotHidesNothing(t *testing.T) {
	j, first := historyJournal(t)
	defer first.close()
	j.pay("order")
	second, follower := newReplica(t), newReplica(t)
	defer second.close()
	defer follower.close()
	second.m.ApplyBatch(j.logs)
	second.snapshot = persist(t, second.m)
	j.now = j.now.Add(time.Hour)
	j.expire(time.Minute)
	first.snapshot = persist(t, first.m)

	follower.must(follower.m.ReceiveHistory(first.transferTo(follower)))
	follower.install(second)
	if len(follower.m.LastRuns("order")) != 1 {
		t.Error("the follower lacks a transaction that its state has not forgotten")
	}
}
