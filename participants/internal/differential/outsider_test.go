package differential

// An application without decree takes one lock, and a second one while a batch is waiting or busy. Each member needs at
// most one of those locks, so separate transactions cannot deadlock with the application, which a second run confirms.
// The batch must not either, and all results must be those of running it before or after the application.

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// deadlockTimeout is PostgreSQL's setting. InnoDB looks for a deadlock at once.
const deadlockTimeout = 200 * time.Millisecond

// encounter is an application's transaction, and the members that run beside it.
type encounter struct {
	first, second string // the application's statements
	pause         bool   // before the second, a waiting session gets the time for its own search for a deadlock
	members       [][]item
}

// contested lists locks as the application's statement that takes one, and the members' statements that need it. The
// accounts 1 to 3 are left for the application's second statement.
func contested(engine databases.Engine) [][]string {
	share, upsert := " LOCK IN SHARE MODE", " ON DUPLICATE KEY UPDATE n = n * 2"
	if engine == databases.Postgres {
		share, upsert = " FOR SHARE", " ON CONFLICT (id) DO UPDATE SET n = item.n * 2"
	}
	const update = "UPDATE item SET n = n * 2 WHERE id = 1"
	return [][]string{
		{"UPDATE account SET n = n + 1 WHERE id = 4", "UPDATE account SET n = n * 2 WHERE id = 4"},
		{"UPDATE item SET n = n + 1 WHERE id = 1", update, update, "UPDATE item SET n = n * 2 WHERE code = 10", "INSERT INTO item VALUES (1, 10, 0)" + upsert},
		{"SELECT n FROM item WHERE id = 1 FOR UPDATE", update, "INSERT INTO part VALUES ({tag}, 1)", "SELECT n FROM item WHERE id = 1 FOR UPDATE"},
		{"SELECT 0 FROM item WHERE code = 10" + share, update, "UPDATE item SET code = 11 WHERE id = 1"},
		{"SELECT 0 FROM part WHERE id >= 0 FOR UPDATE", "INSERT INTO part VALUES ({tag}, 2)", "DELETE FROM part WHERE id = 0 AND item = 2"},
		{"INSERT INTO item VALUES (3, 30, 1)" + upsert, "INSERT INTO item VALUES (3, 30, 5)" + upsert},
	}
}

func drawEncounter(engine databases.Engine, random *rand.Rand) encounter {
	lock, account := pick(random, contested(engine)...), 1+random.IntN(3)
	e := encounter{first: lock[0], pause: engine == databases.Postgres && random.IntN(2) == 0}
	e.second = fmt.Sprintf(pick(random,
		"UPDATE account SET n = n + 1 WHERE id = %d",
		"SELECT n FROM account WHERE id = %d FOR UPDATE",
		"INSERT INTO log (n) SELECT id FROM account WHERE id <= %d"), account)
	slow := "UPDATE account SET n = n + 3 + SLEEP(0.05) WHERE id = %d"
	if engine == databases.Postgres {
		slow = "UPDATE account SET n = n + 3 WHERE id = %d AND (SELECT pg_sleep(0.05)) IS NOT NULL"
	}
	statements := []string{fmt.Sprintf(pick(random, "UPDATE account SET n = n * 3 WHERE id = %d", slow), account), pick(random, lock[1:]...)}
	for range random.IntN(3) {
		statements = append(statements, pick(random, fmt.Sprintf("UPDATE account SET n = n * 5 WHERE id = %d", 1+random.IntN(3)), "INSERT INTO log (n) VALUES (0)"))
	}
	if random.IntN(3) == 0 {
		random.Shuffle(len(statements), func(i, j int) { statements[i], statements[j] = statements[j], statements[i] })
	} else {
		slices.Reverse(statements[1:])
	}
	for i, sql := range statements {
		it := item{SQL: strings.ReplaceAll(sql, "{tag}", fmt.Sprint(i+1))}
		if returnsRows(sql) {
			it.Returns = "r"
		}
		e.members = append(e.members, []item{it})
	}
	return e
}

func compareOutsiders(t *testing.T, server *databases.Server, random *rand.Rand, encounters int) {
	generated := "int AUTO_INCREMENT"
	setup := []string{}
	if server.Engine() == databases.Postgres {
		generated = "serial"
		setup = append(setup, fmt.Sprintf("DO $$ BEGIN EXECUTE format('ALTER DATABASE %%I SET deadlock_timeout = %d', current_database()); END $$", deadlockTimeout.Milliseconds()))
	}
	db := observer{database: openWith(t, server, "", nil, append(setup,
		"CREATE TABLE account (id int PRIMARY KEY, n int)",
		"CREATE TABLE item (id int PRIMARY KEY, code int UNIQUE, n int)",
		"CREATE TABLE part (id int PRIMARY KEY, item int, FOREIGN KEY (item) REFERENCES item (id))",
		"CREATE TABLE log (id "+generated+" PRIMARY KEY, n int)")...)}
	db.SetMaxIdleConns(0) // The connection that ran the setup has the former deadlock_timeout.
	db.SetMaxIdleConns(4)
	batched := 0
	for range encounters {
		e := drawEncounter(server.Engine(), random)
		var members, alone []int
		var results []string
		got, deadlocked := db.meet(t, e, func() { members, alone, results = db.batchOf(t, e) })
		for _, i := range alone {
			results[i] = db.runAlone(t, e.members[i])
		}
		got = fmt.Sprint(got, results, db.allRows(t))
		if len(members) > 1 {
			batched++
		}
		if _, separately := db.meet(t, e, func() { db.separately(t, e) }); deadlocked || separately {
			t.Fatalf("%+v\nthe application had a deadlock: %t beside the batch, %t beside separate transactions", e, deadlocked, separately)
		}
		before, after := db.serially(t, e, members, alone), db.serially(t, e, nil, slices.Concat(members, alone))
		if got != before && got != after {
			t.Fatalf("%+v\nwith the batch %v, the results are\n%s\nbut with separate transactions\n%s\nor\n%s", e, members, got, before, after)
		}
	}
	if t.Logf("%d of %d encounters had a batch", batched, encounters); batched < encounters/4 {
		t.Error("too few")
	}
}

