package participanttest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Op identifies a method of [participants.Participant].
type Op uint8

// The operations that a [Fake] records and a test can script.
const (
	Prepare Op = iota + 1
	Commit
	Abort
	Recover
)

var opNames = [...]string{"none", "prepare", "commit", "abort", "recover"}

func (o Op) String() string { return opNames[o] }

// Fate determines whether and when a scripted call takes effect.
type Fate uint8

// The possible fates of a call. The zero value is Carried.
const (
	// Carried calls wait for their Hold and Delay, take effect, and return. If
	// the context ends during the wait, the call has no effect.
	Carried Fate = iota
	// Dropped calls never reach the resource, as if the request was lost.
	Dropped
	// Belated calls take effect after their Hold and Delay even if the caller
	// has already returned. The caller returns immediately if Err is set, and
	// otherwise when its context ends. Use Belated to simulate a prepare that
	// arrives after its abort.
	Belated
)

// ErrCut is the error of a dropped call whose [Answer] has no Err.
var ErrCut = errors.New("connection cut")

// Answer scripts one call. The zero value behaves like a correct resource.
type Answer struct {
	// Vote is the vote and result for the Prepare of a new branch. The zero
	// value means yes. For a branch that the fake already knows, the stored
	// record determines the vote.
	Vote participants.Vote
	// Err is returned whether or not the call took effect. A Carried call with
	// an Err simulates a lost response.
	Err   error
	Fate  Fate
	Hold  <-chan struct{} // the call waits until Hold is closed
	Delay time.Duration   // additional wait after Hold; virtual under testing/synctest
	// Stay makes the answer apply to all later calls as well.
	Stay bool
}

// AnyTx matches every transaction that has no script of its own. Recover calls
// are always scripted with AnyTx.
var AnyTx txn.TxID

// Call records one call that a [Fake] received.
type Call struct {
	Op     Op
	Branch participants.Branch // for Recover, only Cluster is set
	Ended  bool                // the call has returned
	Vote   participants.Vote   // set if a Prepare returned without error
	Err    error
}

// String formats the call as a transcript line, without the transaction ID.
func (c Call) String() string {
	s := fmt.Sprintf("%s branch=%d epoch=%d", c.Op, c.Branch.Number, c.Branch.Epoch)
	switch {
	case !c.Ended:
		return s + " ..."
	case c.Err != nil:
		return s + " error: " + c.Err.Error()
	case c.Op == Prepare:
		return s + " " + c.Vote.Kind.String()
	default:
		return s + " ok"
	}
}

type branchID struct {
	cluster string
	txid    txn.TxID
	number  int
}

func idOf(b participants.Branch) branchID { return branchID{b.Cluster, b.TxID, b.Number} }

type scriptKey struct {
	op   Op
	txid txn.TxID
}

// Fake is an in-memory participant. Create one with [NewFake], inside the
// bubble if the test uses testing/synctest. A Fake is safe for concurrent use,
// and several coordinator nodes can share it by opening it through [Fakes].
type Fake struct {
	belated sync.WaitGroup // belated calls in progress
	done    chan struct{}  // closed by Close, to stop belated calls

	mu         sync.Mutex // guards the fields below
	closed     bool
	cannotList bool // set by Mute
	records    map[branchID]participants.Record
	effects    map[branchID]int // how often each branch was applied; at most once
	payloads   map[branchID][]byte
	fences     map[string]participants.Fence
	scripts    map[scriptKey][]Answer
	calls      []Call
	promised   map[branchID]bool // a yes vote reached the caller
	decisions  map[branchID]Op   // the decision that the caller delivered first
	violations []string
	changed    chan struct{} // closed and replaced whenever calls changes
	onCommit   func(participants.Branch)
	locks      lockTable
}

// NewFake returns a fake that supports Recover and has no script.
func NewFake() *Fake {
	return &Fake{
		done:      make(chan struct{}),
		records:   map[branchID]participants.Record{},
		effects:   map[branchID]int{},
		payloads:  map[branchID][]byte{},
		fences:    map[string]participants.Fence{},
		scripts:   map[scriptKey][]Answer{},
		promised:  map[branchID]bool{},
		decisions: map[branchID]Op{},
		changed:   make(chan struct{}),
	}
}

