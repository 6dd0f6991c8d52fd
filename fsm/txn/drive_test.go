package txn_test

// A drive's rarer turns, one by one; the common ones are walked by the simulator a
// million times (failovers_test.go). Held are R2, R4, R5, R6 and R13, at the place
// where a leader decides what to do next.

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// machine is the state machine of one transaction, beside the drive under test.
type machine struct {
	t     *testing.T
	at    txn.At
	state *txn.Transaction
}

func newMachine(t *testing.T) *machine {
	return &machine{t: t, at: txn.At{Cluster: txn.Cluster{Epoch: 1, Now: beginning}}}
}

func (k *machine) apply(c txn.Command) *txn.Transaction {
	k.t.Helper()
	k.at.Index++
	next, _, err := txn.Step(k.at, k.state, c)
	if err != nil {
		k.t.Fatalf("%T: %v", c, err)
	}
	k.state = next
	return next
}

func twoBranches() []txn.Branch {
	return []txn.Branch{txn.NewBranch("bank", []byte("take")), txn.NewBranch("shop", []byte("give"))}
}

func stageCommand() txn.Stage {
	return txn.Stage{ID: newID(beginning, 1), Branches: twoBranches(), Timeout: time.Minute}
}

// wantActs checks what an event made due: the proposal by its kind, calls, the end.
func (k *machine) wantActs(got txn.Acts, propose string, end txn.End, calls ...txn.Work) {
	k.t.Helper()
	kind := ""
	if got.Propose != nil {
		kind = fmt.Sprintf("%T", got.Propose)
		if d, ok := got.Propose.(txn.Decide); ok {
			kind += " " + d.Decision.String()
		}
	}
	if kind != propose || got.End != end || !slices.Equal(got.Calls, calls) {
		k.t.Fatalf("due is %q %v end %d, want %q %v end %d", kind, got.Calls, got.End, propose, calls, end)
	}
}

func (k *machine) wantNoActs(got txn.Acts) {
	k.t.Helper()
	k.wantActs(got, "", txn.Continue)
}

var (
	prepares = []txn.Work{{Kind: txn.PrepareBranch, Branch: 1}, {Kind: txn.PrepareBranch, Branch: 2}}
	commits  = []txn.Work{{Kind: txn.CommitBranch, Branch: 1}, {Kind: txn.CommitBranch, Branch: 2}}
	aborts   = []txn.Work{{Kind: txn.AbortBranch, Branch: 1}, {Kind: txn.AbortBranch, Branch: 2}}
)

const (
	proposesStage  = "txn.Stage"
	proposesCommit = "txn.Decide commit"
	proposesAbort  = "txn.Decide abort"
	noProposal     = ""
)

// R4: prepares leave before staging is applied where the caller says so, and only
// then. A commit then follows its staging into the log, and goes there once; an abort
// waits until staging is applied.
func TestPreparesAreSentBeforeOrAfterStaging(t *testing.T) {
	for _, eager := range []bool{true, false} {
		k := newMachine(t)
		d, acts := txn.Open(stageCommand(), eager)
		if eager {
			k.wantActs(acts, proposesStage, txn.Continue, prepares...)
			k.wantNoActs(d.OnVote(1, txn.VoteCommit, nil, txn.Reason{}))
			acts := d.OnVote(2, txn.VoteCommit, nil, txn.Reason{})
			k.wantActs(acts, proposesCommit, txn.Continue)
			k.wantNoActs(d.RequestAbort(txn.TimeIsUp)) // too late
			k.wantNoActs(d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil))
			k.wantActs(d.OnOwnProposal(acts.Propose, txn.Applied, k.apply(acts.Propose), nil), noProposal, txn.Continue, commits...)

			k = newMachine(t)
			d, _ = txn.Open(stageCommand(), true)
			k.wantNoActs(d.OnVote(1, txn.VoteAbort, nil, txn.Reason{Code: txn.ReasonVote, Branch: 1}))
			k.wantActs(d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil), proposesAbort, txn.Continue)
			continue
		}
		k.wantActs(acts, proposesStage, txn.Continue)
		k.wantActs(d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil), noProposal, txn.Continue, prepares...)
	}
}

