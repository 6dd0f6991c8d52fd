package differential

// A race has two transactions. The first runs all its statements. The second runs until it has finished or waits for
// a lock. Then the first ends, and then the second. Only one session runs at a time, so a race has one outcome.

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// shape is a kind of statement. Each ? becomes a room, and {id} a number that no other statement has.
type shape struct {
	sql, postgres string // postgres replaces sql there, if it is set
	one           bool   // the transaction is rejected unless the statement matches one row
}

var shapes = []shape{
	// Conditional inserts
	{sql: "INSERT INTO booking SELECT {id}, ? FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM booking WHERE room = ?)", one: true},
	{sql: "INSERT INTO booking SELECT {id}, ? FROM DUAL WHERE (SELECT COUNT(*) FROM booking WHERE room = ?) < 2", one: true},
	{sql: "INSERT INTO booking SELECT {id}, id FROM room WHERE id = ? AND free > 0", one: true},
	{sql: "INSERT INTO booking VALUES ({id}, ?)"},
	// Upserts
	{sql: "INSERT INTO room VALUES (?, 1) ON DUPLICATE KEY UPDATE free = free + 1", postgres: "INSERT INTO room VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET free = room.free + 1"},
	{sql: "REPLACE INTO room VALUES (?, {id})", postgres: "INSERT INTO room VALUES (?, {id}) ON CONFLICT (id) DO UPDATE SET free = excluded.free"},
	{sql: "INSERT IGNORE INTO room VALUES (?, {id})", postgres: "INSERT INTO room VALUES (?, {id}) ON CONFLICT DO NOTHING"},
	{sql: "INSERT INTO room VALUES (?, 0)"},
	// Writes that depend on a read
	{sql: "UPDATE room SET free = free - 1 WHERE id = ? AND free > 0", one: true},
	{sql: "UPDATE room SET free = (SELECT COUNT(*) FROM booking WHERE room = ?) WHERE id = ?"},
	{sql: "DELETE FROM room WHERE id = ? AND NOT EXISTS (SELECT 1 FROM booking WHERE room = ?)", one: true},
	{sql: "DELETE FROM booking WHERE room = ?"},
	{sql: "UPDATE booking SET room = 3 WHERE room = ?"},
	// Triggers
	{sql: "INSERT INTO request VALUES ({id}, ?)"},
	// Reads
	{sql: "SELECT free AS v FROM room WHERE id = ? FOR UPDATE"},
	{sql: "SELECT free AS v FROM room WHERE id = ? LOCK IN SHARE MODE", postgres: "SELECT free AS v FROM room WHERE id = ? FOR SHARE"},
	{sql: "SELECT free AS v FROM room WHERE id = ?"},
	{sql: "SELECT COUNT(*) AS v FROM booking WHERE room = ?"},
}

func (db *database) createTables(t *testing.T) {
	db.exec(t, "CREATE TABLE room (id INT PRIMARY KEY, free INT NOT NULL)",
		"CREATE TABLE booking (id INT PRIMARY KEY, room INT NOT NULL)", "CREATE INDEX by_room ON booking (room)",
		"CREATE TABLE request (id INT PRIMARY KEY, room INT NOT NULL)")
	const book = "BEGIN IF NOT EXISTS (SELECT 1 FROM booking WHERE room = NEW.room) THEN INSERT INTO booking VALUES (NEW.id, NEW.room); END IF;"
	if db.engine == databases.Postgres {
		db.exec(t, "CREATE VIEW dual AS SELECT 1",
			"CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ "+book+" RETURN NEW; END $$",
			"CREATE TRIGGER book AFTER INSERT ON request FOR EACH ROW EXECUTE FUNCTION book()")
	} else {
		db.exec(t, "CREATE TRIGGER book AFTER INSERT ON request FOR EACH ROW "+book+" END")
	}
}

// resetTables leaves room 1 booked and room 2 vacant. There is no room 3.
func (db *database) resetTables(t *testing.T) {
	tx, err := db.BeginTx(t.Context(), nil)
	must(t, err)
	for _, statement := range []string{
		"DELETE FROM request", "DELETE FROM booking", "DELETE FROM room", "INSERT INTO room VALUES (1, 1), (2, 1)", "INSERT INTO booking VALUES (1, 1)",
	} {
		_, err := tx.ExecContext(t.Context(), statement)
		must(t, err)
	}
	must(t, tx.Commit())
}

