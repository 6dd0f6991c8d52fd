package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// BenchmarkBranch measures a one-statement branch from prepare to commit, through the driver and through a
// plain client that uses two-phase commit without marker rows. The two alternate, so that their ratio is
// meaningful on a busy machine.
func BenchmarkBranch(b *testing.B) {
	bank := sharedDatabase(b)
	bank.exec("INSERT INTO counter SELECT 'a' || g, 1000000000 FROM generate_series(1, 100000) g; VACUUM ANALYZE counter")
	p := mustOpen(b, bank.registered(nil))
	waitUsable(b, p)
	plain := plainClient(b, bank)
	var next atomic.Int64
	counter := func() string { return "a" + strconv.FormatInt(next.Add(1)%100000+1, 10) }
	driver := func(ctx context.Context) error {
		br := branchOf(named("take", counter(), 1))
		v, err := p.Prepare(ctx, br)
		if err == nil && v.Kind != txn.VoteCommit {
			err = errors.New(v.Reason)
		}
		if err != nil {
			return err
		}
		return p.Commit(ctx, phaseTwo(br))
	}
	for _, callers := range []int{1, 16, 64} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			const turn = 250 // calls per turn; short turns expose both to the same noise
			var took, server [2]time.Duration
			calls := [2]func(context.Context) error{driver, func(ctx context.Context) error { return plain(ctx, counter()) }}
			for left := b.N; left > 0; left -= turn {
				for i, call := range calls {
					before := bank.server.ProcessorTime()
					took[i] += runConcurrently(b, callers, min(left, turn), call)
					server[i] += bank.server.ProcessorTime() - before
				}
			}
			b.ReportMetric(float64(server[0].Microseconds())/float64(b.N), "driver-server-µs")
			b.ReportMetric(float64(server[1].Microseconds())/float64(b.N), "plain-server-µs")
			b.ReportMetric(float64(b.N)/took[0].Seconds(), "driver/s")
			b.ReportMetric(float64(b.N)/took[1].Seconds(), "plain/s")
			b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "ratio")
		})
	}
}

// BenchmarkApplicationBranch compares the server's CPU time for an application's branch, including decree's
// confirmation and commit, with that for a bare PREPARE TRANSACTION and COMMIT PREPARED. Both insert one row.
// The floor adds only the marker row and the confirmation to the latter, without any check or guard.
func BenchmarkApplicationBranch(b *testing.B) {
	db := sharedDatabase(b)
	p := db.participant()
	waitUsable(b, p)
	app, coordinator := db.connect(), db.connect()
	send := func(conn *pgx.Conn, statements ...string) {
		if _, err := conn.Exec(b.Context(), strings.Join(statements, ";")); err != nil {
			b.Fatal(err)
		}
	}
	insert := func(id txn.TxID) { send(app, "INSERT INTO counter VALUES ('"+id.String()+"', 1)") }
	bare := func() {
		id := branchOf(nil).TxID
		send(app, "BEGIN")
		insert(id)
		send(app, "PREPARE TRANSACTION '"+id.String()+"'")
		send(coordinator, "COMMIT PREPARED '"+id.String()+"'")
	}
	called := func() {
		br, sql := procedureBranch(b, p, "")
		send(app, sql.Begin...)
		insert(br.TxID)
		send(app, sql.Prepare...)
		wantConfirmation(b, p, br, "")
		mustCommit(b, p, br)
		send(app, "COMMIT")
	}
	block := func() {
		br, sql := applicationBranch(b, p)
		send(app, append([]string{"BEGIN"}, sql.Begin...)...)
		insert(br.TxID)
		send(app, sql.Prepare...)
		wantConfirmation(b, p, br, "")
		mustCommit(b, p, br)
		send(app, "COMMIT")
	}
	floor := func() {
		br, _ := applicationBranch(b, p)
		name := marker.Branch{Cluster: br.Cluster, TxID: br.TxID, Number: br.Number}
		send(app, "BEGIN", fmt.Sprintf("INSERT INTO decree_branch (gid, state) VALUES ('%s', CASE WHEN pg_try_advisory_xact_lock(%d) THEN 'prepared' END)",
			name.GID(), name.PostgresLock()))
		insert(br.TxID)
		send(app, "PREPARE TRANSACTION '"+name.GID()+"'")
		wantConfirmation(b, p, br, "")
		mustCommit(b, p, br)
	}
	var used [4]time.Duration
	const turn = 50
	for left := b.N; left > 0; left -= turn {
		for i, call := range []func(){bare, block, floor, called} {
			used[i] += backendTime(b, db, min(left, turn), call)
		}
	}
	b.ReportMetric(float64(used[0].Microseconds())/float64(b.N), "bare-server-µs")
	b.ReportMetric(float64(used[1].Microseconds())/float64(b.N), "branch-server-µs")
	b.ReportMetric(float64(used[3].Microseconds())/float64(b.N), "procedure-server-µs")
	b.ReportMetric(used[1].Seconds()/used[0].Seconds(), "ratio")
	b.ReportMetric(used[2].Seconds()/used[0].Seconds(), "floor-ratio")
}