// A client that repeats its votes takes nothing from what branches have answered since: without
// that nobody could end them.
func TestRepeatedVotesKeepResults(t *testing.T) {
	k := newMachine(t)
	d, _ := txn.Open(stageCommand(), false)
	d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil)
	d.OnVote(1, txn.VoteCommit, []byte("17"), txn.Reason{})
	d.SetRejectionReasons([]txn.BranchVote{{Branch: 2, Vote: txn.VoteCommit}})
	acts := d.OnVote(2, txn.VoteCommit, nil, txn.Reason{})
	if c, ok := acts.Propose.(txn.Decide); !ok || len(c.Results) != 1 || string(c.Results[0].Result) != "17" {
		t.Errorf("proposed %+v", acts.Propose)
	}
}

// R4: what was prepared for a transaction that the state machine refuses is aborted
// by a logged decision that names the branches, without the payloads that may be why.
func TestRejectedStagingAbortsPreparedBranches(t *testing.T) {
	k := newMachine(t)
	d, _ := txn.Open(stageCommand(), true)
	acts := d.OnOwnProposal(stageCommand(), txn.Refused, nil, txn.ErrFuture)
	k.wantActs(acts, proposesAbort, txn.Continue)
	if !acts.Refused {
		t.Error("the client is not told")
	}
	c := acts.Propose.(txn.Decide)
	if len(c.Branches) != 2 || c.Branches[0].Payload != nil || c.Branches[0].Digest != twoBranches()[0].Digest {
		t.Errorf("the abort names %+v", c.Branches)
	}
	k.wantActs(d.OnOwnProposal(c, txn.Applied, k.apply(c), nil), noProposal, txn.Continue, aborts...)
}

// R1, R4: a commit that followed its staging into the log is nothing where the state
// machine did not stage, or found a tombstone: the drive goes by the abort alone.
func TestPipelinedCommitIsIgnoredAfterRejectedStaging(t *testing.T) {
	for _, tombstone := range []bool{false, true} {
		k := newMachine(t)
		d, _ := txn.Open(stageCommand(), true)
		d.OnVote(1, txn.VoteCommit, nil, txn.Reason{})
		commit := d.OnVote(2, txn.VoteCommit, nil, txn.Reason{}).Propose
		var abort txn.Acts
		if tombstone {
			k.apply(txn.Presume{ID: stageCommand().ID})
			abort = d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil)
			k.wantNoActs(d.OnOwnProposal(commit, txn.Applied, k.apply(commit), nil))
		} else {
			abort = d.OnOwnProposal(stageCommand(), txn.Refused, nil, txn.ErrFuture)
			_, _, err := txn.Step(k.at, nil, commit)
			if !errors.Is(err, txn.ErrUnknown) {
				t.Fatalf("the commit of what was not staged: %v", err)
			}
			k.wantNoActs(d.OnOwnProposal(commit, txn.Refused, nil, err))
		}
		k.wantActs(abort, proposesAbort, txn.Continue)
		k.wantActs(d.OnOwnProposal(abort.Propose, txn.Applied, k.apply(abort.Propose), nil), noProposal, txn.Continue, aborts...)
	}
}

// R5: where it is not known what became of the commit behind a staging, the drive
// stops.
func TestFailedPipelinedCommitStopsTheDrive(t *testing.T) {
	for _, fate := range []txn.Fate{txn.Unclear, txn.Unwritten} {
		k := newMachine(t)
		d, _ := txn.Open(stageCommand(), true)
		d.OnVote(1, txn.VoteCommit, nil, txn.Reason{})
		commit := d.OnVote(2, txn.VoteCommit, nil, txn.Reason{}).Propose
		k.wantActs(d.OnOwnProposal(commit, fate, nil, nil), noProposal, txn.AwaitBarrier)
	}
}

