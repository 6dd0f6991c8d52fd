package banktest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// These tests run the bank on real databases, nodes and services. The audit must pass despite
// killed leaders and failing nodes, databases, services and links, which checks R1, R2, R5, R7, R8,
// R9, R10, R11 and R13 as far as the databases show them. They also check that the audit detects
// violations, and that nothing is left behind however a run ends.

// binary is a release build, without cgo, the race detector or failpoints.
var binary string

func TestMain(m *testing.M) {
	os.Exit(testcluster.Main(&binary, func() int { return databases.Run(m) }))
}

func lab(t *testing.T) string { return testcluster.Binary(t, testcluster.Lab, testcluster.Release) }

// short returns the configuration for a run of a few seconds.
func short(t *testing.T, out *transcript.Buffer) Config {
	t.Helper()
	databases.Require(t, databases.Postgres, databases.MySQLOrMariaDB())
	return Config{
		Binary: binary, Lab: lab(t), Dir: t.TempDir(), For: 3 * time.Second, Workers: 8, Accounts: 20, Seed: 1, Out: out,
		// Other tests share the machine. The step bank of make verify checks the default of 30s.
		stepTimeout: poll.Timeout,
	}
}

// runUntil moves money until the transcript contains every text, and then audits.
func runUntil(t *testing.T, cfg Config, out *transcript.Buffer, texts ...string) Result {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	missing := func(text string) bool { return !strings.Contains(out.String(), text) }
	out.OnWrite = func(string) {
		if !slices.ContainsFunc(texts, missing) {
			cancel()
		}
	}
	cfg.For = 2 * poll.Timeout
	result, err := Run(ctx, cfg)
	if err != nil || !result.Passed || slices.ContainsFunc(texts, missing) {
		t.Fatalf("want a passed audit and %q; got %v, %+v\n%s\n%s", texts, err, result, out, localcluster.Logs(cfg.Dir))
	}
	testcluster.MustBeOver(t, cfg.Dir)
	return result
}

func TestBank(t *testing.T) {
	tier.From(t, tier.Verify)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.minTransfers = 200
	result, err := Run(t.Context(), cfg)
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, localcluster.Logs(cfg.Dir))
	}
	t.Logf("\n%s", out)
	if !result.Passed || result.Findings != 0 || len(result.Checks) != 9 || result.Committed == 0 || result.Aborted == 0 || result.Unknown != 0 {
		t.Errorf("result %+v", result)
	}
	if result.AbortReasons[askedTooMuch] == 0 {
		t.Errorf("no transfer aborted for insufficient funds: %v", result.AbortReasons)
	}
	for _, want := range []string{
		"opened 100 accounts with 1000 each, 100000 in total",
		"ok     nodes      n1, n2, n3 agree with each other",
		"ok     history    all ", "ok     branches ", "ok     heuristics none", "ok     prepared   nothing is left prepared",
		"ok     money      100000, the same as at the start", "ok     meanwhile  in ", "PASSED",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out)
		}
	}
	if strings.Contains(out.String(), "in 0 database reads") {
		t.Error("nothing was audited meanwhile")
	}
	testcluster.MustBeOver(t, cfg.Dir)
}

// TestBankWithFailovers kills the leader under load, over TLS.
func TestBankWithFailovers(t *testing.T) {
	tier.From(t, tier.Verify)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.KillLeaderEvery, cfg.TLS = minBetweenKills, true
	if result := runUntil(t, cfg, out, "killed the leader"); len(result.FailoversMS) == 0 || result.Unknown != 0 {
		t.Errorf("result %+v", result)
	}
}

// seedOfAllKinds returns the lowest seed whose first n faults include every kind.
func seedOfAllKinds(cfg Config, n int) uint64 {
	for cfg.Seed = 1; ; cfg.Seed++ {
		plan, kinds := newPlan(cfg), map[Kind]bool{}
		for range n {
			kinds[plan.next().kind] = true
		}
		if len(kinds) == len(AllKinds()) {
			return cfg.Seed
		}
	}
}

