package drive_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// contended is a Contention with a clock. Its participants have names of one letter, so that "ba"
// is a transaction with a branch at b and a branch at a.
type contended struct {
	drive.Contention
	t      *testing.T
	now    txn.Time
	opened uint64
}

func newContended(t *testing.T) *contended { return &contended{t: t, now: txntest.Beginning} }

func branchesAt(participants string) (branches []txn.Branch) {
	for _, p := range participants {
		branches = append(branches, txn.NewBranch(string(p), []byte("x")))
	}
	return branches
}

// stage makes a transaction that is younger than all before it.
func (c *contended) stage(participants string) txn.Stage {
	c.opened++
	return txn.Stage{ID: idAt(txntest.Beginning, c.opened), Branches: branchesAt(participants), Timeout: time.Minute}
}

// open begins and stages a transaction, and returns the participants that it asked to prepare.
func (c *contended) open(participants string) (*drive.Drive, string) {
	s := c.stage(participants)
	d, first := drive.Policy{Contention: &c.Contention}.Open(s, true)
	return d, preparesIn(d, first) + preparesIn(d, d.OnOwnProposal(s, drive.Applied, newMachine(c.t).apply(s), nil))
}

// holding begins a transaction whose branches at the held participants have voted yes.
func (c *contended) holding(participants, held string) *drive.Drive {
	d, _ := c.open(participants)
	for _, p := range held {
		vote(d, string(p), txn.VoteCommit)
	}
	return d
}

func preparesIn(d *drive.Drive, a drive.Acts) (participants string) {
	for _, w := range a.Calls {
		if w.Kind == txn.PrepareBranch {
			participants += d.Branches()[w.Branch-1].Participant
		}
	}
	return participants
}

func branchAt(d *drive.Drive, participant string) int {
	return 1 + slices.IndexFunc(d.Branches(), func(b txn.Branch) bool { return b.Participant == participant })
}

func vote(d *drive.Drive, participant string, v txn.Vote) drive.Acts {
	n := branchAt(d, participant)
	return d.OnVote(n, v, nil, txn.Reason{Code: txn.ReasonVote, Branch: n})
}

// report advances by one poll interval and reports that transactions are waiting at a participant.
func (c *contended) report(participant string, waiting ...*drive.Drive) []drive.Victim {
	var waits []drive.LockWait
	for _, d := range waiting {
		waits = append(waits, drive.LockWait{Drive: d, Branch: branchAt(d, participant)})
	}
	c.advance(drive.PollInterval)
	return c.Report(c.now, participant, waits)
}

func (c *contended) advance(d time.Duration) {
	c.now = c.now.Add(d)
	c.Advance(c.now)
}

// crossWaits reports one cycle between two participants, which makes their prepares sequential.
func (c *contended) crossWaits(a, b string) {
	one, other := c.holding(a+b, a), c.holding(a+b, b)
	c.report(b, one)
	c.report(a, other)
}

func (c *contended) wantVictims(got []drive.Victim, want ...*drive.Drive) {
	c.t.Helper()
	if !slices.EqualFunc(got, want, func(v drive.Victim, d *drive.Drive) bool { return v.Drive == d }) {
		c.t.Fatalf("the victims are %v, want the %d drives %p", got, len(want), want)
	}
	for _, v := range got {
		if !v.Reason.Deadlock() || !v.Reason.MayRetry() {
			c.t.Errorf("the reason is not a retryable deadlock: %s", v.Reason)
		}
	}
}

// wantPrepares checks which participants a new transaction asks to prepare at once.
func (c *contended) wantPrepares(participants, want string) *drive.Drive {
	c.t.Helper()
	d, got := c.open(participants)
	if got != want || d.PreparedSequentially() != (want != participants) {
		c.t.Fatalf("a transaction at %q asks %q (sequential: %t), want %q", participants, got, d.PreparedSequentially(), want)
	}
	return d
}

