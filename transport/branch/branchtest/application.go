package branchtest

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch"
)

// An Application is an application's database that has the table "item" and is registered with
// decree.
type Application[Tx any] struct {
	*Database[Tx]
	Driver participants.Participant // decree's driver for the database
}

// NewApplication creates an Application on the shared server.
func NewApplication[Tx any](t testing.TB, k Kit[Tx]) *Application[Tx] {
	t.Helper()
	return NewApplicationAt(t, k, databases.Shared(t, k.Engine))
}

// NewApplicationAt creates an Application on the given server.
func NewApplicationAt[Tx any](t testing.TB, k Kit[Tx], server *databases.Server) *Application[Tx] {
	t.Helper()
	d := newDatabaseAt(t, k, server, "CREATE TABLE item (name VARCHAR(200) PRIMARY KEY)")
	return &Application[Tx]{d, Register(t, k, d.DSN)}
}

// Register probes a database as registration does, and opens its driver as a node does.
func Register[Tx any](t testing.TB, k Kit[Tx], dsn string) participants.Participant {
	t.Helper()
	path := filepath.Join(t.TempDir(), "dsn")
	if err := os.WriteFile(path, []byte(dsn), 0o600); err != nil {
		t.Fatal(err)
	}
	config, err := json.Marshal(map[string]any{"dsn": "file:" + path, "raw_sql": true, "max_connections": 8})
	if err != nil {
		t.Fatal(err)
	}
	r := participants.Registration{Name: "shop", Config: config}
	if r.Identity, err = k.Driver.Probe(t.Context(), r, hclog.NewNullLogger()); err != nil {
		t.Fatal(err)
	}
	p, err := k.Driver.Open(t.Context(), r, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// Abort leftover branches, because the shared server limits prepared transactions.
		ctx, cancel := context.WithTimeout(context.Background(), poll.Timeout)
		defer cancel()
		left, err := p.Recover(ctx, "c1")
		for _, b := range left {
			b.Cluster, b.Epoch = "c1", 1
			err = errors.Join(err, p.Abort(ctx, b))
		}
		if err := errors.Join(err, p.Close()); err != nil {
			t.Errorf("close the driver: %v", err)
		}
	})
	return p
}

// Enlisted returns a branch of a new transaction, and its name in the database.
func Enlisted() (branch.Branch, marker.Branch) {
	b := branch.Branch{Cluster: "c1", TxID: newTxID(), Number: 1}
	name, ok := marker.ParseGID("decree_c1_" + b.TxID + "_1")
	if !ok {
		panic("not a name")
	}
	return b, name
}

// Asked returns the branch as a leader would pass it to the driver's Commit or Abort.
func Asked(name marker.Branch) participants.Branch {
	return participants.Branch{Cluster: name.Cluster, TxID: name.TxID, Number: name.Number, Epoch: 1}
}

// Sell returns an application function that inserts an item.
func (k Kit[Tx]) Sell(item string) func(context.Context, Tx) error {
	return func(ctx context.Context, tx Tx) error { return k.Exec(ctx, tx, "INSERT INTO item VALUES (?)", item) }
}

func (a *Application[Tx]) listed() []participants.Branch {
	a.Helper()
	all, err := a.Driver.Recover(a.Context(), "c1")
	if err != nil {
		a.Fatal(err)
	}
	return all
}

func (a *Application[Tx]) isPrepared(name marker.Branch) bool {
	a.Helper()
	return slices.ContainsFunc(a.listed(), func(b participants.Branch) bool { return b.TxID == name.TxID })
}

// Prepared checks whether the branch is prepared, and fails the test if that differs from want.
func (a *Application[Tx]) Prepared(name marker.Branch, want bool) {
	a.Helper()
	if got := a.isPrepared(name); got != want {
		a.Fatalf("prepared is %t, want %t", got, want)
	}
}

// Clean checks that the branch left nothing behind and that every connection is idle.
func (a *Application[Tx]) Clean(name marker.Branch) {
	a.Helper()
	a.Prepared(name, false)
	poll.Until(a, "all branches to end", func() bool {
		return a.idle() && a.Number("SELECT COUNT(*) FROM decree_branch WHERE gid = ?", name.GID()) == 0
	})
}

func (a *Application[Tx]) idle() bool {
	a.Helper()
	idle, err := a.Pool.Idle(a.Context())
	if err != nil {
		a.Fatal(err)
	}
	return idle
}

// Run runs work as a branch and fails the test unless it votes yes.
func (a *Application[Tx]) Run(b branch.Branch, work func(context.Context, Tx) error) {
	a.Helper()
	if vote, err := a.Pool.Run(a.Context(), "", b, work); err != nil || vote != branch.Yes() {
		a.Fatalf("%s, %v; want yes", vote, err)
	}
}

