// Package banktest transfers money between real resources and audits the result. It runs three
// coordinator nodes and keeps accounts in two PostgreSQL servers, a MariaDB server, a MySQL server
// if one is installed, a kv store and a wallet service.
//
// A test starts all processes, opens the accounts, runs transfers while injecting faults, waits for
// them to finish, audits, and cleans up. This package derives the fault schedule from the seed. It
// uses package bank for the workload and audit, testcluster for the processes, databases for the
// servers, and faults to inject the faults.
package banktest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// Bounds of a test.
const (
	// maxWorkers keeps within the connection limit of the temporary servers.
	maxWorkers = 256
	// maxAccounts bounds the work of opening the accounts.
	maxAccounts = 10_000
	// MaxFor bounds the ledger, which is in memory.
	MaxFor = 2 * time.Hour
	// minBetweenKills lets a killed node return before the next kill, to preserve the majority.
	minBetweenKills = 5 * time.Second
	// minFaultEvery keeps the queues of faults from being full all the time.
	minFaultEvery = 500 * time.Millisecond
	// maxPace bounds the interval between transfers. With a longer one, most faults would find no
	// transfer in flight.
	maxPace = time.Second
)

const (
	// balance is the initial balance of each account. A transfer moves up to a tenth of it, so some
	// accounts run out.
	balance = 1000
	// timeout bounds each step of the test, an order's wait for its outcome when there are no
	// faults, and how long a branch may stay prepared. A failover takes about a second.
	timeout = 30 * time.Second
)

// Config configures a test.
type Config struct {
	Binary   string        // the decree binary, which runs the nodes and the key-value store
	Lab      string        // the decree-lab binary, which runs the wallet
	Dir      string        // keeps the nodes' data and logs; temporary when empty
	For      time.Duration // how long transfers run
	Workers  int
	Accounts int  // in each store
	MySQL    bool // adds a MySQL store; see WithMySQL
	Seed     uint64
	// Hot is the share of transfers, from 0 to 1, that use the hot account of each database.
	Hot float64
	// KillLeaderEvery is the interval at which the leader gets SIGKILL. Zero disables that.
	KillLeaderEvery time.Duration
	Faults          []Kind        // the kinds of fault to inject
	FaultEvery      time.Duration // one in each such interval
	// Failovers, if not 0, ends the test after this many failovers, and fails it if there are
	// fewer.
	Failovers int
	Pace      time.Duration // the minimum interval between orders
	// TLS enables mutual TLS between nodes, services and clients, with certificates that keep
	// expiring and being renewed. It does not affect database connections.
	TLS  bool
	Port int       // of the cluster: see localcluster.Config
	Out  io.Writer // receives human-readable output

	// recovery is how long the cluster may take to recover from a fault, and to settle in
	// the end; 0 is stepTimeout.
	recovery time.Duration
	// stepTimeout replaces timeout unless it is 0. Tests share the machine and need a longer one.
	stepTimeout time.Duration
	// minTransfers keeps each phase going after For until it has made this many transfers.
	minTransfers int
}

// WithMySQL reports whether the test can use MySQL in addition to MariaDB. That requires that MySQL
// is installed and is not already substituting for MariaDB.
func WithMySQL() bool {
	return databases.MySQLOrMariaDB() == databases.MariaDB && databases.Installed(databases.MySQL)
}

// Validate reports everything that is wrong.
func (c Config) Validate() error {
	var errs []error
	if c.For <= 0 || c.For > MaxFor {
		errs = append(errs, fmt.Errorf("for %s: must be greater than 0 and at most %s", c.For, MaxFor))
	}
	if c.Workers < 1 || c.Workers > maxWorkers {
		errs = append(errs, fmt.Errorf("workers %d: must be between 1 and %d", c.Workers, maxWorkers))
	}
	if c.Accounts < 1 || c.Accounts > maxAccounts {
		errs = append(errs, fmt.Errorf("accounts %d: must be between 1 and %d", c.Accounts, maxAccounts))
	}
	if !(c.Hot >= 0 && c.Hot <= 1) {
		errs = append(errs, fmt.Errorf("hot %g: must be between 0%% and 100%%", c.Hot))
	}
	if c.MySQL && !databases.Installed(databases.MySQL) {
		errs = append(errs, errors.New("mysql: MySQL's mysqld and mysql must be in PATH, before MariaDB's"))
	}
	if c.KillLeaderEvery != 0 && c.KillLeaderEvery < minBetweenKills {
		errs = append(errs, fmt.Errorf("kill the leader every %s: must be 0 or at least %s", c.KillLeaderEvery, minBetweenKills))
	}
	if c.KillLeaderEvery != 0 && len(c.Faults) > 0 {
		errs = append(errs, fmt.Errorf("kill the leader every %s: cannot be combined with faults", c.KillLeaderEvery))
	}
	if len(c.Faults) > 0 && c.FaultEvery < minFaultEvery {
		errs = append(errs, fmt.Errorf("a fault every %s: must be at least %s", c.FaultEvery, minFaultEvery))
	}
	if c.Failovers < 0 || c.Failovers > 0 && c.KillLeaderEvery == 0 && len(c.Faults) == 0 {
		errs = append(errs, fmt.Errorf("failovers %d: requires faults that cause a failover", c.Failovers))
	}
	if c.Pace < 0 || c.Pace > maxPace {
		errs = append(errs, fmt.Errorf("pace %s: must be between 0 and %s", c.Pace, maxPace))
	}
	return errors.Join(errs...)
}