// wantPreparesAfterVote checks which participants a vote causes to be asked.
func (c *contended) wantPreparesAfterVote(d *drive.Drive, participant string, v txn.Vote, want string) {
	c.t.Helper()
	if got := preparesIn(d, vote(d, participant, v)); got != want {
		c.t.Fatalf("after the vote %s at %s it asks %q, want %q", v, participant, got, want)
	}
}

func TestDeadlockBetweenTwoParticipants(t *testing.T) {
	c := newContended(t)
	with, against, queued := c.holding("ab", "a"), c.holding("ba", "b"), c.holding("ab", "")
	c.wantVictims(c.report("b", with, queued))
	c.wantPrepares("ba", "ba")
	c.wantVictims(c.report("a", against, queued)) // A first cycle only makes prepares sequential.
	c.wantPrepares("ba", "a")
	c.wantVictims(c.report("b", with, queued))

	// The queued transaction would get the lock at b next and form the same deadlock.
	victims := c.report("a", against, queued)
	c.wantVictims(victims, against, queued)
	if why := victims[0].Reason; why.Branch != 2 || !strings.Contains(why.Detail, "at a and b") {
		t.Errorf("the reason does not name the wait: %+v", why)
	}
	for _, v := range victims {
		if d, ok := v.Drive.RequestAbort(v.Reason).Propose.(txn.Decide); !ok || d.Decision != txn.Abort || !d.Reason.Deadlock() {
			t.Errorf("a victim proposes %+v", d)
		}
	}
	c.wantVictims(c.report("a", against, queued)) // Their prepares still wait until the abort arrives.
	c.wantVictims(c.report("b", with))
}

func TestDeadlockBetweenThreeParticipants(t *testing.T) {
	c := newContended(t)
	ab, bc, ca, outside := c.holding("ab", "a"), c.holding("bc", "b"), c.holding("ca", "c"), c.holding("ad", "d")
	for range 2 {
		c.wantVictims(c.report("b", ab))
		c.wantVictims(c.report("c", bc))
	}
	c.wantVictims(c.report("a", ca, outside))
	c.wantVictims(c.report("a", ca, outside), ca)

	d := c.wantPrepares("cdba", "da")
	c.wantPreparesAfterVote(d, "d", txn.VoteCommit, "")
	c.wantPreparesAfterVote(d, "a", txn.VoteReadOnly, "b")
	c.wantPreparesAfterVote(d, "b", txn.VoteCommit, "c")
	if decide, ok := vote(d, "c", txn.VoteCommit).Propose.(txn.Decide); !ok || decide.Decision != txn.Commit {
		t.Errorf("after the last vote it proposes %+v", decide)
	}
}

func TestWaitsWithoutACycleAbortNothing(t *testing.T) {
	for name, other := range map[string]func(*contended) []*drive.Drive{
		"the other participant is only slow": func(c *contended) []*drive.Drive { c.holding("ab", "a"); return nil },
		"the other waiter holds nothing":     func(c *contended) []*drive.Drive { return []*drive.Drive{c.holding("ab", "")} },
		"the other waiter only read": func(c *contended) []*drive.Drive {
			d := c.holding("ab", "")
			vote(d, "a", txn.VoteReadOnly)
			return []*drive.Drive{d}
		},
		"the other waiter has voted since": func(c *contended) []*drive.Drive { return []*drive.Drive{c.holding("abc", "ab")} },
		"the other waiter is being aborted": func(c *contended) []*drive.Drive {
			d := c.holding("ab", "a")
			d.RequestAbort(txn.TimeIsUp)
			return []*drive.Drive{d}
		},
		"the other waiter's branch is deferred": func(c *contended) []*drive.Drive {
			s := c.stage("ab")
			s.Branches[0].Mode = txn.Deferred
			d, _ := drive.Policy{Contention: &c.Contention}.Open(s, true)
			return []*drive.Drive{d}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newContended(t)
			against, others := c.holding("ab", "b"), other(c)
			for range 50 {
				c.wantVictims(c.report("a", against))
				c.wantVictims(c.report("b", others...))
			}
			c.wantPrepares("ab", "ab")
		})
	}
}