// TestBankWithFaults injects overlapping faults of every kind, and includes MySQL if it is
// installed. The full test repeats this over TLS.
func TestBankWithFaults(t *testing.T) {
	tier.From(t, tier.Verify)
	const faults = 12
	var ends []string
	for n := range faults {
		ends = append(ends, fmt.Sprintf("fault %d is over", n+1))
	}
	secure := []bool{false}
	if tier.Current() >= tier.Verify {
		secure = append(secure, true)
	}
	for _, tls := range secure {
		t.Run(fmt.Sprintf("tls=%t", tls), func(t *testing.T) {
			out := &transcript.Buffer{}
			cfg := short(t, out)
			cfg.Workers, cfg.Faults, cfg.FaultEvery, cfg.MySQL, cfg.TLS = 12, AllKinds(), time.Second, WithMySQL(), tls
			cfg.Seed = seedOfAllKinds(cfg, faults)
			if result := runUntil(t, cfg, out, ends...); len(result.Faults) != len(AllKinds()) || len(result.Checks) != 10 {
				t.Errorf("result %+v", result)
			}
		})
	}
}

// Partitions must cause failovers. Reaching the requested number ends the run, and too few fail it.
func TestBankStopsAfterEnoughFailovers(t *testing.T) {
	tier.From(t, tier.Verify)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.For, cfg.Faults, cfg.FaultEvery, cfg.Failovers = time.Hour, []Kind{Partition}, time.Second, 2
	result, err := Run(t.Context(), cfg)
	if err != nil || result.Failovers < 2 {
		t.Fatalf("%v, %+v\n%s\n%s", err, result, out, localcluster.Logs(cfg.Dir))
	}
	r := &run{cfg: Config{Failovers: 3}}
	r.epochs.see(4)
	r.epochs.see(5)
	r.epochs.see(5)
	if c := r.checkFailovers(); c.Findings != 1 || c.Examples[0] != "only 1 of the 3 requested" {
		t.Errorf("too few are audited as %+v", c)
	}
}

// A participant is cut off from all nodes for longer than the short client timeout. Some clients
// must get no outcome until the end of the run.
func TestCutLinksCauseUnknownOutcomes(t *testing.T) {
	tier.From(t, tier.Verify)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.Faults, cfg.FaultEvery = []Kind{CutLink}, 3*shortTimeout
	for ; ; cfg.Seed++ {
		if f := newPlan(cfg).next(); f.way == everyone && f.at < shortTimeout/2 && f.lasts > 2*shortTimeout {
			break
		}
	}
	if result := runUntil(t, cfg, out, "fault 1 is over"); result.Faults[CutLink] == 0 || result.Unknown == 0 {
		t.Errorf("%+v\n%s", result, out)
	}
}

// After the transfers, the test leaves a prepared transaction in a database that nothing will
// finish.
func TestAuditDetectsALeftoverPreparedTransaction(t *testing.T) {
	tier.From(t, tier.Verify)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.For, cfg.recovery = time.Second, 2*time.Second
	out.OnWrite = func(line string) {
		if strings.Contains(line, "waiting until every decision is delivered") {
			err := execute(t.Context(), cfg.Dir, "ledger-a", "BEGIN", "UPDATE account SET balance = balance WHERE id = 'account-01'", "PREPARE TRANSACTION 'left'")
			if err != nil {
				t.Error(err)
			}
		}
	}
	result, err := Run(t.Context(), cfg)
	if !errors.Is(err, ErrWrong) || result.Passed {
		t.Errorf("error %v, result %+v\n%s", err, result, out)
	}
	for _, want := range []string{
		`WRONG  prepared `, `ledger-a holds prepared transaction "left"`,
		`WRONG  branches `, `ledger-a holds left, which does not belong to the cluster`,
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out)
		}
	}
	testcluster.MustBeOver(t, cfg.Dir)
}

