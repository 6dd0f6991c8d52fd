package bench

// This file has the servers and the clients of BenchmarkNarayana, BenchmarkBatches and BenchmarkRelease.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/client"
)

const (
	moveSQL = "UPDATE account SET balance = balance + $1 WHERE id = $2 AND balance + $1 >= 0"
	// bystanderPause keeps the bystander from taking much of the processor.
	bystanderPause = 50 * time.Millisecond
)

var (
	errOverdraft  = errors.New("rejected as intended")
	questionMarks = strings.NewReplacer("$1", "?", "$2", "?")
)

// transferLoad is a closed loop of transfers between two servers.
type transferLoad struct {
	name, goal    string
	clients, rows int
	rejected      float64       // the share of transfers that would overdraw their account
	condition     string        // is added to the WHERE clause of both statements
	outside       string        // SQL that another session repeats in the payer's database
	sessions      int           // how many sessions do so, if more than one
	block         time.Duration // if set, each transfer is a block that pauses this long before it commits
	bystander     bool          // one more client uses other rows, and the latencies are its own
	inline        bool          // the statement is in the request instead of the catalogue
	narayana      []int         // the numbers of clients with which Narayana runs, if not just clients
}

// transferServers describes a transferWorld.
type transferServers struct {
	engine databases.Engine // PostgreSQL if it is zero
	delay  time.Duration    // if it is set, every link passes through the world's slow network
}

// transferWorld is three nodes, and the servers of the payer and the payee. Each side has its own database on both, and
// reaches them over TCP.
type transferWorld struct {
	shop
	engine    databases.Engine
	links     *proxy.Network
	submitter *client.Client
	load      transferLoad
	servers   [2]*databases.Server
	addresses [2]string
	commits   map[string]int           // by database
	pools     map[string]*pgxpool.Pool // for blocks, by participant
	bystander []response               // in the last turn
}

func startTransferWorld(b *testing.B, servers transferServers, binary string) *transferWorld {
	w := &transferWorld{engine: cmp.Or(servers.engine, databases.Postgres), links: proxy.New(b), commits: map[string]int{}, pools: map[string]*pgxpool.Pool{}}
	route := func(_, address string) (string, error) { return address, nil }
	if servers.delay > 0 {
		route = w.links.Proxy
	}
	for i := range w.servers {
		address := ports.ForTest(b)
		w.servers[i] = databases.ForTest(b, w.engine, databases.Options{Fresh: true, Port: int(netip.MustParseAddrPort(address).Port()), Settings: map[databases.Engine]map[string]string{
			// The tests' settings are too small for these tables.
			databases.MariaDB: {"innodb_buffer_pool_size": "512M", "innodb_log_file_size": "256M"},
			databases.MySQL:   {"innodb_buffer_pool_size": "512M", "innodb_redo_log_capacity": "256M"},
		}[w.engine]})
		w.addresses[i], _ = route("", address)
	}
	w.shop = shop{Cluster: startDefaultNodes(b, binary, route), b: b}
	config := w.ClientConfig(client.Security{})
	for i, endpoint := range config.Endpoints {
		config.Endpoints[i], _ = route("", endpoint)
	}
	var err error
	w.submitter, err = client.New(config)
	mustSucceed(b, err)
	w.OnClose(w.submitter.Close)
	return w
}

func (w *transferWorld) createAccounts(database string) {
	sql := `CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 80);
INSERT INTO account SELECT generate_series(0, %d), %d;
VACUUM ANALYZE account`
	if w.engine != databases.Postgres {
		sql = `CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL);
INSERT INTO account WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999)
SELECT 1000 * a.i + b.i, %[2]d FROM n a, n b WHERE 1000 * a.i + b.i <= %[1]d ORDER BY 1`
	}
	for _, server := range w.servers {
		mustSucceed(w.b, server.Create(w.b.Context(), database))
		mustSucceed(w.b, server.Exec(w.b.Context(), database, fmt.Sprintf(sql, defaultRows-1, openingBalance)))
	}
}

// moveSQL returns the statement and the names of its arguments.
func (w *transferWorld) moveSQL() (sql string, params []any) {
	if w.engine == databases.Postgres {
		return moveSQL + w.load.condition, []any{"amount", "id"}
	}
	return questionMarks.Replace(moveSQL), []any{"amount", "id", "amount"}
}

