package branchtest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/branch"
)

// A Script is a TCC service whose methods a test can override. By default, each method inserts its
// name and the payload into the table "note".
type Script[Tx any] struct {
	Kit       Kit[Tx]
	OnTry     func(context.Context, Tx, branch.Branch) (branch.Vote, error)
	OnConfirm func(context.Context, Tx, branch.Branch) error
}

// Try implements branch.TCC.
func (s *Script[Tx]) Try(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
	if s.OnTry != nil {
		return s.OnTry(ctx, tx, b)
	}
	return branch.Yes(), s.Note(ctx, tx, "try", b)
}

// Confirm implements branch.TCC.
func (s *Script[Tx]) Confirm(ctx context.Context, tx Tx, b branch.Branch) error {
	if s.OnConfirm != nil {
		return s.OnConfirm(ctx, tx, b)
	}
	return s.Note(ctx, tx, "confirm", b)
}

// Cancel implements branch.TCC.
func (s *Script[Tx]) Cancel(ctx context.Context, tx Tx, b branch.Branch) error {
	return s.Note(ctx, tx, "cancel", b)
}

// Note writes what a function did into the table note.
func (s *Script[Tx]) Note(ctx context.Context, tx Tx, what string, b branch.Branch) error {
	return s.Kit.Exec(ctx, tx, "INSERT INTO note VALUES (?)", what+" "+string(b.Payload))
}

// A Service is a TCC service's database and server. Tests call the server directly, without gRPC.
type Service[Tx any] struct {
	*Database[Tx]
	Server *branch.Server
}

// NewService creates a service whose database has the table "note".
func NewService[Tx any](t testing.TB, k Kit[Tx], s branch.TCC[Tx], c branch.Config) *Service[Tx] {
	t.Helper()
	d := NewDatabase(t, k, "CREATE TABLE note (text VARCHAR(200))")
	server, err := d.Pool.NewTCC(t.Context(), s, c)
	if err != nil {
		t.Fatal(err)
	}
	return &Service[Tx]{d, server}
}

// Notes checks that the table has exactly these notes, in any order.
func (s *Service[Tx]) Notes(want ...string) {
	s.Helper()
	for _, note := range want {
		if n := s.Number("SELECT COUNT(*) FROM note WHERE text = ?", note); n != 1 {
			s.Fatalf("%d notes %q, want 1", n, note)
		}
	}
	if n := s.Number("SELECT COUNT(*) FROM note"); n != len(want) {
		s.Fatalf("%d notes, want %q", n, want)
	}
}

// NewBranch returns a branch of a new transaction.
func NewBranch() *participantv1.Branch {
	return &participantv1.Branch{Cluster: "c1", Txid: newTxID(), Number: 1, Epoch: 1}
}

func (s *Service[Tx]) prepare(b *participantv1.Branch, payload string) (string, error) {
	digest := sha256.Sum256([]byte(payload))
	r, err := s.Server.Prepare(s.Context(), &participantv1.PrepareRequest{Branch: b, Payload: []byte(payload), Digest: digest[:]})
	vote := strings.TrimSuffix(strings.TrimPrefix(r.GetVote().String(), "VOTE_")+": "+r.GetReason(), ": ")
	if r.GetRetry() {
		vote += ", for now"
	}
	return strings.TrimSpace(vote + " " + string(r.GetResult())), err
}

// Votes prepares a branch and checks the vote.
func (s *Service[Tx]) Votes(b *participantv1.Branch, payload, want string) {
	s.Helper()
	if got, err := s.prepare(b, payload); err != nil || got != want {
		s.Fatalf("%q, %v; want %q", got, err, want)
	}
}

// These are short names for receipts.
const (
	Done         = participantv1.Receipt_RECEIPT_DONE
	damageAbort  = participantv1.Receipt_RECEIPT_HEURISTIC_ABORT
	damageCommit = participantv1.Receipt_RECEIPT_HEURISTIC_COMMIT
)

// Commits commits a branch and checks the receipt.
func (s *Service[Tx]) Commits(b *participantv1.Branch, want participantv1.Receipt) {
	s.Helper()
	if r, err := s.Server.Commit(s.Context(), &participantv1.CommitRequest{Branch: b}); err != nil || r.GetReceipt() != want {
		s.Fatalf("commit: %s, %v; want %s", r, err, want)
	}
}