// BenchmarkRawSQLBranch measures the server's CPU time with each check for unlogged tables, while another
// session holds locks.
func BenchmarkRawSQLBranch(b *testing.B) {
	db := newTestDatabase(b, databases.ForTest(b, databases.Postgres, databases.Options{Settings: map[string]string{"max_locks_per_transaction": "256"}}))
	db.exec("CREATE UNLOGGED TABLE cache (line text)")
	p := mustOpen(b, db.registered(map[string]any{"raw_sql": true}))
	waitUsable(b, p)
	holder := db.connect()
	for _, locks := range []int{0, 10000} {
		if _, err := holder.Exec(b.Context(), "SELECT pg_advisory_lock(n) FROM generate_series(1, $1::int) n", locks); err != nil {
			b.Fatal(err)
		}
		for _, scan := range []string{"pg_class", "pg_locks"} {
			b.Run(fmt.Sprintf("locks=%d/%s", locks, scan), func(b *testing.B) {
				p.branchesScanLocks.Store(scan == "pg_locks")
				used := backendTime(b, db, b.N, func() {
					br := branchOf(rawSQL("INSERT INTO counter VALUES (txid_current(), 1)"))
					mustPrepare(b, p, br)
					mustCommit(b, p, br)
				})
				b.ReportMetric(float64(used.Microseconds())/float64(b.N), "server-µs")
			})
		}
	}
}

// BenchmarkChecks measures the server's CPU time for a branch with and without the checks for unlogged tables and
// for untyped binary parameters, in a database that has neither. The sides alternate.
func BenchmarkChecks(b *testing.B) {
	db := sharedDatabase(b)
	db.exec("INSERT INTO counter VALUES ('a', 1)")
	checking := waitUsable(b, mustOpen(b, db.registered(map[string]any{"raw_sql": true, "max_connections": 2})))
	accepting := waitUsable(b, mustOpen(b, db.registered(map[string]any{"raw_sql": true, "max_connections": 2, "accept": []string{unloggedTable}})))
	branch := func(p *participant, payload []byte) func() {
		return func() {
			br := branchOf(payload)
			mustPrepare(b, p, br)
			mustCommit(b, p, br)
		}
	}
	const update = `{"sql": "UPDATE counter SET n = $2 WHERE name = $1", "args": ["a", 1]`
	for _, c := range []struct {
		name          string
		with, without func()
	}{
		{"unlogged", branch(checking, named("take", "a", 0)), branch(accepting, named("take", "a", 0))},
		{"binary", branch(accepting, []byte(update+`}`)), branch(accepting, []byte(update+`, "types": ["text", "integer"]}`))},
	} {
		b.Run(c.name, func(b *testing.B) {
			const turn = 100
			var with, without time.Duration
			for b.Loop() {
				with += backendTime(b, db, turn, c.with)
				without += backendTime(b, db, turn, c.without)
			}
			b.ReportMetric(float64(with.Microseconds())/float64(b.N*turn), "with-server-µs")
			b.ReportMetric(float64(without.Microseconds())/float64(b.N*turn), "without-server-µs")
		})
	}
}