// command returns the command line that repeats this test with the same orders and fault schedule.
func (c Config) command() string {
	s := fmt.Sprintf("decree-lab bank --seed %d --for %s --workers %d --accounts %d --mysql=%t", c.Seed, c.For, c.Workers, c.Accounts, c.MySQL)
	if c.Hot > 0 {
		s += fmt.Sprintf(" --hot %g", c.Hot)
	}
	if c.Pace > 0 {
		s += fmt.Sprintf(" --pace %s", c.Pace)
	}
	if c.KillLeaderEvery > 0 {
		s += fmt.Sprintf(" --kill-leader-every %s", c.KillLeaderEvery)
	}
	if len(c.Faults) > 0 {
		s += fmt.Sprintf(" --faults %s --fault-every %s", faultsText(c.Faults), c.FaultEvery)
	}
	if c.Failovers > 0 {
		s += fmt.Sprintf(" --failovers %d", c.Failovers)
	}
	if c.TLS {
		s += " --tls"
	}
	return s
}

// ErrWrong means that the audit found a violation.
var ErrWrong = errors.New("the audit failed")

// run is one test.
type run struct {
	cfg        Config
	out        *testcluster.Console
	supervisor *localcluster.Supervisor
	cluster    *localcluster.Cluster
	links      *faults.Links           // nil without faults
	certs      *testcerts.Certificates // nil without TLS
	bank       *bank.Bank

	mu      sync.Mutex                   // needed while the servers start
	servers map[string]*databases.Server // by store name; guarded by mu until all have started

	stopTraffic func() // ends it early; set by traffic
	phases      []phase
	answers     answers
	failovers   []time.Duration // from each kill to the next answer
	epochs      epochs
	plan        *plan // of faults
	faults      faultLog
	live        liveAudit
	status      bank.StatusCheck
	evidence    evidence // what the audit read
}

// Run runs a test. Cancelling ctx ends the transfers early, but the audit still runs. If the audit
// fails, the error wraps ErrWrong and the Result has the findings. Any other error comes without a
// Result. Run stops all processes, and keeps files only if Config.Dir is set or the test failed.
func Run(ctx context.Context, cfg Config) (result Result, err error) {
	if err := cfg.Validate(); err != nil {
		return Result{}, err
	}
	r := &run{cfg: cfg, out: testcluster.NewConsole(cfg.Out, 6), plan: newPlan(cfg), servers: map[string]*databases.Server{}}
	if r.supervisor, err = localcluster.New(cfg.Binary, cfg.Dir); err != nil {
		return Result{}, err
	}
	defer func() { err = r.close(ctx, err) }()
	if err := r.start(ctx); err != nil {
		return Result{}, err
	}
	r.status = bank.StatusCheck{Ledger: r.bank.Ledger, AllIsWell: bank.AskStatus(cfg.Binary, r.cluster, r.certs.OperatorEnv())}
	// From here on, the audit runs even if ctx ends.
	if err := r.traffic(ctx); err != nil {
		return Result{}, err
	}
	ctx = context.WithoutCancel(ctx)
	if len(cfg.Faults) > 0 {
		r.resolve(ctx)
	}
	checks, err := r.audit(ctx)
	if err != nil {
		return Result{}, err
	}
	result = r.result(checks)
	result.print(r.out)
	if !result.Passed {
		path, err := r.evidence.save(r.supervisor.Dir(), cfg.command())
		if err != nil {
			return result, fmt.Errorf("%w: %d findings; cannot save the evidence: %w", ErrWrong, result.Findings, err)
		}
		r.out.Say("the audit's data is saved in %s", path)
		return result, fmt.Errorf("%w: %d findings", ErrWrong, result.Findings)
	}
	return result, nil
}

// close stops all processes. It keeps their files for debugging if the test failed.
func (r *run) close(ctx context.Context, err error) error {
	if err != nil && (ctx.Err() == nil || errors.Is(err, ErrWrong)) {
		r.supervisor.Keep()
		r.out.Say("the nodes' data and logs are in %s; to repeat the run: %s", r.supervisor.Dir(), r.cfg.command())
		r.keepLogs()
	}
	return errors.Join(err, r.supervisor.Close())
}

// keepLogs copies the database logs next to the node logs, because the databases' directories are
// deleted.
func (r *run) keepLogs() {
	for name, server := range r.servers {
		text, err := os.ReadFile(filepath.Join(server.Dir(), "log"))
		if err == nil {
			err = os.WriteFile(r.supervisor.Path(name+".log"), text, 0o644)
		}
		if err != nil {
			r.out.Say("cannot save the log of %s: %v", name, err)
		}
	}
}

// recoveryTimeout is how long the cluster may take to recover, and to settle.
func (r *run) recoveryTimeout() time.Duration { return cmp.Or(r.cfg.recovery, r.stepTimeout()) }

func (r *run) stepTimeout() time.Duration { return cmp.Or(r.cfg.stepTimeout, timeout) }