// Refuses checks that work votes no with a reason that contains why, and leaves nothing behind. The
// table "item" must already have exactly one row.
func (a *Application[Tx]) Refuses(t *testing.T, work func(context.Context, Tx) error, why string) {
	t.Helper()
	b, name := Enlisted()
	vote, err := a.Pool.Run(t.Context(), "", b, work)
	if err != nil || vote.Wire() != branch.No("").Wire() || !strings.Contains(vote.Reason(), why) {
		t.Fatalf("%s, %v; want a no with %q", vote, err, why)
	}
	a.Clean(name)
	if n := a.Number("SELECT COUNT(*) FROM item"); n != 1 {
		t.Errorf("%d items, want the one that was there", n)
	}
}

// Application tests branches that an application runs itself. A yes vote means that the database
// has prepared the branch, and a failed branch leaves nothing behind and a clean connection (R7,
// R8). decree's driver finds and finishes what the application prepares, and the application cannot
// prepare a branch that the driver has aborted (R9).
func (k Kit[Tx]) Application(t *testing.T) {
	for name, test := range map[string]func(*testing.T){
		"a panic leaves nothing": k.panicLeavesNothing, "branches that must not begin": k.branchesThatMustNotBegin,
		"an unregistered database": k.unregisteredDatabase, "cut at prepare": k.cutAtPrepare, "cancellation at any time": k.cancelAtAnyTime,
		"rollback after prepare does nothing": k.rollbackAfterPrepare, "a read-only branch cannot write": k.readOnlyBranch, "the driver ends what was prepared": k.driverEndsWhatWasPrepared,
		"an abort at any time": k.abortAtAnyTime, "concurrent branches": k.concurrentBranches, "minimal privileges": k.minimalPrivileges,
	} {
		t.Run(name, test)
	}
}

func (k Kit[Tx]) panicLeavesNothing(t *testing.T) {
	a := NewApplication(t, k)
	b, name := Enlisted()
	func() {
		defer func() {
			if r := recover(); r != "out of paper" {
				t.Errorf("recovered %v", r)
			}
		}()
		_, _ = a.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx Tx) error {
			_ = k.Sell("a")(ctx, tx)
			panic("out of paper")
		})
	}()
	a.Clean(name)
}

// A branch cannot begin twice, or after decree has aborted it (R8).
func (k Kit[Tx]) branchesThatMustNotBegin(t *testing.T) {
	a := NewApplication(t, k)
	refused := func(when string, b branch.Branch, want error) {
		t.Helper()
		_, err := a.Pool.Run(t.Context(), "", b, func(context.Context, Tx) error { t.Error("the function ran"); return nil })
		if !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", when, err, want)
		}
	}
	aborted, name := Enlisted()
	if err := a.Driver.Abort(t.Context(), Asked(name)); err != nil {
		t.Fatal(err)
	}
	refused("after its abort", aborted, k.Aborted)

	twice, name := Enlisted()
	a.Run(twice, k.Sell("a"))
	refused("while it is prepared", twice, k.Taken)
	a.Prepared(name, true) // The second run did not roll back the first.
	if err := a.Driver.Commit(t.Context(), Asked(name)); err != nil {
		t.Fatal(err)
	}
	refused("once it is committed", twice, k.Taken)

	open, _ := Enlisted()
	first, err := a.Pool.Begin(t.Context(), open)
	if err != nil {
		t.Fatal(err)
	}
	refused("while it is at work", open, k.Taken)
	if err := first.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}

	expired, _ := Enlisted()
	a.Exec("UPDATE decree_fence SET horizon = 9000000000000000000")
	refused("from before the horizon", expired, k.Aborted)

	for _, b := range []branch.Branch{
		{}, {Cluster: "c_1", TxID: expired.TxID, Number: 1}, {Cluster: "c1", TxID: "'; DROP TABLE item; --", Number: 1},
		{Cluster: "c1", TxID: uuid.NewString(), Number: 1}, {Cluster: "c1", TxID: expired.TxID},
	} {
		if _, err := a.Pool.Run(t.Context(), "", b, nil); err == nil || !strings.Contains(err.Error(), "check that the branch was enlisted") {
			t.Errorf("%v: %v", b, err)
		}
	}
}

// An unregistered database gives ErrUnmarked instead of only a missing-table error.
func (k Kit[Tx]) unregisteredDatabase(t *testing.T) {
	d := NewDatabase(t, k, "CREATE TABLE item (name VARCHAR(200) PRIMARY KEY)")
	for _, schema := range []string{"", "elsewhere"} {
		b, _ := Enlisted()
		if _, err := d.Pool.Run(t.Context(), schema, b, k.Sell("a")); !errors.Is(err, k.Unmarked) {
			t.Errorf("%v, want %v", err, k.Unmarked)
		}
	}
	if n := d.Number("SELECT COUNT(*) FROM item"); n != 0 {
		t.Errorf("%d items are there", n)
	}
}

