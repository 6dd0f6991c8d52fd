// Package banktest moves money between real resources for a while and audits them:
// accounts in two PostgreSQL servers, a MariaDB server, a MySQL server where there is one,
// a kv store and a wallet service, three coordinator nodes, and workers who submit
// transfers.
//
// It owns the order of the test: start everything, open the accounts, move money
// while a person watches and faults happen, wait until all is settled, audit, and leave
// nothing behind. The traffic and the audit are package bank's, the processes package
// testcluster's, the servers package databases', and how a fault is carried out package
// faults'; which comes when is a plan here, made from the seed.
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
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// Bounds of a test.
const (
	// maxWorkers keeps the connections to each server within what the throwaway
	// servers take.
	maxWorkers = 256
	// maxAccounts bounds the opening, which reaches every account.
	maxAccounts = 10_000
	// MaxFor bounds the ledger, which is in memory.
	MaxFor = 2 * time.Hour
	// minBetweenKills lets a killed node come back before the next one goes: with
	// two of three away nobody leads.
	minBetweenKills = 5 * time.Second
	// minFaultEvery keeps the queues of faults from being full all the time.
	minFaultEvery = 500 * time.Millisecond
	// maxPace bounds how slow the traffic may be: past it, next to none is under way
	// when a fault happens.
	maxPace = time.Second
)

const (
	// balance is what every account has at first: transfers are up to a tenth of
	// it, so that some accounts run dry.
	balance = 1000
	// timeout bounds every single step, how long an order waits for its outcome where no
	// faults happen, and after how long nothing may be left prepared. A failover takes
	// about a second.
	timeout = 30 * time.Second
)

// Config of a test.
type Config struct {
	Binary   string        // path of the decree binary that plays all the parts
	Dir      string        // keeps the nodes' data and logs; temporary when empty
	For      time.Duration // that money is moved
	Workers  int
	Accounts int  // of each office
	MySQL    bool // is an office too: see WithMySQL
	Seed     uint64
	// Hot is the share of transfers, from 0 to 1, that use the hot account of each database.
	Hot float64
	// KillLeaderEvery kills the leader (kill -9) again and again; 0 never does.
	KillLeaderEvery time.Duration
	Faults          []Kind        // that happen; none where it is empty
	FaultEvery      time.Duration // one in each such interval
	// Failovers ends the test early once so many were seen, and makes it a failure
	// to see fewer; 0 is no matter.
	Failovers int
	Pace      time.Duration // between two orders at least; 0 is none
	// TLS has nodes, services and clients speak mutual TLS, with certificates that expire
	// and are replaced all the while. Database servers are reached as ever.
	TLS  bool
	Port int       // of the cluster: see testcluster.Config
	Out  io.Writer // for people

	// recovery is how long the cluster may take to recover from a fault, and to settle in
	// the end; 0 is stepTimeout.
	recovery time.Duration
	// stepTimeout replaces timeout unless it is 0. Tests share the machine and need a longer one.
	stepTimeout time.Duration
	// minTransfers keeps each phase going after For until it has made this many transfers.
	minTransfers int
}

// WithMySQL reports whether MySQL can be an office beside MariaDB here: its programs are
// there, and it does not stand in for MariaDB anyway.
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

// command is the command line of a test like this one: it has the same orders, and
// the same faults at the same times.
func (c Config) command() string {
	s := fmt.Sprintf("decree bank --seed %d --for %s --workers %d --accounts %d --mysql=%t", c.Seed, c.For, c.Workers, c.Accounts, c.MySQL)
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

// ErrWrong says that the audit found something.
var ErrWrong = errors.New("the audit failed")

// run is one test.
type run struct {
	cfg        Config
	out        *testcluster.Console
	supervisor *testcluster.Supervisor
	cluster    *testcluster.Cluster
	links      *faults.Links           // nil where no faults happen
	certs      *testcerts.Certificates // nil is plain text
	bank       *bank.Bank

	mu      sync.Mutex                   // while servers start
	servers map[string]*databases.Server // by office; guarded by mu until all have started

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

// Run runs a test. The end of ctx ends the traffic early; everything is audited all the
// same. An error that wraps ErrWrong is the audit's, and the Result tells what it found;
// with any other error there is none. Nothing is left running, and of files only
// Config.Dir, or the directory of a test that went wrong.
func Run(ctx context.Context, cfg Config) (result Result, err error) {
	if err := cfg.Validate(); err != nil {
		return Result{}, err
	}
	r := &run{cfg: cfg, out: testcluster.NewConsole(cfg.Out, 6), plan: newPlan(cfg), servers: map[string]*databases.Server{}}
	if r.supervisor, err = testcluster.New(cfg.Binary, cfg.Dir); err != nil {
		return Result{}, err
	}
	defer func() { err = r.close(ctx, err) }()
	if err := r.start(ctx); err != nil {
		return Result{}, err
	}
	r.status = bank.StatusCheck{Ledger: r.bank.Ledger, AllIsWell: bank.AskStatus(cfg.Binary, r.cluster, r.certs.OperatorEnv())}
	// From here on the end of ctx is no reason to leave without an audit.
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

// close ends everything, and keeps the files only for those who have to find out what
// went wrong.
func (r *run) close(ctx context.Context, err error) error {
	if err != nil && (ctx.Err() == nil || errors.Is(err, ErrWrong)) {
		r.supervisor.Keep()
		r.out.Say("the nodes' data and logs are in %s; to repeat the run: %s", r.supervisor.Dir(), r.cfg.command())
		r.keepLogs()
	}
	return errors.Join(err, r.supervisor.Close())
}

// keepLogs leaves the databases' logs beside those of the nodes: their own directories
// go.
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