// Script queues answers for the next calls of op for the transaction id, which
// may be [AnyTx]. A transaction's own script takes precedence over that of
// AnyTx. When no answers remain, the fake follows the contract.
func (f *Fake) Script(op Op, id txn.TxID, answers ...Answer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	k := scriptKey{op, id}
	f.scripts[k] = append(f.scripts[k], answers...)
}

// Unscript removes the remaining answers of a script, including those with Stay
// set.
func (f *Fake) Unscript(op Op, id txn.TxID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.scripts, scriptKey{op, id})
}

// Mute simulates a resource that cannot list its prepared branches. While the
// fake is muted, Recovers returns false and Recover returns nothing.
func (f *Fake) Mute(mute bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cannotList = mute
}

// OnCommit arranges for fn to be called once for each branch when it commits.
// The branch passed to fn has the payload from its Prepare. The function must
// not call the fake.
func (f *Fake) OnCommit(fn func(participants.Branch)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.onCommit = fn
}

// Stage adds a prepared branch without a call to Prepare. It simulates an
// application that runs its own branch.
func (f *Fake) Stage(b participants.Branch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stage(b)
}

// StageNew is like [Fake.Stage], but only for an unknown branch. It returns
// false if the fake already knows the branch, as it does when the abort arrived
// before the application's work.
func (f *Fake) StageNew(b participants.Branch) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.records[idOf(b)].Status != participants.StatusUnknown {
		return false
	}
	f.stage(b)
	return true
}

func (f *Fake) stage(b participants.Branch) {
	f.records[idOf(b)] = b.Prepared()
	f.payloads[idOf(b)] = b.Payload
	f.promised[idOf(b)] = true
}

// Lose discards a branch, as if an operator had rolled it back manually.
func (f *Fake) Lose(b participants.Branch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.records, idOf(b))
	f.releaseRows(idOf(b))
}

// Calls returns all calls so far, in order of arrival.
func (f *Fake) Calls() []Call {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.calls)
}

// Count returns the number of calls of op for the transaction id, or for all
// transactions if id is [AnyTx].
func (f *Fake) Count(op Op, id txn.TxID) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.count(op, id)
}

func (f *Fake) count(op Op, id txn.TxID) int {
	n := 0
	for _, c := range f.calls {
		if c.Op == op && (id == AnyTx || c.Branch.TxID == id) {
			n++
		}
	}
	return n
}

// Await blocks until n calls of op have arrived for the transaction id, or
// until ctx is done. If id is [AnyTx], calls for all transactions count.
func (f *Fake) Await(ctx context.Context, op Op, id txn.TxID, n int) error {
	for {
		f.mu.Lock()
		have, news := f.count(op, id), f.changed
		f.mu.Unlock()
		if have >= n {
			return nil
		}
		select {
		case <-news:
		case <-ctx.Done():
			return fmt.Errorf("%d of %d calls of %s: %w", have, n, op, ctx.Err())
		}
	}
}

// State returns the status that the fake has recorded for b.
func (f *Fake) State(b participants.Branch) participants.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.records[idOf(b)].Status
}

// Held returns the number of prepared branches across all clusters.
func (f *Fake) Held() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for _, r := range f.records {
		if r.Status == participants.StatusPrepared {
			n++
		}
	}
	return n
}

// Effects returns the number of times that the changes of b were applied.
func (f *Fake) Effects(b participants.Branch) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.effects[idOf(b)]
}

// Violations describes each time the caller broke the contract: a commit
// without a yes vote, both a commit and an abort of one branch, a prepare after
// a commit, an invalid branch identity, or a call on a closed participant.
func (f *Fake) Violations() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.violations)
}

// Verify reports each of [Fake.Violations] as a test error.
func (f *Fake) Verify(t testing.TB) {
	t.Helper()
	for _, v := range f.Violations() {
		t.Errorf("the caller violated the participant contract: %s", v)
	}
}
