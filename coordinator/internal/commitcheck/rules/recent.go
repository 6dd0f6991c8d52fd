package rules

import (
	"cmp"
	"slices"
	"sort"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// keptCommits is how many confirmed commits the next round asks for again. One is not enough, because
	// concurrent commits are not acknowledged in the database's own order.
	keptCommits = 16
	// maxUnconfirmed bounds the commits that wait for a round (R14). Beyond it, a full check is needed.
	maxUnconfirmed = 1 << 17
)

// Recent has a database's recent commits. Each round of confirmation asks for the commits since the last round,
// and again for the newest of that round: whenever data was lost, one of these is missing.
//
// Commits from the history are kept apart from those that the database has acknowledged in this term. After a
// restore, either kind may be the database's newest, so neither may displace the other.
//
// Only Add and Begun may be called during a round. A round that fails is simply not finished.
type Recent struct {
	branches   []txn.BranchID // in the order of their acknowledgements
	remembered []Commit       // from the history, in the order of their decisions
	overflowed bool
	// begun counts the rounds, and finished is the number of the last one that was finished.
	begun, finished uint64
}

// Commit is a committed branch from the history.
type Commit struct {
	txn.BranchID
	Decided uint64 // the log index of the decision
}

// commitsOf returns the database's branches of some committed transactions, in the order of their decisions.
func (d Database) commitsOf(txs ...*txn.Transaction) []Commit {
	commits := make([]Commit, len(txs))
	for i, tx := range txs {
		commits[i] = Commit{txn.BranchID{ID: tx.ID, Branch: tx.Branch(d.Name)}, tx.Decided.Index}
	}
	slices.SortFunc(commits, func(a, b Commit) int { return cmp.Compare(a.Decided, b.Decided) })
	return commits
}

func branchesOf(commits []Commit) []txn.BranchID {
	ids := make([]txn.BranchID, len(commits))
	for i, c := range commits {
		ids[i] = c.BranchID
	}
	return ids
}

// Add records that the database has acknowledged a commit.
func (r *Recent) Add(id txn.BranchID) {
	if len(r.branches) < maxUnconfirmed {
		r.branches = append(r.branches, id)
	} else {
		r.overflowed = true
	}
}

// Remember adds the newest of some commits from the history.
func (r *Recent) Remember(step Remember) {
	if step.Replace {
		r.branches, r.remembered, r.overflowed = nil, nil, false
	}
	for _, c := range newest(step.Commits) {
		if !slices.Contains(newest(r.remembered), c) {
			after := sort.Search(len(r.remembered), func(i int) bool { return r.remembered[i].Decided > c.Decided })
			r.remembered = slices.Insert(r.remembered, after, c)
		}
	}
}

// Newest returns the commits that the database has acknowledged last.
func (r *Recent) Newest() []txn.BranchID {
	return append(branchesOf(newest(r.remembered)), newest(r.branches)...)
}

// Latest returns the last of Newest, or zero.
func (r *Recent) Latest() txn.BranchID {
	if all := r.Newest(); len(all) > 0 {
		return all[len(all)-1]
	}
	return txn.BranchID{}
}

// Begun returns the number of rounds that have begun.
func (r *Recent) Begun() uint64 { return r.begun }

// Begin starts a round for a caller that arrived when Begun returned arrived. It returns nil if a round has begun
// and finished since then, so that concurrent callers share one.
func (r *Recent) Begin(arrived uint64) *Round {
	if r.finished > arrived {
		return nil
	}
	r.begun++
	return &Round{Commits: append(branchesOf(r.remembered), r.branches...), Suspect: r.overflowed, absent: map[txn.BranchID]bool{}}
}

// Finish ends a round that has all of its answers. If the round is suspect, a full check must already be due.
func (r *Recent) Finish(round *Round) {
	asked := len(round.Commits) - len(r.remembered)
	confirmed := slices.DeleteFunc(r.branches[:asked], func(id txn.BranchID) bool { return round.absent[id] })
	r.branches = slices.Concat(newest(confirmed), r.branches[asked:])
	r.remembered = slices.Clone(newest(slices.DeleteFunc(r.remembered, func(c Commit) bool { return round.absent[c.BranchID] })))
	r.finished, r.overflowed = r.begun, r.overflowed && !round.Suspect
}

// Round is one confirmation.
type Round struct {
	Commits []txn.BranchID // to ask for
	Suspect bool           // the database may lack a commit
	absent  map[txn.BranchID]bool
}

// Answer records the statuses of the next few commits.
func (r *Round) Answer(commits []txn.BranchID, statuses []participants.Status) {
	for i, status := range statuses {
		if status != participants.StatusCommitted {
			r.absent[commits[i]] = true
			r.Suspect = r.Suspect || status != participants.StatusUnknown
		}
	}
}

// newest returns the last commits of a list.
func newest[T any](commits []T) []T { return commits[max(0, len(commits)-keptCommits):] }