func (o observer) resetRows(t *testing.T) {
	o.exec(t, "DELETE FROM log", "DELETE FROM part", "DELETE FROM item", "DELETE FROM account",
		"INSERT INTO account VALUES (1, 1), (2, 1), (3, 1), (4, 1), (5, 1)", "INSERT INTO item VALUES (1, 10, 1), (2, 20, 1)", "INSERT INTO part VALUES (0, 2)")
}

func (o observer) allRows(t *testing.T) (text string) {
	rows, err := o.QueryContext(t.Context(), `SELECT concat('account ', id, ' ', n) FROM account UNION ALL SELECT concat('item ', id, ' ', code, ' ', n) FROM item
		UNION ALL SELECT concat('part ', id, ' ', item) FROM part UNION ALL SELECT concat('log ', n) FROM log ORDER BY 1`)
	must(t, err)
	defer rows.Close()
	for rows.Next() {
		var row string
		must(t, rows.Scan(&row))
		text += row + "; "
	}
	must(t, rows.Err())
	return text
}

// application runs the application's transaction, and calls between after its first statement.
func (o observer) application(t *testing.T, e encounter, between func()) (results string, deadlocked bool) {
	tx, err := o.BeginTx(t.Context(), nil)
	must(t, err)
	defer tx.Rollback()
	run := func(sql string) (err error) {
		var n int
		if strings.HasPrefix(sql, "SELECT n") {
			err = tx.QueryRowContext(t.Context(), sql).Scan(&n)
		} else {
			_, err = tx.ExecContext(t.Context(), sql)
		}
		results += fmt.Sprint(n, " ")
		return err
	}
	must(t, run(e.first))
	between()
	err = run(e.second)
	if mysqlerr.Number(err) == mysqlerr.Deadlock || pgerr.Code(err) == pgerr.DeadlockDetected {
		return "", true
	}
	must(t, errors.Join(err, tx.Commit()))
	return results, false
}

// meet starts work after the application's first statement, and the second one once work has ended, waits or sleeps.
func (o observer) meet(t *testing.T, e encounter, work func()) (results string, deadlocked bool) {
	o.resetRows(t)
	var working sync.WaitGroup
	var ended atomic.Bool
	defer working.Wait()
	return o.application(t, e, func() {
		working.Go(func() {
			defer ended.Store(true)
			work()
		})
		waits := false
		poll.Until(t, "the members to end, wait or sleep", func() bool {
			waits = o.hasLockWait(t)
			return waits || ended.Load() || o.hasSleeper(t)
		})
		if waits && e.pause {
			time.Sleep(deadlockTimeout * 5 / 4)
		}
	})
}

func (db *database) hasSleeper(t *testing.T) (sleeps bool) {
	list := "information_schema.processlist WHERE state = 'User sleep'"
	if db.engine == databases.Postgres {
		list = "pg_stat_activity WHERE wait_event = 'PgSleep'"
	}
	must(t, db.QueryRowContext(t.Context(), "SELECT EXISTS (SELECT 1 FROM "+list+")").Scan(&sleeps))
	return sleeps
}

// batchOf commits as many members as it can in one batch. It returns their indexes, those of the others, and the results by index.
func (o observer) batchOf(t *testing.T, e encounter) (members, alone []int, results []string) {
	results = make([]string, len(e.members))
	for i := range e.members {
		members = append(members, i)
	}
	for len(members) > 0 {
		b, branches, pass := branchOf(), []participants.Branch{}, participants.Pass{}
		b.LockTimeout = poll.Timeout
		for _, i := range members {
			branches = append(branches, branchOf(e.members[i]...))
		}
		must(t, o.participant.(participants.Batcher).RunBatch(t.Context(), b, branches, func(got participants.Pass) bool {
			pass = got
			return got.Clean()
		}))
		if pass.Clean() {
			must(t, o.participant.Commit(t.Context(), b))
			for n, result := range pass.Results {
				results[members[n]] = o.result(t, result)
			}
			break
		}
		for _, n := range slices.Backward(slices.Sorted(slices.Values(slices.Concat(pass.Failed, pass.Blocked)))) {
			alone = append(alone, members[n])
			members = slices.Delete(members, n, n+1)
		}
	}
	return members, alone, results
}

func (o observer) separately(t *testing.T, e encounter) {
	var running sync.WaitGroup
	for _, items := range e.members {
		running.Go(func() { o.runAlone(t, items) })
	}
	running.Wait()
}

// serially runs some members, the application and the other members, one after another.
func (o observer) serially(t *testing.T, e encounter, before, after []int) string {
	o.resetRows(t)
	results := make([]string, len(e.members))
	for _, i := range before {
		results[i] = o.runAlone(t, e.members[i])
	}
	got, _ := o.application(t, e, func() {})
	for _, i := range after {
		results[i] = o.runAlone(t, e.members[i])
	}
	return fmt.Sprint(got, results, o.allRows(t))
}