// Nothing is to be aborted where no prepare has left, and not by the one whose txid
// belongs to another's content.
func TestFailedStagingEndsWithoutAnAbort(t *testing.T) {
	for _, tt := range []struct {
		eager bool
		fate  txn.Fate
		why   error
	}{
		{false, txn.Refused, txn.ErrFuture},
		{true, txn.Refused, fmt.Errorf("entry: %w", txn.ErrContentMismatch)},
		{true, txn.Unwritten, nil}, // the next leader's orphan scan ends what is prepared
	} {
		k := newMachine(t)
		d, _ := txn.Open(stageCommand(), tt.eager)
		acts := d.OnOwnProposal(stageCommand(), tt.fate, nil, tt.why)
		k.wantActs(acts, noProposal, txn.Release)
		if !acts.Refused || !d.Stopped() {
			t.Errorf("%v: told %t, stopped %t", tt.why, acts.Refused, d.Stopped())
		}
	}
}

// R4, R6: a tombstone that was there first takes over the branches to which prepares
// have left.
func TestTombstoneAdoptsPreparedBranches(t *testing.T) {
	k := newMachine(t)
	k.apply(txn.Presume{ID: stageCommand().ID})
	d, _ := txn.Open(stageCommand(), true)
	acts := d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil)
	k.wantActs(acts, proposesAbort, txn.Continue)
	if acts.Refused {
		t.Error("an abort that stands is an answer, and no refusal")
	}
	k.wantActs(d.OnOwnProposal(acts.Propose, txn.Applied, k.apply(acts.Propose), nil), noProposal, txn.Continue, aborts...)
}

// R5: a drive that cannot know stops, whatever it was told of and whatever it hears
// afterwards; what the barrier shows decides who goes on.
func TestUnknownProposalOutcomeStopsTheDrive(t *testing.T) {
	open := func() (*machine, *txn.Drive) {
		d, _ := txn.Open(stageCommand(), true)
		return newMachine(t), d
	}
	k, d := open()
	k.wantActs(d.OnOwnProposal(stageCommand(), txn.Unclear, nil, nil), noProposal, txn.AwaitBarrier)
	if d.OnReceipt(1, txn.Done) || d.Wants(prepares[0]) || d.Wants(commits[0]) {
		t.Error("a stopped drive goes on")
	}
	for _, acts := range []txn.Acts{
		d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil), d.OnOtherCommand(txn.Applied, k.state),
		d.OnVote(1, txn.VoteAbort, nil, txn.Reason{Code: txn.ReasonVote}), d.RequestAbort(txn.TimeIsUp),
	} {
		k.wantNoActs(acts)
	}
	next, acts := d.AfterBarrier(k.state, beginning) // it was staged after all
	k.wantActs(acts, noProposal, txn.Continue, prepares...)
	if next.Decided() {
		t.Error("decided by nobody")
	}

	k, d = open()
	d.OnOwnProposal(stageCommand(), txn.Unclear, nil, nil)
	_, acts = d.AfterBarrier(nil, beginning) // it was not
	k.wantActs(acts, proposesAbort, txn.Continue)

	late, _ := txn.Open(stageCommand(), false)
	late.OnOwnProposal(stageCommand(), txn.Unclear, nil, nil)
	if next, acts := late.AfterBarrier(nil, beginning); next != nil || acts.Propose != nil {
		t.Errorf("nothing was prepared, and %+v is due", acts)
	}

	k, d = open()
	d.OnOwnProposal(stageCommand(), txn.Applied, k.apply(stageCommand()), nil)
	k.wantActs(d.OnOtherCommand(txn.Unclear, nil), noProposal, txn.AwaitBarrier) // somebody else's command
	k.wantNoActs(d.OnVote(1, txn.VoteAbort, nil, txn.Reason{Code: txn.ReasonVote}))
	k.wantNoActs(d.RequestAbort(txn.TimeIsUp))
	k.apply(txn.Decide{ID: stageCommand().ID, Decision: txn.Commit, ReadOnly: []int{1, 2}})
	if next, _ := d.AfterBarrier(k.state, beginning); next != nil {
		t.Errorf("%s is driven on", k.state.State)
	}
}

