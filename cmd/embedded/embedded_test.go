//test:race

package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/cmd/embedded"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/client"
)

func TestMain(m *testing.M) { os.Exit(databases.Run(m)) }

// service votes yes and records how its branches end. A hook that returns an error fails the call.
type service struct {
	onPrepare, onCommit func(context.Context) error
	ended               sync.Map // from txid to client.Outcome
}

func call(ctx context.Context, hook func(context.Context) error) error {
	if hook == nil {
		return nil
	}
	return hook(ctx)
}

func (s *service) Prepare(ctx context.Context, _ branch.Branch) (branch.Vote, error) {
	return branch.Yes(), call(ctx, s.onPrepare)
}

func (s *service) Commit(ctx context.Context, b branch.Branch) error {
	err := call(ctx, s.onCommit)
	if err == nil {
		s.ended.Store(b.TxID, client.Committed)
	}
	return err
}

func (s *service) Abort(_ context.Context, b branch.Branch) error {
	s.ended.Store(b.TxID, client.Aborted)
	return nil
}

func (s *service) await(t *testing.T, txid string, want client.Outcome) {
	t.Helper()
	poll.Until(t, "the branch to end", func() bool { _, ok := s.ended.Load(txid); return ok })
	if got, _ := s.ended.Load(txid); got != want {
		t.Fatalf("the branch is %v, want %v", got, want)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got %v, want an error with %q", err, part)
		}
	}
}