// Aborts aborts a branch and checks the receipt.
func (s *Service[Tx]) Aborts(b *participantv1.Branch, want participantv1.Receipt) {
	s.Helper()
	if r, err := s.Server.Abort(s.Context(), &participantv1.AbortRequest{Branch: b}); err != nil || r.GetReceipt() != want {
		s.Fatalf("abort: %s, %v; want %s", r, err, want)
	}
}

func fails(t *testing.T, what string, err error, code codes.Code, says string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(fmt.Sprint(err), says) {
		t.Fatalf("%s: %v, want %s with %q", what, err, code, says)
	}
}

// Barrier tests what the conformance suite cannot observe: each method of a TCC service takes
// effect exactly once, however its transaction fails, and the barrier tables stay bounded (R8, R9,
// R11, R14).
func (k Kit[Tx]) Barrier(t *testing.T) {
	for name, test := range map[string]func(*testing.T){
		"each method takes effect once": k.methodsTakeEffectOnce, "failed work is rolled back": k.failedWorkIsRolledBack,
		"a retry returns the stored vote": k.retryReturnsStoredVote,
		"a function ends its transaction": k.functionEndsItsTransaction, "a deadlock is retried": k.deadlockIsRetried,
		"a lost commit response is resolved": k.lostCommitResponse, "open branches are bounded": k.openBranchesAreBounded,
		"clusters are bounded": k.clustersAreBounded, "expired records are deleted": k.expiredRecordsAreDeleted, "tables": k.barrierTables,
	} {
		t.Run(name, test)
	}
}

// The barrier filters out a repeated call, a cancel without a try, a try after its cancel, and the
// second of a confirm and a cancel (R8).
func (k Kit[Tx]) methodsTakeEffectOnce(t *testing.T) {
	s := NewService(t, k, &Script[Tx]{Kit: k}, branch.Config{})
	a, b, c := NewBranch(), NewBranch(), NewBranch()
	for range 2 {
		s.Votes(a, "a", "COMMIT")
	}
	for range 2 {
		s.Commits(a, Done)
	}
	s.Votes(a, "a", "COMMIT")
	s.Aborts(a, damageCommit)
	s.Notes("confirm a", "try a")

	s.Votes(b, "b", "COMMIT")
	for range 2 {
		s.Aborts(b, Done)
	}
	s.Votes(b, "b", "ABORT: the branch was already aborted, for now")
	s.Commits(b, damageAbort)
	s.Notes("cancel b", "confirm a", "try a", "try b")

	s.Aborts(c, Done) // a cancel without a try
	s.Votes(c, "c", "ABORT: the branch was already aborted, for now")
	s.Notes("cancel b", "confirm a", "try a", "try b")
}

// A method's writes are rolled back if it votes no or read-only, fails, or reports a heuristic
// outcome.
func (k Kit[Tx]) failedWorkIsRolledBack(t *testing.T) {
	service := &Script[Tx]{Kit: k}
	s := NewService(t, k, service, branch.Config{})
	answer := func(v branch.Vote, err error) func(context.Context, Tx, branch.Branch) (branch.Vote, error) {
		return func(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
			if err := service.Note(ctx, tx, "try", b); err != nil {
				return branch.Vote{}, err
			}
			return v, err
		}
	}
	for _, c := range []struct {
		vote branch.Vote
		want string
	}{{branch.No("sold out"), "ABORT: sold out"}, {branch.ReadOnly(), "READ_ONLY"}} {
		service.OnTry = answer(c.vote, nil)
		b := NewBranch()
		s.Votes(b, "x", c.want)
		service.OnTry = answer(branch.Yes(), nil)
		s.Votes(b, "x", c.want) // A retry returns the stored vote.
	}
	b := NewBranch()
	service.OnTry = answer(branch.Yes(), errors.New("out of order"))
	_, err := s.prepare(b, "x")
	fails(t, "a try that failed", err, codes.Unknown, "out of order")
	s.Notes()
	service.OnTry = nil
	s.Votes(b, "x", "COMMIT")

	tries := 0
	service.OnConfirm = func(ctx context.Context, tx Tx, b branch.Branch) error {
		if tries++; tries == 1 {
			return errors.Join(service.Note(ctx, tx, "confirm", b), errors.New("out of order"))
		}
		return service.Note(ctx, tx, "confirm", b)
	}
	_, err = s.Server.Commit(t.Context(), &participantv1.CommitRequest{Branch: b})
	fails(t, "a confirm that failed", err, codes.Unknown, "out of order")
	s.Commits(b, Done)
	s.Notes("confirm x", "try x")

	c := NewBranch()
	s.Votes(c, "y", "COMMIT")
	service.OnConfirm = func(ctx context.Context, tx Tx, b branch.Branch) error {
		return errors.Join(service.Note(ctx, tx, "confirm", b), branch.HeuristicAbort("the warehouse burnt down"))
	}
	s.Commits(c, damageAbort)
	service.OnConfirm = nil
	s.Commits(c, damageAbort) // A heuristic outcome is final.
	s.Notes("confirm x", "try x", "try y")
}

