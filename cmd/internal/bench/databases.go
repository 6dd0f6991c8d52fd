package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/transport/client"
)

// openingBalance is large enough that no run empties an account.
const openingBalance = 1_000_000_000

// secondEngine returns the engine that a kind of participants pairs with PostgreSQL. It
// reports false if the participants are not databases.
func secondEngine(participants string) (databases.Engine, bool) {
	engine, ok := map[string]databases.Engine{
		Postgres: databases.Postgres, PostgresMariaDB: databases.MariaDB, PostgresMySQL: databases.MySQL,
	}[participants]
	return engine, ok
}

// ledgers are two database servers with accounts, and the count of the transfers between them.
type ledgers struct {
	cluster   *localcluster.Cluster
	servers   [2]*databases.Server  // of payer and payee
	stores    [2]*sqlaccounts.Store // on those servers
	transfers *transfers

	committed atomic.Int64 // transfers that a client saw commit, including those of warm-ups
	unknown   atomic.Int64 // transfers for which a client got no outcome
}

// startDatabases starts two servers, creates their accounts and registers them with default
// settings. The supervisor closes the servers.
func (c *cluster) startDatabases(ctx context.Context, cfg Config) error {
	second, _ := secondEngine(cfg.Participants)
	l := &ledgers{cluster: c.groups[0], transfers: newTransfers(cfg.Rows, cfg.Zipf)}
	var errs [2]error
	var starting sync.WaitGroup
	starting.Go(func() { errs[0] = l.open(ctx, 0, payer, databases.Postgres) })
	starting.Go(func() { errs[1] = l.open(ctx, 1, payee, second) })
	starting.Wait()
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	c.ledgers = l
	for i, s := range c.clients {
		c.clients[i] = countingSubmitter{s, l}
	}
	return c.groups[0].Register(ctx, l.stores[0].Registration(), l.stores[1].Registration())
}

// open starts the i-th server and fills its table of accounts.
func (l *ledgers) open(ctx context.Context, i int, name string, engine databases.Engine) (err error) {
	if l.servers[i], err = databases.Start(ctx, engine, databases.Options{}); err != nil {
		return fmt.Errorf("start %s: %w", engine, err)
	}
	l.cluster.OnClose(l.servers[i].Close)
	if l.stores[i], err = sqlaccounts.Open(ctx, l.cluster, name, l.servers[i], ""); err != nil {
		return fmt.Errorf("create the accounts of %s: %w", name, err)
	}
	if err := l.servers[i].Exec(ctx, sqlaccounts.Database, fillAccounts(engine, l.transfers.rows)); err != nil {
		return fmt.Errorf("fill the accounts of %s: %w", name, err)
	}
	return nil
}

// fillAccounts returns the SQL that inserts the accounts and updates the planner's statistics.
func fillAccounts(engine databases.Engine, rows int) string {
	const rowsPerInsert = 10_000 // keeps a statement far below max_allowed_packet
	var sql strings.Builder
	for row := range rows {
		before := ","
		if row%rowsPerInsert == 0 {
			before = "INSERT INTO account VALUES "
		}
		fmt.Fprintf(&sql, "%s('%s',%d)", before, accountName(row), openingBalance)
		if (row+1)%rowsPerInsert == 0 || row+1 == rows {
			sql.WriteString(";\n")
		}
	}
	if engine == databases.Postgres {
		return sql.String() + "VACUUM ANALYZE account"
	}
	return sql.String() + "ANALYZE TABLE account"
}

// countingSubmitter counts outcomes for the audit.
type countingSubmitter struct {
	submitter
	ledgers *ledgers
}

func (s countingSubmitter) Submit(ctx context.Context, t client.Transaction) (client.Result, error) {
	r, err := s.submitter.Submit(ctx, t)
	switch {
	case err != nil:
		s.ledgers.unknown.Add(1)
	case r.Outcome == client.Committed:
		s.ledgers.committed.Add(1)
	}
	return r, err
}

// audit waits until nothing is prepared and the balances match the commits. It returns an
// error if that does not happen within timeout. No load may be running.
func (l *ledgers) audit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	id, err := l.cluster.ID(ctx)
	if err != nil {
		return fmt.Errorf("audit the databases: %w", err)
	}
	var finding error
	err = localcluster.Await(ctx, "the databases to match the commits", func(call context.Context) (bool, error) {
		now := l.check(call, id)
		if !localcluster.Ended(call) { // keep the last finding, not the timeout that follows it
			finding = now
		}
		return now == nil, nil
	})
	if err != nil {
		return fmt.Errorf("audit the databases: %w", errors.Join(finding, err))
	}
	return nil
}

// check reads both databases directly, not through decree.
func (l *ledgers) check(ctx context.Context, clusterID string) error {
	var change [2]int64
	for i, store := range l.stores {
		prepared, err := store.Prepared(ctx, clusterID)
		if err != nil {
			return fmt.Errorf("list the prepared transactions of %s: %w", store.Name(), err)
		}
		if len(prepared) > 0 {
			return fmt.Errorf("%s still has %d prepared transactions, such as %s/%d", store.Name(), len(prepared), prepared[0].TxID, prepared[0].Number)
		}
		sum, err := l.servers[i].Query(ctx, sqlaccounts.Database, fmt.Sprintf("SELECT SUM(balance - %d) FROM account", openingBalance))
		if err == nil {
			change[i], err = strconv.ParseInt(sum, 10, 64)
		}
		if err != nil {
			return fmt.Errorf("sum the balances of %s: %w", store.Name(), err)
		}
	}
	return checkSums(-change[0], change[1], l.committed.Load(), l.unknown.Load())
}

// checkSums compares the coins that left one database and reached the other with the outcomes
// that clients saw. A transfer without an outcome may have committed or not.
func checkSums(paid, received, committed, unknown int64) error {
	if paid != received || paid < committed || paid > committed+unknown {
		return fmt.Errorf("%s paid %d and %s received %d, but clients saw %d commits and %d unknown outcomes",
			payer, paid, payee, received, committed, unknown)
	}
	return nil
}

// inOrderMetric counts the transactions in which a leader held back a prepare. Releases
// without this metric always prepare in parallel, so a missing metric counts as 0.
const inOrderMetric = "decree_prepared_in_order_total"

// preparedInOrder returns the sum of inOrderMetric over the running nodes.
func (c *cluster) preparedInOrder(ctx context.Context) (total float64, err error) {
	for _, n := range c.groups[0].Nodes {
		if !n.Alive() {
			continue
		}
		page, err := fetchMetrics(ctx, n.Profiles())
		if err != nil {
			return 0, fmt.Errorf("read the metrics of %s: %w", n.Name(), err)
		}
		total += sumMetric(page, inOrderMetric)
	}
	return total, nil
}

func fetchMetrics(ctx context.Context, address string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept-Encoding", "identity") // compression would add to the node's CPU time
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("unexpected status %s", response.Status)
	}
	return io.ReadAll(response.Body)
}

// sumMetric adds up all series of a metric on a page in Prometheus's text format.
func sumMetric(page []byte, name string) (total float64) {
	for line := range bytes.Lines(page) {
		rest, ok := bytes.CutPrefix(bytes.TrimSpace(line), []byte(name))
		if ok && len(rest) > 0 && (rest[0] == ' ' || rest[0] == '{') {
			value, _ := strconv.ParseFloat(string(rest[bytes.LastIndexByte(rest, ' ')+1:]), 64) // the node wrote a number
			total += value
		}
	}
	return total
}