// A definite refusal of a decision leaves it to the next leader: this one knows
// nothing more (R5). Receipts of what was forgotten meanwhile need nobody.
func TestFailedProposalIsNotRepeated(t *testing.T) {
	k := newMachine(t)
	d, _ := txn.Resume(k.apply(stageCommand()), beginning)
	c := d.RequestAbort(txn.TimeIsUp).Propose
	k.wantActs(d.OnOwnProposal(c, txn.Unwritten, nil, nil), noProposal, txn.AwaitBarrier)

	d, _ = txn.Resume(k.apply(c), beginning)
	d.OnReceipt(1, txn.Done)
	d.OnReceipt(2, txn.Done)
	receipts := d.Receipts()
	if len(receipts.Receipts) != 2 {
		t.Fatalf("receipts %+v", receipts)
	}
	k.wantActs(d.OnOwnProposal(receipts, txn.Refused, nil, fmt.Errorf("entry: %w", txn.ErrUnknown)), noProposal, txn.Release)
}

// A barrier may show a state before the answer to an earlier entry arrives.
func TestOlderStatesAreDropped(t *testing.T) {
	k := newMachine(t)
	preparing := k.apply(stageCommand())
	committing := k.apply(txn.Decide{ID: stageCommand().ID, Decision: txn.Commit})
	half := k.apply(txn.Acknowledge{ID: stageCommand().ID, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}})
	d, acts := txn.Resume(half, beginning)
	k.wantActs(acts, noProposal, txn.Continue, commits[1])
	for _, older := range []*txn.Transaction{preparing, committing} {
		k.wantNoActs(d.OnOtherCommand(txn.Applied, older))
		if d.Transaction() != half {
			t.Errorf("went back to %s", older.State)
		}
	}

	begun := newMachine(t)
	begun.apply(txn.Stage{ID: stageCommand().ID, Interactive: true, Timeout: time.Minute})
	without := begun.state
	with := begun.apply(txn.Enlist{ID: stageCommand().ID, Branch: twoBranches()[0]})
	d, _ = txn.Resume(with, beginning)
	k.wantNoActs(d.OnOtherCommand(txn.Applied, without))
	if len(d.Branches()) != 1 {
		t.Error("lost a branch")
	}
}

// R13: what is left of its time is all that a transaction has under the next leader.
func TestResumeAfterTheDeadline(t *testing.T) {
	k := newMachine(t)
	tx := k.apply(stageCommand())
	_, acts := txn.Resume(tx, tx.Deadline()-1)
	k.wantActs(acts, noProposal, txn.Continue, prepares...)
	_, acts = txn.Resume(tx, tx.Deadline())
	k.wantActs(acts, proposesAbort, txn.Continue)
}

// R9: whoever waits for delivery hears of it together with the damage, which is read
// from the applied state.
func TestDeliveredWaitsUntilDamageIsReplicated(t *testing.T) {
	k := newMachine(t)
	k.apply(stageCommand())
	d, _ := txn.Resume(k.apply(txn.Decide{ID: stageCommand().ID, Decision: txn.Commit}), beginning)
	if d.OnReceipt(1, txn.Done); d.Delivered() {
		t.Error("delivered to a half")
	}
	if !d.OnReceipt(2, txn.HeuristicAbort) || d.OnReceipt(2, txn.Done) {
		t.Error("the first answer stands")
	}
	if d.Delivered() {
		t.Error("delivered before the damage is replicated")
	}
	k.wantActs(d.OnOwnProposal(d.Receipts(), txn.Applied, k.apply(d.Receipts()), nil), noProposal, txn.Release)
	if !d.Delivered() || d.Transaction().Damage() != txn.HeuristicAbort {
		t.Errorf("delivered %t, damage %s", d.Delivered(), d.Transaction().Damage())
	}
}