// Losing the connection during PREPARE gives ErrAmbiguous. The driver's abort then cleans up in
// either case.
func (k Kit[Tx]) cutAtPrepare(t *testing.T) {
	a := NewApplication(t, k)
	for _, arrives := range []bool{false, true} {
		cut := &Cutter{Words: k.Prepare, Arrives: arrives}
		cut.Armed.Store(true)
		b, name := Enlisted()
		vote, err := k.Open(t, a.DSN, cut.Dial).Run(t.Context(), "", b, k.Sell("a"))
		if !errors.Is(err, k.Ambiguous) || vote != (branch.Vote{}) || cut.Cuts.Load() != 1 {
			t.Fatalf("%s, %v after %d cuts; want %v", vote, err, cut.Cuts.Load(), k.Ambiguous)
		}
		a.Prepared(name, arrives)
		if err := a.Driver.Abort(t.Context(), Asked(name)); err != nil {
			t.Fatal(err)
		}
		a.Prepared(name, false)
		if _, err := a.Pool.Begin(t.Context(), b); !errors.Is(err, k.Aborted) {
			t.Errorf("begun after its abort: %v", err)
		}
	}
}

// A cancellation at any point leaves no transaction open. The branch can be prepared only if Run
// returned a yes vote or ErrAmbiguous.
func (k Kit[Tx]) cancelAtAnyTime(t *testing.T) {
	a := NewApplication(t, k)
	told := map[marker.Branch]bool{}
	for i := range 40 {
		ctx, leave := context.WithCancel(t.Context())
		b, name := Enlisted()
		vote, err := a.Pool.Run(ctx, "", b, func(ctx context.Context, tx Tx) error {
			if i%4 == 0 {
				leave()
			}
			err := k.Sell(name.GID())(ctx, tx)
			go leave() // This races with the prepare.
			return err
		})
		leave()
		told[name] = vote == branch.Yes() || errors.Is(err, k.Ambiguous)
		if vote == branch.Yes() {
			a.Prepared(name, true)
		}
	}
	poll.Until(t, "every connection to be given back and idle", a.idle)
	for name, told := range told {
		if !told && a.isPrepared(name) {
			t.Errorf("%s is prepared and nobody knows", name.GID())
		}
	}
}