func start(t *testing.T, cfg embedded.Config) *embedded.Cluster {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel() // The cluster must outlive it.
	c, err := embedded.Start(ctx, cfg)
	check(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// commit returns the txid as soon as the transaction is decided.
func commit(t *testing.T, c *embedded.Cluster, key string, branches ...client.Branch) string {
	t.Helper()
	r, err := c.Submit(t.Context(), client.Transaction{Key: key, Branches: branches, Timeout: poll.Timeout, Wait: client.WaitDecision})
	check(t, err)
	check(t, r.Err())
	return r.TxID
}

var tea = client.JSON("stock", "tea")

func TestTransactionCommitsThroughACrashInEachPhase(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	var running atomic.Pointer[embedded.Cluster]
	crashes := make(chan error, 2)
	crashOnce := func() func(context.Context) error {
		var once sync.Once
		return func(ctx context.Context) error {
			once.Do(func() {
				crashes <- running.Load().CrashLeader()
				<-ctx.Done() // The call fails, so only the next leader can complete this phase.
			})
			return ctx.Err()
		}
	}
	stock, payments := &service{onPrepare: crashOnce(), onCommit: crashOnce()}, &service{}
	var elections, handovers atomic.Int32
	c := start(t, embedded.Config{
		Services: embedded.Services{"stock": stock, "payments": payments},
		Logger: hclog.New(&hclog.LoggerOptions{Exclude: func(_ hclog.Level, message string, _ ...any) bool {
			switch message {
			case "election won":
				elections.Add(1)
			case "stopping node":
				handovers.Add(1)
			}
			return true
		}}),
	})
	running.Store(c)

	txid := commit(t, c, "order-1", tea, client.JSON("payments", 1999))
	check(t, errors.Join(<-crashes, <-crashes))
	stock.await(t, txid, client.Committed)
	payments.await(t, txid, client.Committed)
	if elections.Load() < 3 || handovers.Load() > 0 {
		t.Errorf("%d elections and %d graceful stops, want at least 3 and none", elections.Load(), handovers.Load())
	}
	for _, endpoint := range c.Endpoints() {
		poll.NoError(t, "each node to answer", func() error { _, err := c.NodeStatus(t.Context(), endpoint); return err })
	}
	check(t, c.Close())
	wantError(t, c.CrashLeader(), "closed")
}

// leaveOwed returns a directory in which "stock" has not committed its branch of the transaction "order-1".
func leaveOwed(t *testing.T) (dir, txid string) {
	t.Helper()
	dir = t.TempDir()
	failing := &service{onCommit: func(context.Context) error { return errors.New("the warehouse is closed") }}
	c := start(t, embedded.Config{Dir: dir, Services: embedded.Services{"stock": failing}})
	txid = commit(t, c, "order-1", tea)
	if err := c.Close(); !errors.Is(err, embedded.ErrUnfinished) {
		t.Fatalf("Close returned %v, want ErrUnfinished", err)
	}
	wantError(t, c.Close(), "stock")
	return dir, txid
}

func TestRestartFinishesWhatWasOwed(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	dir, txid := leaveOwed(t)

	without := start(t, embedded.Config{Dir: dir})
	found, err := without.CheckParticipant(t.Context(), "stock")
	check(t, err)
	wantError(t, errors.New(found.GetError()), "add it to Config.Services")
	wantError(t, without.Close(), embedded.ErrUnfinished.Error())

	stock := &service{}
	c := start(t, embedded.Config{Dir: dir, Services: embedded.Services{"stock": stock}})
	stock.await(t, txid, client.Committed)
	check(t, c.CrashLeader()) // The nodes have new ports now.
	if again := commit(t, c, "order-1", tea); again != txid {
		t.Errorf("the key ran again, as %s", again)
	}
	check(t, c.Close())
}

func TestServiceMovesToItsOwnServer(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	dir, txid := leaveOwed(t)
	db, err := bbolt.Open(filepath.Join(dir, "service-stock.db"), 0o600, nil)
	check(t, err)
	stock := &service{}
	server, err := branch.NewForeign(db, stock, branch.Config{})
	check(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	served := make(chan error)
	go func() { served <- server.Serve(t.Context(), listener) }()
	t.Cleanup(func() { check(t, errors.Join(<-served, db.Close())) })

	c := start(t, embedded.Config{Dir: dir, Participants: fmt.Sprintf("stock: {driver: grpc, target: %q}", listener.Addr())})
	stock.await(t, txid, client.Committed)
	check(t, c.Close())
}

func TestKeyThatCloseAbortedCommitsAfterARestart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	dir, preparing := t.TempDir(), make(chan struct{})
	signal := sync.OnceFunc(func() { close(preparing) })
	hung := &service{onPrepare: func(ctx context.Context) error {
		signal()
		<-ctx.Done()
		return ctx.Err()
	}}
	c := start(t, embedded.Config{Dir: dir, Services: embedded.Services{"stock": hung}})
	submitted := make(chan error)
	go func() {
		r, err := c.Submit(t.Context(), client.Transaction{Key: "order-1", Branches: []client.Branch{tea}, Timeout: poll.Timeout})
		if err == nil {
			err = r.Err()
		}
		submitted <- err
	}()
	<-preparing
	check(t, c.Close())
	if <-submitted == nil {
		t.Error("the transaction committed without a vote")
	}
	aborted := false
	for _, outcome := range hung.ended.Range {
		aborted = outcome == client.Aborted
	}
	if !aborted {
		t.Error("Close did not deliver the abort")
	}

	stock := &service{}
	c = start(t, embedded.Config{Dir: dir, Services: embedded.Services{"stock": stock}})
	stock.await(t, commit(t, c, "order-1", tea), client.Committed)
}

func TestDatabaseCommitsTogetherWithAService(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.Shared(t, databases.Postgres)
	database := databases.FreshDatabase(t, server)
	check(t, server.Exec(t.Context(), database, "CREATE TABLE orders (id int PRIMARY KEY)"))
	dsn := filepath.Join(t.TempDir(), "dsn")
	check(t, os.WriteFile(dsn, []byte(server.DSN(database)), 0o600))
	stock := &service{}
	cfg := embedded.Config{
		Dir: t.TempDir(), Services: embedded.Services{"stock": stock, "empty": soldOut{}},
		Participants: fmt.Sprintf("orders: {driver: postgres, dsn: 'file:%s', raw_sql: true}", dsn),
	}
	c := start(t, cfg)
	const insert = "INSERT INTO orders VALUES (1)"
	order := client.JSON("orders", map[string]any{"sql": insert})
	r, err := c.Submit(t.Context(), client.Transaction{Key: "order-0", Branches: []client.Branch{order, client.JSON("empty", "tea")}})
	check(t, err)
	wantError(t, r.Err(), "sold out")
	stock.await(t, commit(t, c, "order-1", order, tea), client.Committed) // The row would conflict if the abort had left it.
	check(t, c.Close())
	wantError(t, server.Exec(t.Context(), database, insert), "duplicate key")

	// The program must be able to restart while its database is down.
	check(t, os.WriteFile(dsn, []byte("postgres://app@"+ports.ForTest(t)+"/orders"), 0o600))
	stock.await(t, commit(t, start(t, cfg), "order-2", tea), client.Committed)
}

func TestFailedNodeDoesNotEndTheProgram(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	stock := &service{}
	c := start(t, embedded.Config{Services: embedded.Services{"stock": stock}, Logger: hclog.NewNullLogger()})
	// A server that is removed exits, as it does when its disk fails.
	poll.NoError(t, "n1 to stop", func() error {
		if removal := c.RemoveNode(t.Context(), "n1"); ports.Check(c.Endpoints()[0]) != nil {
			return fmt.Errorf("it still listens, and its removal returned %v", removal)
		}
		return nil
	})
	stock.await(t, commit(t, c, "order-1", tea), client.Committed)
	wantError(t, c.CrashLeader(), "already failed")
	wantError(t, c.Close(), "n1", "removed")
}

func TestUnusableDirectoryIsAnError(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	cfg := embedded.Config{Dir: t.TempDir(), Services: embedded.Services{"stock": &service{}}}
	c := start(t, cfg)
	for _, second := range []embedded.Config{cfg, {Dir: cfg.Dir}} {
		_, err := embedded.Start(t.Context(), second)
		wantError(t, err, cfg.Dir, "in use")
	}
	commit(t, c, "order-1", tea)
	check(t, c.Close())

	check(t, errors.Join(os.RemoveAll(filepath.Join(cfg.Dir, "n2")), os.RemoveAll(filepath.Join(cfg.Dir, "n3"))))
	_, err := embedded.Start(t.Context(), cfg)
	wantError(t, err, "has lost its data", "decree cluster recover --data-dir "+filepath.Join(cfg.Dir, "n1"))
	if errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Start waited for its time limit: %v", err)
	}
}

func TestInvalidConfigListsEveryProblem(t *testing.T) {
	check(t, embedded.Config{}.Validate())
	cfg := embedded.Config{
		Dir:      filepath.Join(t.TempDir(), "data"),
		Services: embedded.Services{"../up": &service{}, "none": nil, "twice": &service{}}, Participants: "twice: {driver: sim}",
	}
	_, err := embedded.Start(t.Context(), cfg)
	wantError(t, err, `"../up"`, `"none" is nil`, `"twice" is in both`)
	if _, err := os.Stat(cfg.Dir); err == nil {
		t.Error("Start created the directory")
	}
	wantError(t, embedded.Config{Participants: "participants.yaml"}.Validate(), "the text in Config.Participants: expected a map", "the file's contents")
	wantError(t, embedded.Config{Participants: "orders: {driver: postgress}"}.Validate(), "orders", "postgress")
}

func TestNothingIsLeftBehind(t *testing.T) {
	tier.From(t, tier.CI)
	services := embedded.Services{"stock": &service{}}
	for name, run := range map[string]func(*testing.T){
		"after Close": func(t *testing.T) {
			c := start(t, embedded.Config{Services: services})
			check(t, c.CrashLeader())
			commit(t, c, "order-1", tea)
			check(t, c.Close())
		},
		"after a rejected registration": func(t *testing.T) {
			_, err := embedded.Start(t.Context(), embedded.Config{Temporary: true, Services: services, Participants: "orders: {driver: postgres, dsn: 'env:NO_SUCH_DSN', raw_sql: true}"})
			wantError(t, err, "register orders", "NO_SUCH_DSN")
		},
		"after a canceled start": func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if _, err := embedded.Start(ctx, embedded.Config{Services: services}); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want context.Canceled", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			temporary := t.TempDir()
			t.Setenv("TMPDIR", temporary)
			defer debug.SetGCPercent(debug.SetGCPercent(-1)) // Finalizers would close leaked sockets.
			count := func(dir string) int {
				entries, err := os.ReadDir(dir)
				check(t, err)
				return len(entries)
			}
			goroutines, descriptors := runtime.NumGoroutine(), count("/dev/fd")
			run(t)
			if n := count(temporary); n > 0 {
				t.Errorf("%d temporary files remain", n)
			}
			// A goroutine signals that it is done just before it exits.
			stacks := make([]byte, 1<<20)
			poll.NoError(t, "the goroutines to exit", func() error {
				if runtime.NumGoroutine() > goroutines {
					return errors.New(string(stacks[:runtime.Stack(stacks, true)]))
				}
				return nil
			})
			if n := count("/dev/fd") - descriptors; n > 0 {
				t.Errorf("%d sockets or files are still open", n)
			}
		})
	}
}