// R6: what a prepared branch that nobody drives is told.
func TestOrphanFollowsTheLoggedDecision(t *testing.T) {
	id := stageCommand().ID
	k := newMachine(t)
	preparing := k.apply(stageCommand())
	committing := k.apply(txn.Decide{ID: id, Decision: txn.Commit})
	committed := k.apply(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}, {Branch: 2, Receipt: txn.Done}}})
	tombstone := newMachine(t).apply(txn.Presume{ID: id})
	// Its first branch only read, and is owed nothing: what is prepared under its name
	// was left by a submission of other content.
	reader := newMachine(t)
	reader.apply(stageCommand())
	reading := reader.apply(txn.Decide{ID: id, Decision: txn.Commit, ReadOnly: []int{1}})
	read := reader.apply(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 2, Receipt: txn.Done}}})
	// An operator has said that its first branch committed, against the decision.
	operator := newMachine(t)
	operator.apply(stageCommand())
	operator.apply(txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp})
	resolved := operator.apply(txn.Resolve{ID: id, Branch: 1, As: txn.Commit})
	for _, tt := range []struct {
		tx     *txn.Transaction
		at     string
		branch int
		want   txn.WorkKind
	}{
		{preparing, "bank", 1, 0},
		{committing, "bank", 1, txn.CommitBranch},
		{committed, "bank", 1, txn.CommitBranch},
		{committing, "bank-by-another-name", 1, 0},
		{committed, "bank-by-another-name", 1, 0},
		{committed, "bank", 2, 0},
		{committed, "bank", 3, txn.AbortBranch},
		{read, "shop", 1, txn.AbortBranch},
		{resolved, "bank-by-another-name", 1, 0},
		{resolved, "bank-by-another-name", 2, txn.AbortBranch},
		{tombstone, "bank", 1, txn.AbortBranch},
		{reading, "bank", 1, 0},
		{read, "bank", 1, txn.AbortBranch},
		{read, "shop", 2, txn.CommitBranch},
	} {
		if got := txn.Orphan(tt.tx, tt.at, tt.branch, false); got != tt.want {
			t.Errorf("branch %d at %s of one that is %s: %s, want %s", tt.branch, tt.at, tt.tx.State, got, tt.want)
		}
	}
	if got := txn.Orphan(committed, "bank", 2, true); got != txn.AbortBranch {
		t.Errorf("a branch that is proven not to be the claimant's: %s, want %s", got, txn.AbortBranch)
	}
}

// R6: while a transaction is being staged any prepared branch of its txid may be its
// own, and is no orphan; later only those that it has are not.
func TestDriveOwnsEveryBranchUntilStaged(t *testing.T) {
	d, _ := txn.Open(stageCommand(), true)
	if !d.OwnsBranch("bank", 1) || !d.OwnsBranch("shop", 2) {
		t.Error("what is being staged is given up")
	}
	d, _ = txn.Resume(newMachine(t).apply(stageCommand()), beginning)
	if !d.OwnsBranch("bank", 1) || !d.OwnsBranch("shop", 2) || d.OwnsBranch("bank", 2) || d.OwnsBranch("bank", 3) {
		t.Error("branches are mistaken")
	}
}

// R11: the same content joins, other content does not; a tombstone answers all.
func TestOnlyTheSameContentJoinsADrive(t *testing.T) {
	d, _ := txn.Open(stageCommand(), false)
	fingerprint := txn.ContentFingerprint(false, twoBranches())
	other := txn.ContentFingerprint(false, twoBranches()[:1])
	if !d.MatchesContent(fingerprint) || d.MatchesContent(other) {
		t.Error("content is mistaken")
	}
	d, _ = txn.Resume(newMachine(t).apply(txn.Presume{ID: stageCommand().ID}), beginning)
	if !d.MatchesContent(fingerprint) || !d.MatchesContent(other) {
		t.Error("a tombstone refuses")
	}
	if d.OwnsBranch("bank", 1) {
		t.Error("a tombstone without branches drives one")
	}
	if !reflect.DeepEqual(d.Transaction().Branches, d.Branches()) {
		t.Error("two kinds of branches")
	}
}

// Deferred branches count as votes of yes, but only once the client has asked for the commit.
func TestResumeDoesNotCommitAnUnsealedTransaction(t *testing.T) {
	k := newMachine(t)
	s := txn.Stage{ID: newID(beginning, 1), Interactive: true, Timeout: time.Minute}
	k.apply(s)
	message := txn.NewBranch("events", []byte("paid"))
	message.Mode = txn.Deferred
	d, acts := txn.Resume(k.apply(txn.Enlist{ID: s.ID, Branch: message}), beginning)
	k.wantNoActs(acts)
	k.wantActs(d.OnOtherCommand(txn.Applied, k.apply(txn.Prepare{ID: s.ID})), proposesCommit, txn.Continue)
}
