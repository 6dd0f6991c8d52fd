package kubernetes

import (
	"context"
	"database/sql"
	"fmt"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// load runs bank transfers through the Go SDK.
type load struct {
	*terminal
	bank      *bank.Bank
	committed atomic.Int64
}

// startDatabase starts a server with an account table, and writes the pods' DSN to the file dsn/NAME.
func (term *terminal) startDatabase(name string, engine databases.Engine, driver string) *sql.DB {
	address := ports.ForTest(term.t)
	server := databases.ForTest(term.t, engine, databases.Options{Port: int(netip.MustParseAddrPort(address).Port())})
	check(server.Create(term.t.Context(), sqlaccounts.Database))
	db := must(sql.Open(driver, server.DSN(sqlaccounts.Database)))
	term.t.Cleanup(func() { db.Close() })
	must(db.Exec(sqlaccounts.Table))
	check(os.MkdirAll(term.path("dsn"), 0o755))
	check(os.WriteFile(term.path("dsn/"+name), []byte(server.DSNAt(expose(address), sqlaccounts.Database)), 0o600))
	return db
}

// startStores starts PostgreSQL and MariaDB. The result returns them for pods that have the DSN files in dir.
func (term *terminal) startStores() func(dir string) []bank.AccountStore {
	ledger, cards := term.startDatabase("ledger", databases.Postgres, "pgx"), term.startDatabase("cards", databases.MySQLOrMariaDB(), "mysql")
	return func(dir string) []bank.AccountStore {
		return []bank.AccountStore{
			bank.AttachSQL("ledger", databases.Postgres, dir+"/ledger", ledger),
			bank.AttachSQL("cards", databases.MySQLOrMariaDB(), dir+"/cards", cards),
		}
	}
}

func (term *terminal) openBank(stores []bank.AccountStore, endpoints []string) *load {
	l := &load{terminal: term, bank: &bank.Bank{
		Cluster: term.attach(endpoints), Stores: stores, Accounts: 100, Balance: 1000,
		Timeout: time.Minute, Ledger: &bank.Ledger{},
	}}
	ctx, cancel := context.WithTimeout(term.t.Context(), poll.Timeout)
	defer cancel()
	if err := l.bank.Open(ctx); err != nil {
		term.t.Fatal(err)
	}
	return l
}

func (term *terminal) attach(endpoints []string) *localcluster.Cluster {
	supervisor := testcluster.Supervise(term.t, workPath("new", "decree"))
	return must(supervisor.Attach(endpoints, term.credentials("operator-ada"), term.credentials("client-web")))
}

// during runs transfers from before an event until after it, and then audits every node and database.
func (l *load) during(name string, event func()) {
	l.t.Helper()
	first, began := len(l.bank.Ledger.Entries()), time.Now()
	count := func(e bank.Entry) {
		if e.Committed() {
			l.committed.Add(1)
		}
	}
	check(l.bank.RunDuring(l.t.Context(), bank.Traffic{Seed: 1, Workers: 4, Pace: 25 * time.Millisecond}, count, func(context.Context) error {
		l.awaitCommits()
		event()
		l.awaitCommits()
		return nil
	}))
	var slowest time.Duration
	outcomes := map[string]int{}
	for _, e := range l.bank.Ledger.Entries()[first:] {
		slowest = max(slowest, e.Answered.Sub(e.Submitted))
		outcome := e.Result.Outcome.String()
		if !e.Committed() {
			outcome += fmt.Sprintf(" (%s)", e.Result.Reason.Code)
		}
		outcomes[outcome]++
	}
	l.t.Logf("%s: %v in %s; the slowest call took %s", name, outcomes, time.Since(began).Round(time.Second), slowest.Round(time.Millisecond))
	l.audit()
}

func (l *load) awaitCommits() {
	l.t.Helper()
	goal := l.committed.Load() + 50
	poll.Until(l.t, "transfers to commit", func() bool { return l.committed.Load() >= goal })
}

// audit fails if a call has failed, or if any response, node or database contradicts another.
func (l *load) audit() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), poll.Timeout)
	defer cancel()
	// The transfers keep their first client, while the audit reads the nodes that exist now.
	auditor := *l.bank
	auditor.Cluster = l.attach(l.endpoints(len(l.pods())))
	defer auditor.Cluster.Close()
	if open := auditor.AwaitSettled(ctx, nil); open != "" {
		l.t.Fatal(open)
	}
	evidence, err := auditor.Collect(ctx)
	if err != nil {
		l.t.Fatal(err)
	}
	found := evidence.Audit(nil).All()
	if len(found.Texts) > 0 {
		l.t.Fatalf("the audit failed: %q", found.Texts)
	}
	if members := must(auditor.Cluster.Admin.Status(ctx)).GetNodes(); len(members) != len(evidence.Nodes) {
		l.t.Fatalf("there are %d pods, but the members are %v", len(evidence.Nodes), members)
	}
}