// A vote's result and retry flag are stored. Another process returns the same vote, Confirm
// receives the result, and the row is deleted with the branch.
func (k Kit[Tx]) retryReturnsStoredVote(t *testing.T) {
	service := &Script[Tx]{Kit: k}
	s := NewService(t, k, service, branch.Config{})
	next := *s
	var err error
	if next.Server, err = s.Pool.NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{}); err != nil {
		t.Fatal(err)
	}
	long := strings.Repeat("x", 4096)
	for _, c := range []struct {
		vote branch.Vote
		want string
	}{
		{branch.Yes().With("{\"raw\": \"\xff\x00\"}"), "COMMIT {\"raw\": \"\xff\x00\"}"},
		{branch.Yes().With(long), "COMMIT " + long},
		{branch.ReadOnly().With("70"), "READ_ONLY 70"},
		{branch.Conflict("a seat is held"), "ABORT: a seat is held, for now"},
		{branch.Conflict(""), "ABORT, for now"},
	} {
		service.OnTry = func(context.Context, Tx, branch.Branch) (branch.Vote, error) { return c.vote, nil }
		b := NewBranch()
		s.Votes(b, "x", c.want)
		next.Votes(b, "x", c.want)
	}
	service.OnTry = func(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
		return branch.Yes().With(long + "x"), service.Note(ctx, tx, "try", b)
	}
	b := NewBranch()
	s.Votes(b, "x", "ABORT: the service's Try: result too large: 4097 bytes exceeds the limit of 4096")
	s.Notes()
	s.Aborts(b, Done)

	service.OnTry = func(context.Context, Tx, branch.Branch) (branch.Vote, error) { return branch.Yes().With("17"), nil }
	service.OnConfirm = func(ctx context.Context, tx Tx, b branch.Branch) error {
		return service.Note(ctx, tx, "confirm "+b.Result, b)
	}
	b = NewBranch()
	s.Votes(b, "x", "COMMIT 17")
	s.Commits(b, Done)
	s.Notes("confirm 17 x")

	for range 64 { // Expired records are deleted once per 64 calls.
		late := NewBranch()
		late.Horizon = 9_000_000_000_000_000_000
		s.Aborts(late, Done)
	}
	if n := s.Number("SELECT COUNT(*) FROM decree_tcc WHERE state <> 'prepared'"); n != 0 {
		t.Errorf("%d records are left of branches that have ended", n)
	}
}

// If Try ends its own transaction, the call fails and the branch is not prepared.
func (k Kit[Tx]) functionEndsItsTransaction(t *testing.T) {
	for name, end := range k.Ends {
		t.Run(name, func(t *testing.T) {
			s := NewService(t, k, &Script[Tx]{Kit: k, OnTry: func(ctx context.Context, tx Tx, _ branch.Branch) (branch.Vote, error) {
				return branch.Yes(), end.Do(ctx, tx)
			}}, branch.Config{})
			b := NewBranch()
			if got, err := s.prepare(b, "x"); err == nil || !strings.Contains(err.Error(), end.Says) {
				t.Errorf("%q, %v; want an error with %q", got, err, end.Says)
			}
			s.Aborts(b, Done)
			s.Votes(b, "x", "ABORT: the branch was already aborted, for now")
		})
	}
}

