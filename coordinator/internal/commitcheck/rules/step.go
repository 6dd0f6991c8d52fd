package rules

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Step is work for the caller of [Watch.Next]. It is one of the types in this file.
type Step interface{ step() }

// Result is the result of a step. Each step names the fields that it sets besides Err.
type Result struct {
	Err      error
	Scope    uint64
	Page     []*txn.Transaction
	Next     txn.TxID // the cursor of the next page, or zero after the last one
	Statuses []participants.Status
	Repaired CommitCheck
}

type (
	// Idle waits until the participant may have changed or a check is requested.
	Idle struct{}

	// Sleep waits. Warning, if set, is a failure to log first.
	Sleep struct {
		For     time.Duration
		Warning error
	}

	// Identify finds the registration's marker table, and sets Scope.
	Identify struct{ participants.Registration }

	// List reads a page of the participant's commits from the history, newest first, and sets Page and Next.
	List struct {
		Before   txn.TxID
		Priority Priority
	}

	// Load reads transactions again, and sets Page to those that still exist.
	Load []txn.TxID

	// Query asks the database for some commits, and sets Statuses.
	Query []txn.BranchID

	// Remember calls [Recent.Remember] between two rounds.
	Remember struct {
		Commits []Commit // oldest first
		Replace bool     // drop the present commits, which another marker table could not confirm
	}

	// Repair commits the prepared branches again and passes them to [Recent.Add], reports the lost ones as
	// damage, and sets Repaired.
	Repair struct {
		Prepared, Lost []*txn.Transaction
		PossiblyLost   []*txn.Transaction
		Unknown        int
		intact         []*txn.Transaction
	}

	// Withdraw carries out each withdrawal in turn.
	Withdraw []Withdrawal

	// Suspect logs the edit [RequireCheck].
	Suspect struct{}

	// Update logs an edit of the lineage. It fails unless the registration still has the revision.
	Update struct {
		Revision uint64
		Edit     Edit
	}

	// Uncheckable warns about a number of commits that are older than every row of a new marker table.
	Uncheckable int

	// Finished reports the result of a full check.
	Finished Verification
)

// Withdrawal is a command that removes damage, and the step that follows once it is logged.
type Withdrawal struct {
	Command txn.Command
	Then    Remember
}

// Priority says how fast to read the history. A new leader reads it for all databases at once.
type Priority int

const (
	// Urgent is for a check that is due, or that a caller is waiting for.
	Urgent Priority = iota
	// Priming is for a check that has yet to find the newest commits, which the confirmations need.
	Priming
	// Background is for the rest.
	Background
)

func (Idle) step()        {}
func (Sleep) step()       {}
func (Identify) step()    {}
func (List) step()        {}
func (Load) step()        {}
func (Query) step()       {}
func (Remember) step()    {}
func (Repair) step()      {}
func (Withdraw) step()    {}
func (Suspect) step()     {}
func (Update) step()      {}
func (Uncheckable) step() {}
func (Finished) step()    {}