// way is how a transaction runs.
type way string

const (
	direct way = "directly"
	branch way = "as a branch"
	block  way = "in a block"
)

type transaction struct {
	way        way
	statements []item
	aborts     bool
}

func (db *database) generate(random *rand.Rand) (race [2]transaction) {
	ways := []way{branch, branch, branch, direct, block}
	if db.engine == databases.MariaDB { // It cannot run blocks.
		ways = ways[:4]
	}
	room, favorite := 1+random.IntN(3), shapes[random.IntN(len(shapes))]
	for i := range race {
		tx := transaction{way: ways[random.IntN(len(ways))], aborts: i == 0 && random.IntN(8) == 0}
		for n := range 1 + random.IntN(3) {
			s := shapes[random.IntN(len(shapes))]
			if n == 0 && random.IntN(2) == 0 { // Requests of one kind are the most common race.
				s = favorite
			}
			if s.postgres != "" && db.engine == databases.Postgres {
				s.sql = s.postgres
			}
			it := item{SQL: db.dialect(strings.ReplaceAll(s.sql, "{id}", fmt.Sprint(10*(i+1)+n)))}
			if random.IntN(6) == 0 {
				room = 1 + random.IntN(3)
			}
			it.Args = slices.Repeat([]any{room}, strings.Count(s.sql, "?"))
			if s.one {
				it.ExpectRows = 1
			}
			if strings.HasPrefix(s.sql, "SELECT") {
				it.Returns = fmt.Sprint("r", n)
			}
			tx.statements = append(tx.statements, it)
		}
		race[i] = tx
	}
	if race[0].way == direct && race[1].way == direct {
		race[1].way = branch
	}
	return race
}

// These are the results of a transaction that fails. One that succeeds has its rows as the result.
const (
	rejected   = "rejected"
	conflicted = "conflicted" // It can be retried, which is always allowed.
)

// outcome is all that the clients of a race can observe.
type outcome struct {
	results [2]string
	tables  string
}

// started is a transaction that has run its statements. end commits it or rolls it back, and reports whether that worked.
type started struct {
	result string
	end    func(commit bool) bool
	err    error
}

type rowsByName map[string][]map[string]int64

func (db *database) start(t *testing.T, tx transaction) started {
	ctx, b := t.Context(), branchOf(tx.statements...)
	decide := func(commit bool) bool {
		if commit {
			must(t, db.participant.Commit(ctx, b))
		} else {
			must(t, db.participant.Abort(ctx, b))
		}
		return true
	}
	if tx.way == branch {
		vote, err := db.participant.Prepare(ctx, b)
		switch {
		case err != nil:
			return started{err: err}
		case vote.Retry:
			return started{result: conflicted}
		case vote.Kind == txn.VoteAbort:
			return started{result: rejected}
		case vote.Kind != txn.VoteCommit:
			decide = nil
		}
		rows := rowsByName{}
		if vote.Result != "" {
			err = json.Unmarshal([]byte(vote.Result), &rows)
		}
		return started{fmt.Sprint(rows), decide, err}
	}
	conn, err := db.Conn(ctx)
	if err != nil {
		return started{err: err}
	}
	run := func(statements ...string) error {
		for _, statement := range statements {
			if _, err := conn.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		return nil
	}
	template := db.template.Fill(b.TxID)
	if tx.way == direct {
		template.Begin, template.Prepare, template.Rollback = nil, nil, nil
	}
	if err := run(append([]string{"BEGIN"}, template.Begin...)...); err != nil {
		return started{err: errors.Join(err, conn.Close())}
	}
	rows, err := runStatements(ctx, conn, tx.statements)
	if err == nil {
		err = run(template.Prepare...)
	}
	switch {
	case err != nil:
		for _, statement := range template.Rollback {
			_ = run(statement) // The protocol ignores these errors.
		}
		return started{result: failure(err), err: errors.Join(run("ROLLBACK"), conn.Close())}
	case tx.way == block:
		return started{fmt.Sprint(rows), decide, errors.Join(run("ROLLBACK"), conn.Close())}
	}
	return started{result: fmt.Sprint(rows), end: func(commit bool) bool {
		defer conn.Close()
		return run(map[bool]string{true: "COMMIT", false: "ROLLBACK"}[commit]) == nil
	}}
}

func failure(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); mysqlerr.Retryable(err) || ok && strings.HasPrefix(pg.Code, "40") {
		return conflicted
	}
	return rejected
}