func TestStaleReportsAbortNothing(t *testing.T) {
	c := newContended(t)
	with, against := c.holding("ab", "a"), c.holding("ab", "b")
	c.report("b", with)
	c.report("b", with)
	c.advance(time.Second)
	c.wantVictims(c.report("a", against))
	c.wantVictims(c.report("a", against))
	c.wantPrepares("ab", "ab")
}

func TestDeadlockWithinAParticipantAbortsTheYoungest(t *testing.T) {
	c := newContended(t)
	older, younger, behind := c.holding("ab", ""), c.holding("ab", ""), c.holding("ab", "")
	report := func() []drive.Victim {
		waitsFor := func(d, blocker *drive.Drive) drive.LockWait {
			return drive.LockWait{Drive: d, Branch: 1, Blockers: []txn.TxID{blocker.Run().ID}}
		}
		return c.Report(c.now, "a", []drive.LockWait{waitsFor(older, younger), waitsFor(younger, older), waitsFor(behind, older)})
	}
	c.wantVictims(report())
	victims := report()
	c.wantVictims(victims, younger)
	if !strings.Contains(victims[0].Reason.Detail, "within a") {
		t.Errorf("the reason does not name the participant: %s", victims[0].Reason)
	}
	c.wantPrepares("ab", "ab") // Sequential prepares would not prevent it.
}

func TestPreparesReturnToParallel(t *testing.T) {
	c := newContended(t)
	c.crossWaits("a", "b")
	var waiting *drive.Drive
	for range 100 { // Continued lock waits keep prepares sequential.
		waiting = c.wantPrepares("ab", "a")
		c.report("a", waiting)
		c.advance(drive.SlowPollInterval)
	}
	for range 5 { // An occasional wait does not.
		c.report("a", c.holding("a", ""))
		c.advance(time.Second)
	}
	c.wantPrepares("ab", "ab")
	c.wantPreparesAfterVote(waiting, "a", txn.VoteCommit, "b")
}

func TestSequentialSetsAreIndependentUntilTheirWaitsCross(t *testing.T) {
	c := newContended(t)
	c.crossWaits("a", "b")
	c.advance(time.Second)
	c.crossWaits("c", "d")
	c.wantPrepares("dcba", "ca")
	c.advance(1500 * time.Millisecond)
	c.wantPrepares("dcba", "cba")

	c.crossWaits("a", "b")
	c.crossWaits("b", "c")
	c.wantPrepares("dcba", "a")
}

func TestAbortSendsNoHeldBackPrepare(t *testing.T) {
	c := newContended(t)
	c.crossWaits("a", "b")
	c.wantPreparesAfterVote(c.wantPrepares("ab", "a"), "a", txn.VoteAbort, "")

	withdrawn := c.wantPrepares("ab", "a")
	withdrawn.RequestAbort(txn.TimeIsUp)
	c.wantPreparesAfterVote(withdrawn, "a", txn.VoteCommit, "")

	// Before staging is applied, the abort cannot be proposed yet.
	s, k := c.stage("ab"), newMachine(t)
	d, _ := drive.Policy{Contention: &c.Contention}.Open(s, true)
	c.wantPreparesAfterVote(d, "a", txn.VoteAbort, "")
	k.wantActs(d.OnOwnProposal(s, drive.Applied, k.apply(s), nil), proposesAbort, drive.Continue)
}

// An earlier drive may have prepared any branch. If the next one held that branch back, it would
// not learn of its locks, and no report could show the deadlock that they are part of.
func TestResumedTransactionPreparesEveryBranch(t *testing.T) {
	c := newContended(t)
	c.crossWaits("a", "b")
	d, acts := drive.Policy{Contention: &c.Contention}.Resume(newMachine(t).apply(c.stage("ba")), c.now)
	if got := preparesIn(d, acts); got != "ba" {
		t.Errorf("a transaction that was preparing asks %q, want both branches", got)
	}

	// A transaction that is not sealed has sent no prepares, so they can still be sequential.
	s, k := c.stage(""), newMachine(t)
	s.Interactive = true
	d, _ = drive.Policy{Contention: &c.Contention}.Resume(k.apply(s), c.now)
	for _, b := range branchesAt("ba") {
		d.OnOtherCommand(drive.Applied, k.apply(txn.Enlist{ID: s.ID, Branch: b}))
	}
	if got := preparesIn(d, d.OnOtherCommand(drive.Applied, k.apply(txn.Prepare{ID: s.ID}))); got != "a" {
		t.Errorf("a transaction that was active asks %q, want only a", got)
	}
}

