package bench

// This file has the servers and the clients of BenchmarkBatches and BenchmarkRelease.

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/client"
)

const (
	moveSQL = "UPDATE account SET balance = balance + $1 WHERE id = $2 AND balance + $1 >= 0"
	// jvmWarmUp is a number of transfers. HotSpot's optimizing compiler waits for up to 15,000 calls of a method.
	jvmWarmUp = 20_000
	// bystanderPause keeps the bystander from taking much of the processor.
	bystanderPause = 50 * time.Millisecond
)

var errOverdraft = errors.New("rejected as intended")

// transferWorld is three nodes, and the servers of the payer and the payee. Each side has its own database on both, and
// reaches them over TCP.
type transferWorld struct {
	shop
	load      transferLoad
	servers   [2]*databases.Server
	addresses [2]string
	commits   map[string]int           // by database
	pools     map[string]*pgxpool.Pool // for blocks, by participant
	bystander []response               // in the last turn
}

func startTransferWorld(b *testing.B, l transferLoad, binary string) *transferWorld {
	w := &transferWorld{load: l, commits: map[string]int{}, pools: map[string]*pgxpool.Pool{}}
	for i := range w.servers {
		w.addresses[i] = ports.ForTest(b)
		w.servers[i] = databases.ForTest(b, databases.Postgres, databases.Options{Fresh: true, Port: int(netip.MustParseAddrPort(w.addresses[i]).Port())})
	}
	binary, err := filepath.Abs(binary)
	mustSucceed(b, err)
	w.shop = shop{Cluster: startDefaultNodes(b, binary), b: b}
	return w
}

func (w *transferWorld) createAccounts(database string) {
	for _, server := range w.servers {
		mustSucceed(w.b, server.Create(w.b.Context(), database))
		mustSucceed(w.b, server.Exec(w.b.Context(), database, fmt.Sprintf(`CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 80);
INSERT INTO account SELECT generate_series(0, %d), %d;
VACUUM ANALYZE account`, defaultRows-1, openingBalance)))
	}
}

func (w *transferWorld) decreeSide(name string, batch bool) *side {
	w.createAccounts(name)
	move := map[string]any{"sql": moveSQL + w.load.condition, "params": []any{"amount", "id"}, "expect_rows": 1}
	if batch {
		move["batch"] = true
	}
	for i, participant := range []string{name + "-a", name + "-b"} {
		secret := w.Path(participant + ".dsn")
		mustSucceed(w.b, os.WriteFile(secret, []byte(w.servers[i].DSNAt(w.addresses[i], name)), 0o600))
		w.register(participant, "postgres", map[string]any{"dsn": "file:" + secret, "catalogue": map[string]any{"move": move}})
		pool, err := pgxpool.New(w.b.Context(), w.servers[i].DSNAt(w.addresses[i], name))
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
		return client.Bytes(participant, fmt.Appendf(nil, `{"statements":[{"name":"move","args":[%d,%d]}]}`, amount, row()))
	}
	r, err := w.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{move(database+"-a", -amount), move(database+"-b", amount)}, Wait: client.WaitDelivery})
	if amount > 1 && r.Outcome == client.Aborted && !r.Reason.Retry {
		return errOverdraft
	}
	return resultError(r, err)
}

func (w *transferWorld) transferInBlock(ctx context.Context, payer, payee string, row func() int) error {
	pools := decreepg.Databases{payer: w.pools[payer], payee: w.pools[payee]}
	_, _, err := decreepg.Transact(ctx, w.Client, pools, decreepg.Options{}, func(ctx context.Context, tx *decreepg.Tx) (any, error) {
		_, debitErr := tx.DB(payer).Exec(ctx, moveSQL, -1, row())
		_, creditErr := tx.DB(payee).Exec(ctx, moveSQL, 1, row())
		time.Sleep(w.load.block)
		return nil, errors.Join(debitErr, creditErr)
	})
	return err
}

// narayanaSides starts a JVM with the libraries of the Spring example, and warms it up.
func (w *transferWorld) narayanaSides() (sides []*side) {
	const database = "narayana"
	const script = `set -e; PATH="$("$0/scripts/orm-programs.sh" java):$PATH"
mvn --batch-mode --quiet -f "$0/transport/sdk/java/example" -P narayana dependency:build-classpath -Dmdep.outputFile="$PWD/classpath" \
  -Dmaven.repo.local="${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm/maven" >&2
exec java -cp "$(cat classpath)" -Dorg.jboss.logging.provider=jdk -DCoordinatorEnvironmentBean.transactionStatusManagerEnable=false \
  "$0/cmd/internal/bench/testdata/NarayanaTransfers.java" "$@"`
	w.createAccounts(database)
	root, err := filepath.Abs(repositoryRoot)
	mustSucceed(w.b, err)
	jvm := exec.CommandContext(w.b.Context(), "sh", "-c", script, root, strings.NewReplacer("$1", "?", "$2", "?").Replace(moveSQL))
	for _, address := range w.addresses {
		jvm.Args = append(jvm.Args, fmt.Sprintf("jdbc:postgresql://%s/%s?user=postgres&sslmode=disable", address, database))
	}
	jvm.Dir, jvm.Stderr = w.b.TempDir(), os.Stderr
	input, inErr := jvm.StdinPipe()
	output, outErr := jvm.StdoutPipe()
	mustSucceed(w.b, errors.Join(inErr, outErr, jvm.Start()))
	w.b.Cleanup(func() { _ = jvm.Wait() }) // The end of the context has killed it.
	lines := bufio.NewReader(output)
	run := func(clients, rows int, length time.Duration) (all []response) {
		fmt.Fprintln(input, clients, rows, length.Milliseconds())
		line, err := lines.ReadString('\n')
		mustSucceed(w.b, err)
		for times := strings.NewReader(strings.TrimSpace(line)); times.Len() > 0; {
			var r response
			_, err := fmt.Fscan(times, &r.sent, &r.answered)
			mustSucceed(w.b, err)
			all = append(all, r)
		}
		return all
	}
	for w.commits[database] < jvmWarmUp {
		w.commits[database] += len(run(w.load.clients, defaultRows, batchWarmUp))
	}
	for _, clients := range w.load.narayana {
		sides = append(sides, &side{
			world: w,
			name:  fmt.Sprintf("Narayana with %d", clients), database: database, pids: []int{jvm.Process.Pid},
			run: func(length time.Duration) []response { return run(clients, w.load.rows, length) },
		})
	}
	return sides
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
	query := fmt.Sprintf("SELECT sum(balance - %d) || ' coins, ' || (SELECT count(*) FROM pg_prepared_xacts) || ' prepared' FROM account", openingBalance)
	for database, commits := range w.commits {
		for i, change := range []int{-commits, commits} {
			poll.NoError(w.b, "the balances in "+database+" to match the commits", func() error {
				got, err := w.servers[i].Query(w.b.Context(), database, query)
				if want := fmt.Sprint(change, " coins, 0 prepared"); err == nil && got != want {
					return fmt.Errorf("got %s, want %s", got, want)
				}
				return err
			})
		}
	}
}