func runStatements(ctx context.Context, conn *sql.Conn, statements []item) (rowsByName, error) {
	all := rowsByName{}
	for _, it := range statements {
		if it.Returns != "" {
			var v int64
			switch err := conn.QueryRowContext(ctx, it.SQL, it.Args...).Scan(&v); {
			case errors.Is(err, sql.ErrNoRows):
				all[it.Returns] = nil
			case err != nil:
				return nil, err
			default:
				all[it.Returns] = []map[string]int64{{"v": v}}
			}
			continue
		}
		result, err := conn.ExecContext(ctx, it.SQL, it.Args...)
		if err != nil {
			return nil, err
		}
		if n, _ := result.RowsAffected(); it.ExpectRows != 0 && n != int64(it.ExpectRows) {
			return nil, errors.New("unexpected row count")
		}
	}
	return all, nil
}

// finish ends a transaction and returns its result.
func (s started) finish(t *testing.T, tx transaction) string {
	must(t, s.err)
	if s.end != nil && !s.end(!tx.aborts) {
		return conflicted
	}
	return s.result
}

// hasLockWait reports whether any session of the server waits for a row or a transaction.
func (db *database) hasLockWait(t *testing.T) (waits bool) {
	if list, ok := map[databases.Engine]string{
		databases.Postgres: "pg_locks WHERE NOT granted", databases.MySQL: "performance_schema.data_lock_waits",
	}[db.engine]; ok {
		must(t, db.QueryRowContext(t.Context(), "SELECT EXISTS (SELECT 1 FROM "+list+")").Scan(&waits))
		return waits
	}
	var status string
	must(t, db.QueryRowContext(t.Context(), "SHOW ENGINE INNODB STATUS").Scan(new(string), new(string), &status))
	return strings.Contains(status, "TRX HAS BEEN WAITING")
}

// run runs a race, and reports whether its second transaction had to wait.
func (db *database) run(t *testing.T, race [2]transaction) (o outcome, waited bool) {
	db.resetTables(t)
	first, second := db.start(t, race[0]), make(chan started, 1)
	go func() { second <- db.start(t, race[1]) }()
	poll.Until(t, "the second transaction to finish or wait", func() bool {
		waited = len(second) == 0 && db.hasLockWait(t)
		return waited || len(second) > 0
	})
	o.results[0] = first.finish(t, race[0])
	o.results[1] = (<-second).finish(t, race[1])
	o.tables = db.contents(t)
	return o, waited
}

// runSerially runs a race's transactions one after another, except those that conflicted in the outcome got.
func (db *database) runSerially(t *testing.T, race [2]transaction, got outcome, order ...int) outcome {
	db.resetTables(t)
	for _, i := range order {
		if got.results[i] != conflicted {
			got.results[i] = db.start(t, race[i]).finish(t, race[i])
		}
	}
	got.tables = db.contents(t)
	return got
}

func (db *database) contents(t *testing.T) (text string) {
	rows, err := db.QueryContext(t.Context(), "SELECT 'room', id, free FROM room UNION ALL SELECT 'booking', id, room FROM booking"+
		" UNION ALL SELECT 'request', id, room FROM request ORDER BY 1, 2")
	must(t, err)
	defer rows.Close()
	for rows.Next() {
		var table, id, value string
		must(t, rows.Scan(&table, &id, &value))
		text += fmt.Sprintf("%s(%s, %s) ", table, id, value)
	}
	must(t, rows.Err())
	return text
}

// compareRaces checks that each race ends as it does without decree, or as if its transactions had not overlapped.
func compareRaces(t *testing.T, db *database, random *rand.Rand, n int) {
	db.createTables(t)
	waits, equal := 0, 0
	for i := range n {
		race := db.generate(random)
		got, waited := db.run(t, race)
		alone := race
		alone[0].way, alone[1].way = direct, direct
		want, _ := db.run(t, alone)
		if waited {
			waits++
		}
		if got == want {
			equal++
		} else if got != db.runSerially(t, alone, got, 0, 1) && got != db.runSerially(t, alone, got, 1, 0) {
			t.Errorf("race %d has an outcome that the server alone does not allow\nfirst:  %+v\nsecond: %+v\nwith decree: %+v\nwithout:     %+v", i, race[0], race[1], got, want)
		}
	}
	t.Logf("%d races: %d with a lock wait, %d with the same outcome as without decree", n, waits, equal)
}