// backendTime makes n calls, and returns the CPU time that the database's open sessions used meanwhile. Unlike
// ProcessorTime, it is not rounded to clock ticks. It needs Linux.
func backendTime(b *testing.B, db *testDatabase, n int, call func()) time.Duration {
	call() // opens any connection that is missing
	pids := strings.Fields(db.query(`SELECT string_agg(pid::text, ' ') FROM pg_stat_activity` +
		` WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()`))
	measure := func() map[string]time.Duration {
		times := map[string]time.Duration{}
		for _, pid := range pids {
			var used time.Duration
			stat, err := os.ReadFile("/proc/" + pid + "/schedstat")
			if err == nil {
				_, err = fmt.Sscan(string(stat), &used)
			}
			if err == nil { // The driver's check of its server has a short session of its own.
				times[pid] = used
			}
		}
		return times
	}
	before := measure()
	for range n {
		call()
	}
	var sum time.Duration
	for pid, used := range measure() {
		sum += used - before[pid]
	}
	if sum == 0 {
		b.Fatal("cannot read the sessions' CPU time from /proc")
	}
	return sum
}

// runConcurrently makes n calls in total from the given number of goroutines, and returns the elapsed time.
func runConcurrently(b testing.TB, callers, n int, call func(context.Context) error) time.Duration {
	var left atomic.Int64
	left.Store(int64(n))
	start := time.Now()
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for left.Add(-1) >= 0 {
				if err := call(context.Background()); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	return time.Since(start)
}

// plainClient runs two-phase commit without a coordinator, with one round trip for each statement.
func plainClient(b testing.TB, bank *testDatabase) func(ctx context.Context, counter string) error {
	pc, err := pgxpool.ParseConfig(bank.server.DSN(bank.database))
	if err != nil {
		b.Fatal(err)
	}
	pc.MaxConns = defaultConnections
	pool, err := pgxpool.NewWithConfig(b.Context(), pc)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(pool.Close)
	return func(ctx context.Context, counter string) error {
		id := participanttest.NewTxID(txn.Time(time.Now().UnixNano()))
		conn, err := pool.Acquire(ctx)
		if err != nil {
			return err
		}
		if _, err = conn.Exec(ctx, "BEGIN"); err == nil {
			_, err = conn.Exec(ctx, "UPDATE counter SET n = n - $2 WHERE name = $1", counter, 1)
		}
		if err == nil {
			_, err = conn.Exec(ctx, "PREPARE TRANSACTION '"+id.String()+"'")
		}
		conn.Release()
		if err == nil {
			_, err = pool.Exec(ctx, "COMMIT PREPARED '"+id.String()+"'")
		}
		return err
	}
}

// BenchmarkBatch measures the server's CPU time for each member of a full batch, from the pass to the commit, and for
// the same branch alone.
func BenchmarkBatch(b *testing.B) {
	const dropDeferred = "ALTER TABLE owed DROP CONSTRAINT owed_name_fkey"
	for _, c := range []struct {
		name, setup, statement string
		rows                   int
	}{
		{"spread", dropDeferred, "take", 100000},
		{"hot", dropDeferred, "take", 1},
		{"returns", dropDeferred, "take_returning", 100000},
		{"deferred", "", "take", 100000},
	} {
		b.Run(c.name, func(b *testing.B) {
			db := sharedDatabase(b)
			db.exec("INSERT INTO counter SELECT 'a' || g, 1000000000 FROM generate_series(0, 99999) g; ANALYZE counter;" + c.setup)
			p := db.batcher(`"take_returning": {"sql": "UPDATE counter SET n = n - $2 WHERE name = $1 RETURNING n", "params": ["name", "much"], "returns": "r"}`)
			row := 0
			next := func() []byte {
				row = (row + 7919) % c.rows
				return fmt.Appendf(nil, `{"statements":[{"name":%q,"args":["a%d",1]}]}`, c.statement, row)
			}
			const turn = 20
			var batched, alone time.Duration
			for b.Loop() {
				batched += backendTime(b, db, turn, func() {
					payloads := make([][]byte, txn.MaxMembers)
					for i := range payloads {
						payloads[i] = next()
					}
					wantFailed(b, p, nil, payloads...)
				})
				alone += backendTime(b, db, turn, func() {
					br := branchOf(next())
					mustPrepare(b, p, br)
					mustCommit(b, p, br)
				})
			}
			b.ReportMetric(float64(batched.Microseconds())/float64(b.N*turn*txn.MaxMembers), "member-server-µs")
			b.ReportMetric(float64(alone.Microseconds())/float64(b.N*turn), "alone-server-µs")
		})
	}
}