// decreeSide has default settings, unless batch is false.
func (w *transferWorld) decreeSide(name string, batch bool) *side {
	w.createAccounts(name)
	sql, params := w.moveSQL()
	move := map[string]any{"sql": sql, "params": params, "expect_rows": 1}
	if !batch {
		move["batch"] = false
	}
	for i, participant := range []string{name + "-a", name + "-b"} {
		secret, dsn := w.Path(participant+".dsn"), w.servers[i].DSNAt(w.addresses[i], name)
		mustSucceed(w.b, os.WriteFile(secret, []byte(dsn), 0o600))
		config := map[string]any{"dsn": "file:" + secret, "catalogue": map[string]any{"move": move}, "raw_sql": true}
		if w.engine != databases.Postgres {
			w.register(participant, "mysql", config)
			continue
		}
		w.register(participant, "postgres", config)
		pool, err := pgxpool.New(w.b.Context(), dsn)
		mustSucceed(w.b, err)
		w.pools[participant] = pool
		w.b.Cleanup(pool.Close)
	}
	s := &side{world: w, name: name, database: name, run: func(length time.Duration) []response { return w.submitFor(length, name) }}
	for _, n := range w.Nodes {
		s.pids = append(s.pids, n.PID())
	}
	return s
}

// submitFor starts its clock after a first wave of transfers, whose times are therefore negative. After a pause, unbatched
// transfers on a hot row deadlock until the leader prepares them in order again, and timing that would favour batches.
func (w *transferWorld) submitFor(length time.Duration, database string) (all []response) {
	var mu sync.Mutex
	var running sync.WaitGroup
	ctx, began := w.b.Context(), time.Now()
	wave := 2 * w.load.clients
	more := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return !w.b.Failed() && (len(all) <= wave || time.Since(began) < all[wave].answered+length)
	}
	for i := 0; w.load.outside != "" && i < max(w.load.sessions, 1); i++ {
		session, err := pgx.Connect(ctx, w.servers[0].DSN(database))
		mustSucceed(w.b, err)
		defer session.Close(ctx)
		running.Go(func() {
			for more() {
				if _, err := session.Exec(ctx, w.load.outside); err != nil {
					w.b.Error(err)
				}
			}
		})
	}
	work := func(responses *[]response, pause time.Duration, row func() int) {
		for ; more(); time.Sleep(pause) {
			sent, err := time.Since(began), w.transfer(ctx, database, row)
			mu.Lock()
			*responses = append(*responses, response{sent, time.Since(began), err})
			mu.Unlock()
		}
	}
	for range w.load.clients {
		running.Go(func() { work(&all, 0, func() int { return rand.IntN(w.load.rows) }) })
	}
	if w.bystander = nil; w.load.bystander {
		running.Go(func() { work(&w.bystander, bystanderPause, func() int { return defaultRows - 1 }) })
	}
	running.Wait()
	if w.b.Failed() {
		w.b.FailNow()
	}
	zero := all[wave].answered
	for _, responses := range [][]response{all, w.bystander} {
		for i, r := range responses {
			responses[i] = response{r.sent - zero, r.answered - zero, r.err}
		}
	}
	return all
}

// transfer waits until both databases have committed, as Narayana does.
func (w *transferWorld) transfer(ctx context.Context, database string, row func() int) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if w.load.block > 0 {
		return w.transferInBlock(ctx, database+"-a", database+"-b", row)
	}
	amount := 1
	if rand.Float64() < w.load.rejected {
		amount += openingBalance
	}
	move := func(participant string, amount int) client.Branch {
		sql, params := w.moveSQL()
		statement, args := `"name":"move"`, fmt.Sprint(amount, ",", row())
		if w.load.inline {
			statement = `"sql":"` + sql + `","expect_rows":1`
		}
		if len(params) > 2 {
			args += fmt.Sprint(",", amount)
		}
		return client.Bytes(participant, fmt.Appendf(nil, `{"statements":[{%s,"args":[%s]}]}`, statement, args))
	}
	r, err := w.submitter.Submit(ctx, client.Transaction{Branches: []client.Branch{move(database+"-a", -amount), move(database+"-b", amount)}, Wait: client.WaitDelivery})
	if amount > 1 && r.Outcome == client.Aborted && !r.Reason.Retry {
		return errOverdraft
	}
	return resultError(r, err)
}