// execute runs statements on one connection to the database of a store.
func execute(ctx context.Context, dir, store string, statements ...string) error {
	dsn, err := os.ReadFile(filepath.Join(dir, store+".dsn"))
	if err != nil {
		return err
	}
	db, err := sql.Open("pgx", strings.TrimSpace(string(dsn)))
	if err != nil {
		return err
	}
	defer db.Close()
	c, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, s := range statements {
		if _, err := c.ExecContext(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// The history has both a commit and an abort for one order. The violation must be detected and
// saved.
func TestForgedResponseIsDetected(t *testing.T) {
	tier.From(t, tier.CI)
	h := linearizability.NewRecorder()
	h.Begin(0, linearizability.Run, "t1")(linearizability.Committed, "", "")
	h.Begin(1, linearizability.Run, "t1")(linearizability.Aborted, "", "forged")
	r := &run{bank: &bank.Bank{Ledger: &bank.Ledger{}, History: h}}
	checks := r.checks(bank.Evidence{Nodes: []bank.NodeView{{Node: "n1"}}})
	i := slices.IndexFunc(checks, func(c bank.Check) bool { return c.Name == "history" && c.Findings == 1 })
	if i < 0 {
		t.Fatal("the audit did not find it")
	}
	dir := t.TempDir()
	if _, err := r.evidence.save(dir, "decree-lab bank --seed 7"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"history.jsonl": `"note":"forged"`, "replay.txt": "--seed 7", "t1.html": "aborted"} {
		text, err := os.ReadFile(filepath.Join(dir, "history", name))
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("no %q in %s (%v)", want, name, err)
		}
	}
}

// TestAuditDetectsMissingMoney steals a coin from a database when the traffic is over.
func TestAuditDetectsMissingMoney(t *testing.T) {
	tier.From(t, tier.CI)
	out := &transcript.Buffer{}
	cfg := short(t, out)
	cfg.For = time.Second
	out.OnWrite = func(line string) {
		if strings.Contains(line, "waiting until every decision is delivered") {
			err := execute(t.Context(), cfg.Dir, "ledger-b", `UPDATE account SET balance = balance - 1 WHERE id = (SELECT id FROM account WHERE balance > 0 LIMIT 1)`)
			if err != nil {
				t.Error(err)
			}
		}
	}
	result, err := Run(t.Context(), cfg)
	if !errors.Is(err, ErrWrong) || result.Passed || result.Findings != 3 {
		t.Errorf("error %v, result %+v\n%s", err, result, out)
	}
	for _, want := range []string{"WRONG  money      the total balance is 99999, but it started at 100000", "FAILED: 3 findings",
		"WRONG  status     status said that all is well", // decree cannot know of a theft behind its back
		"the nodes' data and logs are in " + cfg.Dir} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out)
		}
	}
	story, err := os.ReadFile(filepath.Join(cfg.Dir, "evidence.txt"))
	for _, want := range []string{"order ", "node n2 has ", "ledger-b holds account account-07: ", "cards holds branch "} {
		if err != nil || !strings.Contains(string(story), want) {
			t.Errorf("no %q in the evidence (%v)", want, err)
		}
	}
	testcluster.MustBeOver(t, cfg.Dir)
}

// TestInterruptedRunCleansUp stops the test at several moments, as ctrl-C does. Once money has
// moved, it is audited.
func TestInterruptedRunCleansUp(t *testing.T) {
	tier.From(t, tier.Verify)
	for moment, audited := range map[string]bool{"starting PostgreSQL": false, "everything is running": false, "workers are moving money": true, "fault 1: ": true} {
		t.Run(moment, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			out := &transcript.Buffer{OnWrite: func(line string) {
				if strings.Contains(line, moment) {
					cancel()
				}
			}}
			cfg := short(t, out)
			cfg.For = time.Hour
			if moment == "fault 1: " { // The fault must be undone early.
				cfg.Faults, cfg.FaultEvery = []Kind{HangDatabase}, minFaultEvery
			}
			result, err := Run(ctx, cfg)
			if audited && (err != nil || !result.Passed) || !audited && !errors.Is(err, context.Canceled) {
				t.Errorf("error %v, result %+v\n%s\n%s", err, result, out, localcluster.Logs(cfg.Dir))
			}
			testcluster.MustBeOver(t, cfg.Dir)
		})
	}
}

// TestKilledRunLeavesNothingBehind kills the whole bank with SIGKILL and finds neither processes
// nor files of it.
func TestKilledRunLeavesNothingBehind(t *testing.T) {
	tier.From(t, tier.Verify)
	databases.Require(t, databases.Postgres, databases.MySQLOrMariaDB())
	// Its path is short enough for sockets, and open to the servers' accounts.
	home, err := os.MkdirTemp("/tmp", "decree-bank-test-")
	if err == nil {
		err = os.Chmod(home, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(home)
	cmd := exec.Command(lab(t), "bank", "--for", "1h", "--workers", "2", "--accounts", "5")
	cmd.Env = append(os.Environ(), "TMPDIR="+home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	moving := make(chan struct{})
	var once sync.Once
	out := &transcript.Buffer{OnWrite: func(text string) {
		if strings.Contains(text, "workers are moving money") {
			once.Do(func() { close(moving) })
		}
	}}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // it is killed
	}()
	select {
	case <-moving:
	case <-ended:
		t.Fatalf("it ended:\n%s", out)
	}
	if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-ended
	poll.Until(t, "an empty directory", func() bool {
		left, err := os.ReadDir(home)
		return err == nil && len(left) == 0
	})
	testcluster.MustBeOver(t, home)
}
