package banktest

import (
	"context"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// start runs the servers, the nodes and the services, and opens the accounts.
func (r *run) start(ctx context.Context) (err error) {
	mysql := ""
	if r.cfg.MySQL {
		mysql = ", MySQL (savings)"
	}
	r.out.Say("starting PostgreSQL (ledger-a, ledger-b), %s (cards)%s, a kv store (vault), a wallet service (wallet) and three nodes", databases.MySQLOrMariaDB(), mysql)
	cfg := localcluster.Config{Port: r.cfg.Port}
	if r.cfg.TLS {
		if r.certs, err = r.supervisor.NewCertificates(testcerts.ShortLife); err != nil {
			return err
		}
		cfg.Certs = r.certs
	}
	if len(r.cfg.Faults) > 0 {
		r.links = faults.NewLinks(r.supervisor)
		cfg.Proxy = r.links.Proxy
	}
	if r.cluster, err = r.supervisor.StartCluster(cfg); err != nil {
		return err
	}
	r.bank = &bank.Bank{
		Cluster: r.cluster, Accounts: r.cfg.Accounts, Hot: r.cfg.Hot, Balance: balance, Timeout: r.stepTimeout(), Ledger: &bank.Ledger{}, History: linearizability.NewRecorder(),
	}
	if err := r.openStores(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.stepTimeout())
	defer cancel()
	if _, _, err := r.cluster.AwaitLeader(ctx, 0, nil); err != nil {
		return err
	}
	r.out.Say("everything is running; to inspect the cluster: export %s", strings.Join(append(r.certs.OperatorEnv(), "DECREE_ENDPOINTS="+strings.Join(r.cluster.Endpoints(), ",")), " "))
	if err := r.bank.Open(ctx); err != nil {
		return err
	}
	if len(r.cfg.Faults) > 0 {
		r.bank.Timeout = longTimeout
	}
	r.out.Say("opened %d accounts with %d each, %d in total", len(r.bank.Stores)*r.cfg.Accounts, balance, r.bank.Total())
	if r.cfg.Hot > 0 {
		r.out.Say("%.3g%% of the transfers use one hot account in each database", 100*r.cfg.Hot)
	}
	return nil
}

// openStores starts all account stores concurrently.
func (r *run) openStores(ctx context.Context) error {
	openings := []func() (bank.AccountStore, error){
		func() (bank.AccountStore, error) { return r.openDatabase(ctx, ledgerA, databases.Postgres) },
		func() (bank.AccountStore, error) { return r.openDatabase(ctx, ledgerB, databases.Postgres) },
		func() (bank.AccountStore, error) { return r.openDatabase(ctx, cards, databases.MySQLOrMariaDB()) },
		func() (bank.AccountStore, error) {
			return bank.StartKV(r.cluster, vault, r.supervisor.Path("vault.db"))
		},
		func() (bank.AccountStore, error) {
			return bank.StartWallet(r.cluster, r.cfg.Lab, wallet, r.supervisor.Path("wallet.db"))
		},
	}
	if r.cfg.MySQL {
		openings = append(openings, func() (bank.AccountStore, error) { return r.openDatabase(ctx, savings, databases.MySQL) })
	}
	r.bank.Stores = make([]bank.AccountStore, len(openings))
	errs := make([]error, len(openings))
	var opening sync.WaitGroup
	for i, open := range openings {
		opening.Go(func() { r.bank.Stores[i], errs[i] = open() })
	}
	opening.Wait()
	for _, err := range errs {
		if err != nil {
			return err // The other errors would repeat this one.
		}
	}
	return nil
}

// openDatabase starts a database server and creates an account store in it. With faults enabled,
// nodes connect over a TCP link that can be cut. The audit always uses the socket.
func (r *run) openDatabase(ctx context.Context, name string, engine databases.Engine) (bank.AccountStore, error) {
	var options databases.Options
	var address string
	if r.links != nil {
		free, err := ports.Free(1)
		if err != nil {
			return nil, err
		}
		_, port, _ := net.SplitHostPort(free[0]) // The address is valid.
		options.Port, _ = strconv.Atoi(port)
		if address, err = r.links.Proxy(name, free[0]); err != nil {
			return nil, err
		}
	}
	server, err := databases.Start(ctx, engine, options)
	if err != nil {
		return nil, err
	}
	r.supervisor.OnClose(server.Close)
	r.mu.Lock()
	r.servers[name] = server
	r.mu.Unlock()
	return bank.OpenSQL(ctx, r.cluster, name, server, address)
}