func (w *transferWorld) transferInBlock(ctx context.Context, payer, payee string, row func() int) error {
	pools := decreepg.Databases{payer: w.pools[payer], payee: w.pools[payee]}
	_, _, err := decreepg.Transact(ctx, w.submitter, pools, decreepg.Options{}, func(ctx context.Context, tx *decreepg.Tx) (any, error) {
		_, debitErr := tx.DB(payer).Exec(ctx, moveSQL, -1, row())
		_, creditErr := tx.DB(payee).Exec(ctx, moveSQL, 1, row())
		time.Sleep(w.load.block)
		return nil, errors.Join(debitErr, creditErr)
	})
	return err
}

// counters returns the totals so far of the figures that are given for each commit.
func (w *transferWorld) counters(s *side) (t turnFigures) {
	for _, n := range w.Nodes {
		page, err := fetchMetrics(w.b.Context(), n.Profiles())
		mustSucceed(w.b, err)
		t.batched += sumMetric(page, "decree_transactions_batched_total")
		t.entries = max(t.entries, sumMetric(page, "decree_log_last_index"))
	}
	for _, pid := range s.pids {
		used, err := usageOf(pid)
		mustSucceed(w.b, err)
		t.managerCPU += float64(used.cpu.Microseconds())
	}
	t.databaseCPU = float64((w.servers[0].ProcessorTime() + w.servers[1].ProcessorTime()).Microseconds())
	return t
}

// measure runs one turn. The latencies are those of the commits.
func (w *transferWorld) measure(s *side, length time.Duration) turnFigures {
	before, all, after := w.counters(s), s.run(length), w.counters(s)
	latencies, timed := newHistogram(), all
	if w.load.bystander {
		timed = w.bystander
	}
	for _, r := range timed {
		if r.err == nil && r.answered >= rampUp {
			latencies.RecordValue((r.answered - r.sent).Microseconds())
		} else if r.err != errOverdraft && !errors.Is(r.err, client.ErrAborted) {
			mustSucceed(w.b, r.err)
		}
	}
	commits := countOf(all, nil) + countOf(w.bystander, nil)
	w.commits[s.database] += commits
	return turnFigures{
		rate:        commitRate(all, rampUp, length),
		p50:         float64(latencies.ValueAtQuantile(50)) / 1000,
		p99:         float64(latencies.ValueAtQuantile(99)) / 1000,
		batched:     (after.batched - before.batched) / float64(commits),
		entries:     (after.entries - before.entries) / float64(commits),
		managerCPU:  (after.managerCPU - before.managerCPU) / float64(commits),
		databaseCPU: (after.databaseCPU - before.databaseCPU) / float64(commits),
		aborts:      float64(countOf(all, client.ErrAborted)),
	}
}

// profileLeader runs an extra turn, so that profiling does not affect the figures.
func (w *transferWorld) profileLeader(s *side) {
	leader, _, err := w.AwaitLeader(w.b.Context(), 0, nil)
	mustSucceed(w.b, err)
	path, fetched := "bin/"+w.load.name+".pprof", make(chan error, 1)
	go func() {
		fetched <- fetchProfile(w.b.Context(), leader.Profiles(), repositoryRoot+"/"+path, *apiProfile)
	}()
	t := w.measure(s, *apiProfile)
	mustSucceed(w.b, <-fetched)
	fmt.Printf("  %s is the leader's profile at %.0f commits/s, %.0f%% batched\n", path, t.rate, 100*t.batched)
}

// audit checks that each commit has moved exactly one coin, and that nothing stays prepared.
func (w *transferWorld) audit() {
	sum, prepared := fmt.Sprintf("SELECT sum(balance - %d) FROM account", openingBalance), "SELECT gid FROM pg_prepared_xacts"
	if w.engine != databases.Postgres {
		prepared = "XA RECOVER"
	}
	for database, commits := range w.commits {
		for i, change := range []int{-commits, commits} {
			poll.NoError(w.b, "the balances in "+database+" to match the commits", func() error {
				coins, sumErr := w.servers[i].Query(w.b.Context(), database, sum)
				left, err := w.servers[i].Query(w.b.Context(), database, prepared)
				if err = errors.Join(sumErr, err); err == nil && (coins != fmt.Sprint(change) || left != "") {
					return fmt.Errorf("got %s coins and the prepared transactions %q, want %d and none", coins, left, change)
				}
				return err
			})
		}
	}
}