// The victim of a deadlock is retried, so both calls succeed.
func (k Kit[Tx]) deadlockIsRetried(t *testing.T) {
	met := make(chan struct{})
	var runs atomic.Int32
	s := NewService(t, k, &Script[Tx]{Kit: k, OnTry: func(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
		for i, name := range strings.Split(string(b.Payload), " ") {
			if err := k.Exec(ctx, tx, "UPDATE pile SET n = n + 1 WHERE name = ?", name); err != nil {
				return branch.Vote{}, fmt.Errorf("raise %s: %w", name, err)
			}
			if i == 0 && runs.Add(1) <= 2 {
				if strings.HasPrefix(string(b.Payload), "x") {
					met <- struct{}{}
				} else {
					<-met
				}
			}
		}
		return branch.Yes(), nil
	}}, branch.Config{})
	s.Exec("CREATE TABLE pile (name VARCHAR(9) PRIMARY KEY, n INT NOT NULL DEFAULT 0)")
	s.Exec("INSERT INTO pile (name) VALUES ('x'), ('y')")
	var both sync.WaitGroup
	for _, payload := range []string{"x y", "y x"} {
		both.Go(func() {
			if got, err := s.prepare(NewBranch(), payload); err != nil || got != "COMMIT" {
				t.Errorf("%q, %v", got, err)
			}
		})
	}
	both.Wait()
	if sum := s.Number("SELECT SUM(n) FROM pile"); sum != 4 {
		t.Errorf("the sum is %d, want 4", sum)
	}
	if n := runs.Load(); n < 3 {
		t.Errorf("%d runs: there was no deadlock", n)
	}
}

// If the response to COMMIT is lost, the same call reads the row again, and repeats the method only
// if the commit did not happen.
func (k Kit[Tx]) lostCommitResponse(t *testing.T) {
	for _, arrives := range []bool{false, true} {
		var runs atomic.Int32
		service := &Script[Tx]{Kit: k}
		service.OnTry = func(ctx context.Context, tx Tx, b branch.Branch) (branch.Vote, error) {
			runs.Add(1)
			return branch.Yes(), service.Note(ctx, tx, "try", b)
		}
		s := NewService(t, k, service, branch.Config{})
		cut := &Cutter{Words: k.Commit, Arrives: arrives}
		var err error
		if s.Server, err = k.Open(t, s.DSN, cut.Dial).NewTCC(t.Context(), service, branch.Config{}); err != nil {
			t.Fatal(err)
		}
		messenger := NewBranch()
		s.Aborts(messenger, Done) // Store the fence first, so that the next COMMIT is the branch's.
		cut.Armed.Store(true)
		s.Votes(NewBranch(), "a", "COMMIT")
		s.Notes("try a")
		if want := map[bool]int32{false: 2, true: 1}[arrives]; cut.Cuts.Load() != 1 || runs.Load() != want {
			t.Errorf("arrives %t: %d cuts, %d runs, want 1 and %d", arrives, cut.Cuts.Load(), runs.Load(), want)
		}
	}
}

// MaxOpen limits the open branches across processes, and finishing one frees its slot (R14).
func (k Kit[Tx]) openBranchesAreBounded(t *testing.T) {
	s := NewService(t, k, &Script[Tx]{Kit: k}, branch.Config{MaxOpen: 2})
	a, b, c := NewBranch(), NewBranch(), NewBranch()
	s.Votes(a, "x", "COMMIT")
	s.Votes(b, "x", "COMMIT")
	s.Votes(b, "x", "COMMIT")
	_, err := s.prepare(c, "x")
	fails(t, "a third branch", err, codes.ResourceExhausted, "2")
	s.Aborts(NewBranch(), Done) // Aborts are accepted even at the limit.
	other := *s
	if other.Server, err = s.Pool.NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{MaxOpen: 2}); err != nil {
		t.Fatal(err)
	}
	_, err = other.prepare(c, "x")
	fails(t, "a third branch at another process", err, codes.ResourceExhausted, "2")
	s.Commits(a, Done)
	s.Votes(c, "x", "COMMIT")
}