// Rollback does nothing after Prepare, so it is safe to defer.
func (k Kit[Tx]) rollbackAfterPrepare(t *testing.T) {
	a := NewApplication(t, k)
	b, name := Enlisted()
	work, err := a.Pool.Begin(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	if err := k.Sell("a")(t.Context(), work.Tx()); err != nil {
		t.Fatal(err)
	}
	if vote, err := work.Prepare(t.Context()); err != nil || vote != branch.Yes() {
		t.Fatalf("%s, %v; want yes", vote, err)
	}
	if err := work.Rollback(t.Context()); err != nil {
		t.Errorf("rollback after prepare: %v", err)
	}
	if _, err := work.Prepare(t.Context()); err == nil {
		t.Error("a second prepare succeeded")
	}
	a.Prepared(name, true)
	if err := k.Sell("b")(t.Context(), work.Tx()); err == nil {
		t.Error("a statement ran after prepare")
	}

	b, name = Enlisted()
	if work, err = a.Pool.Begin(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	if err := work.Rollback(t.Context()); err != nil {
		t.Error(err)
	}
	a.Clean(name)
}

// A read-only branch leaves nothing behind and cannot write.
func (k Kit[Tx]) readOnlyBranch(t *testing.T) {
	a := NewApplication(t, k)
	vote, err := a.Pool.Read(t.Context(), func(ctx context.Context, tx Tx) error { return k.Exec(ctx, tx, "SELECT * FROM item") })
	if err != nil || vote != branch.ReadOnly() {
		t.Errorf("%s, %v; want read-only", vote, err)
	}
	vote, err = a.Pool.Read(t.Context(), k.Sell("a"))
	if err != nil || !says(vote.Reason(), "read only") {
		t.Errorf("a write: %s, %v; want a no", vote, err)
	}
	_, name := Enlisted()
	a.Clean(name)
}

// A prepared branch outlives its connection, and the decision is applied exactly once (R7, R9).
func (k Kit[Tx]) driverEndsWhatWasPrepared(t *testing.T) {
	a := NewApplication(t, k)
	for i := range 10 { // MariaDB detaches a branch in two steps, and loses a commit that arrives between them.
		b, name := Enlisted()
		pool := k.Open(t, a.DSN, nil)
		if vote, err := pool.Run(t.Context(), "", b, k.Sell(name.GID())); err != nil || vote != branch.Yes() {
			t.Fatalf("%s, %v; want yes", vote, err)
		}
		pool.Close()
		if n := a.Number("SELECT COUNT(*) FROM item WHERE name = ?", name.GID()); n != 0 {
			t.Error("what is only prepared is visible")
		}
		if n := len(a.listed()); n != 1 {
			t.Fatalf("the driver lists %d branches, want this one", n)
		}
		if vote, err := a.Driver.(participants.Confirmer).ConfirmPrepared(t.Context(), Asked(name)); err != nil || vote != participants.Yes() {
			t.Fatalf("confirm: %v, %v; want yes", vote, err)
		}
		end, want := a.Driver.Commit, 1
		if i%2 == 1 {
			end, want = a.Driver.Abort, 0
		}
		for range 2 { // The second call is a retry.
			if err := end(t.Context(), Asked(name)); err != nil {
				t.Fatal(err)
			}
		}
		if n := a.Number("SELECT COUNT(*) FROM item WHERE name = ?", name.GID()); n != want {
			t.Fatalf("%d items, want %d", n, want)
		}
		if n := len(a.listed()); n != 0 {
			t.Fatalf("the driver lists %d branches after the end", n)
		}
	}
}

// An abort also stops a branch that has begun but is not yet prepared (R8).
func (k Kit[Tx]) abortAtAnyTime(t *testing.T) {
	a := NewApplication(t, k)
	b, name := Enlisted()
	work, err := a.Pool.Begin(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	if err := k.Sell("a")(t.Context(), work.Tx()); err != nil {
		t.Fatal(err)
	}
	if err := a.Driver.Abort(t.Context(), Asked(name)); err != nil {
		t.Fatal(err)
	}
	if vote, err := work.Prepare(t.Context()); vote == branch.Yes() || vote == branch.ReadOnly() {
		t.Errorf("prepared after its abort: %s, %v", vote, err)
	}
	a.Prepared(name, false)
	if n := a.Number("SELECT COUNT(*) FROM item"); n != 0 {
		t.Errorf("%d items", n)
	}
	var damage *participants.Heuristic
	if err := a.Driver.Commit(t.Context(), Asked(name)); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicAbort {
		t.Errorf("commit after abort: %v, want HeuristicAbort", err)
	}
}

// Many branches run concurrently, and some are aborted while running. The data must match each
// decision.
func (k Kit[Tx]) concurrentBranches(t *testing.T) {
	a := NewApplication(t, k)
	const many = 36
	var all sync.WaitGroup
	for i := range many {
		all.Go(func() {
			b, name := Enlisted()
			var aborts sync.WaitGroup
			vote, err := a.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx Tx) error {
				if i%3 == 0 {
					aborts.Go(func() {
						if err := a.Driver.Abort(t.Context(), Asked(name)); err != nil {
							t.Error(err)
						}
					})
				}
				return k.Sell(name.GID())(ctx, tx)
			})
			aborts.Wait()
			if i%3 == 0 {
				return // The abort succeeded, so the vote is irrelevant.
			}
			if err != nil || vote != branch.Yes() {
				t.Errorf("%s, %v; want yes", vote, err)
				return
			}
			if err := a.Driver.Commit(t.Context(), Asked(name)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if n := a.Number("SELECT COUNT(*) FROM item"); n != many-many/3 {
		t.Errorf("%d items, want %d", n, many-many/3)
	}
	if n := len(a.listed()); n != 0 {
		t.Errorf("%d branches are left prepared", n)
	}
}

// The privileges that the package documentation lists are sufficient.
func (k Kit[Tx]) minimalPrivileges(t *testing.T) {
	a := NewApplication(t, k)
	account, open := k.Account(t, a.DSN, a.Pool, "INSERT, SELECT ON decree_branch", "SELECT ON decree_fence", "INSERT ON item")
	poor := &Application[Tx]{&Database[Tx]{TB: t, Kit: k, DSN: a.DSN, Pool: open()}, a.Driver}
	b, name := Enlisted()
	poor.Run(b, k.Sell("a"))
	if _, err := poor.Pool.Begin(t.Context(), b); !errors.Is(err, k.Taken) {
		t.Errorf("begun again: %v", err)
	}
	if err := a.Driver.Commit(t.Context(), Asked(name)); err != nil {
		t.Fatal(err)
	}
	a.Exec("REVOKE INSERT ON decree_branch FROM " + account)
	b, _ = Enlisted()
	if _, err := open().Begin(t.Context(), b); !errors.Is(err, k.Unmarked) {
		t.Errorf("without rights: %v", err)
	}
}