// sealed runs an interactive transaction up to its commit. The application has prepared one branch.
func (c *contended) sealed(participants, external string) (*drive.Drive, string) {
	s, k := c.stage(""), newMachine(c.t)
	s.Interactive = true
	d, _ := drive.Policy{Contention: &c.Contention}.Open(s, true)
	d.OnOwnProposal(s, drive.Applied, k.apply(s), nil)
	for _, b := range branchesAt(participants) {
		b.External = b.Participant == external
		k.wantNoActs(d.OnOtherCommand(drive.Applied, k.apply(txn.Enlist{ID: s.ID, Branch: b})))
		c.wantVictims(c.report(b.Participant, d)) // The leader has sent no prepare that could wait.
	}
	votes := []txn.BranchVote{{Branch: branchAt(d, external), Vote: txn.VoteCommit}}
	return d, preparesIn(d, d.OnOtherCommand(drive.Applied, k.apply(txn.Prepare{ID: s.ID, Votes: votes})))
}

func TestExternalBranchesCountAsPrepared(t *testing.T) {
	c := newContended(t)
	c.crossWaits("a", "b")
	if _, got := c.sealed("ba", "a"); got != "b" {
		t.Errorf("with the application's vote at a it asks %q, want b", got)
	}

	// Sequential prepares cannot prevent this deadlock, because the application has already locked its rows at
	// b.
	against, got := c.sealed("ba", "b")
	if got != "a" {
		t.Fatalf("with the application's vote at b it asks %q, want a", got)
	}
	with := c.holding("ab", "a")
	c.report("b", with)
	c.report("a", against)
	c.report("b", with)
	c.wantVictims(c.report("a", against), against)
}

func TestLockTimeoutMakesPreparesSequential(t *testing.T) {
	c := newContended(t)
	c.OnConflict(c.now, c.holding("ab", "b"), 1, time.Millisecond) // It did not wait.
	c.OnConflict(c.now, c.holding("ab", ""), 1, time.Second)       // It held nothing meanwhile.
	c.wantPrepares("ab", "ab")
	c.OnConflict(c.now, c.holding("abc", "b"), 1, time.Second)
	c.wantPrepares("abc", "ac")
}

func TestParticipantsArePolledOnlyWhenSlowOrContended(t *testing.T) {
	c := newContended(t)
	const usual = 5 * time.Millisecond
	if _, wanted := c.NextPoll("a", usual, usual); wanted {
		t.Error("a participant that is as fast as usual is polled")
	}
	if _, wanted := c.NextPoll("a", time.Second, time.Second); !wanted {
		t.Error("a participant at which long waits have become usual is not polled")
	}
	c.report("a", c.holding("ab", "b"))
	if after, wanted := c.NextPoll("a", usual, usual); !wanted || after != drive.PollInterval {
		t.Errorf("after a wait that may close a cycle the next poll is in %s (wanted: %t)", after, wanted)
	}
}

func TestOrderedWaitsLetPreparesReturnToParallel(t *testing.T) {
	c := newContended(t)
	sequentialTime := func() (took time.Duration) {
		for c.crossWaits("a", "b"); c.Sequential("a") && took < time.Hour; took += drive.SlowPollInterval {
			c.Report(c.now, "a", []drive.LockWait{{Drive: c.holding("ab", ""), Branch: 1, Ordered: true}})
			c.advance(drive.SlowPollInterval)
		}
		return took
	}
	// Each new cycle shows that not all transactions are ordered.
	for _, want := range []time.Duration{3 * time.Second, 6 * time.Second, 18 * time.Second} {
		if got := sequentialTime().Round(time.Second); got != want {
			t.Errorf("prepares were sequential for %s, want %s", got, want)
		}
	}
}