// A cluster's state is never deleted, so the number of clusters is limited (R14).
func (k Kit[Tx]) clustersAreBounded(t *testing.T) {
	s := NewService(t, k, &Script[Tx]{Kit: k}, branch.Config{})
	for i := range 17 {
		b := NewBranch()
		b.Cluster = fmt.Sprint("cluster", i)
		got, err := s.prepare(b, "x")
		if i < 16 && (err != nil || got != "COMMIT") {
			t.Fatalf("cluster %d: %q, %v", i, got, err)
		}
		if i == 16 {
			fails(t, "one cluster too many", err, codes.ResourceExhausted, "clusters")
		}
	}
}

// Finished records older than the horizon are deleted in bounded batches, and all others are kept
// (R11).
func (k Kit[Tx]) expiredRecordsAreDeleted(t *testing.T) {
	s := NewService(t, k, &Script[Tx]{Kit: k}, branch.Config{})
	const many = 300
	var old []string
	for i := range many {
		old = append(old, fmt.Sprintf("('c1', '01890a5d-ac96-774b-bcce-%012d', 1, 'committed')", i))
	}
	s.Exec("INSERT INTO decree_tcc (cluster, txid, branch, state) VALUES " + strings.Join(old, ", "))
	s.Exec("INSERT INTO decree_tcc (cluster, txid, branch, state) VALUES ('c1', '01890a5d-ac96-774b-bcce-b302099a8057', 2, 'prepared')")
	s.Exec("INSERT INTO decree_tcc (cluster, txid, branch, state) VALUES ('c2', '01890a5d-ac96-774b-bcce-b302099a8057', 1, 'committed')")
	kept := NewBranch()
	s.Aborts(kept, Done) // after the horizon
	left := []int{}
	for range 200 {
		b := NewBranch()
		b.Horizon = 1_700_000_000_000_000_000
		s.Aborts(b, Done)
		if n := s.Number("SELECT COUNT(*) FROM decree_tcc WHERE txid < '01890a5e-0000-0000-0000-000000000000' AND cluster = 'c1' AND state = 'committed'"); len(left) == 0 || left[len(left)-1] != n {
			left = append(left, n)
		}
	}
	if len(left) != 3 || left[0] != many || left[1] != many-256 || left[2] != 0 {
		t.Errorf("of the old records, %v were left in turn; want 256 forgotten at once, and then the rest", left)
	}
	if n := s.Number("SELECT COUNT(*) FROM decree_tcc WHERE state = 'prepared'"); n != 1 {
		t.Errorf("%d records wait, want 1: what is open is not forgotten (R10)", n)
	}
	if n := s.Number("SELECT COUNT(*) FROM decree_tcc WHERE cluster = 'c2'"); n != 1 {
		t.Errorf("%d records of another cluster, want 1", n)
	}
	if n := s.Number("SELECT COUNT(*) FROM decree_tcc WHERE state = 'aborted'"); n != 201 {
		t.Errorf("%d records after the horizon, want 201", n)
	}
}

// Concurrent processes can create the tables. Once they exist, no DDL privilege is needed. Tables
// from a later release are rejected.
func (k Kit[Tx]) barrierTables(t *testing.T) {
	s := NewService(t, k, &Script[Tx]{Kit: k}, branch.Config{})
	s.Exec("DROP TABLE decree_tcc, decree_tcc_fence, decree_tcc_schema")
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			if _, err := s.Pool.NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{}); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	const use = "SELECT, INSERT, UPDATE, DELETE ON "
	_, open := k.Account(t, s.DSN, s.Pool, use+"decree_tcc", use+"decree_tcc_fence", use+"decree_tcc_schema", use+"note")
	poor := *s
	var err error
	if poor.Server, err = open().NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{}); err != nil {
		t.Fatal(err)
	}
	poor.Votes(NewBranch(), "a", "COMMIT")

	s.Exec("UPDATE decree_tcc_schema SET version = 2")
	if _, err := s.Pool.NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{}); err == nil || !strings.Contains(err.Error(), "version 2, but this release supports 1") {
		t.Errorf("tables of a later release: %v", err)
	}
	if _, err := s.Pool.NewTCC(t.Context(), &Script[Tx]{Kit: k}, branch.Config{MaxOpen: -1}); err == nil {
		t.Error("a config that makes no sense was taken")
	}
}
