package differential

// Two databases get the same drawn schema. One runs groups of transactions as the coordinator would run a batch, while
// migrations start at any moment. The other repeats each transaction alone, and each migration, in the order in which they
// took effect. All results and tables must then agree.

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

const groupsPerSchema = 30

// observer turns results into text in which each value of an o_ column is the number of its first appearance.
type observer struct {
	*database
	seen map[string]int
}

func (o observer) row(values map[string]any) (text string) {
	for _, column := range slices.Sorted(maps.Keys(values)) {
		value := fmt.Sprint(values[column])
		if strings.HasPrefix(column, "o_") && values[column] != nil {
			if o.seen[column+value] == 0 {
				o.seen[column+value] = len(o.seen) + 1
			}
			value = fmt.Sprint("#", o.seen[column+value])
		}
		text += column + "=" + value + " "
	}
	return text
}

func (o observer) result(t *testing.T, result string) (text string) {
	var tables map[string][]map[string]any
	if result != "" {
		must(t, json.Unmarshal([]byte(result), &tables))
	}
	for _, name := range slices.Sorted(maps.Keys(tables)) {
		for _, values := range tables[name] {
			text += name + ": " + o.row(values)
		}
	}
	return text
}

func (o observer) runAlone(t *testing.T, items []item) string {
	b := branchOf(items...)
	vote, err := o.participant.Prepare(t.Context(), b)
	must(t, err)
	if vote.Kind == txn.VoteAbort {
		return rejected
	} else if vote.Kind == txn.VoteCommit {
		must(t, o.participant.Commit(t.Context(), b))
	}
	return o.result(t, vote.Result)
}

func (o observer) dump(t *testing.T) (text string) {
	rows, err := o.QueryContext(t.Context(), dumpTables)
	must(t, err)
	defer rows.Close()
	for rows.Next() {
		var name, key, n, id, tx, at any
		must(t, rows.Scan(&name, &key, &n, &id, &tx, &at))
		text += fmt.Sprintf("%s %v %v %s\n", name, key, n, o.row(map[string]any{"o_id": id, "o_tx": tx, "o_at": at}))
	}
	must(t, rows.Err())
	return text
}

// twins is the state of one comparison.
type twins struct {
	t             *testing.T
	random        *rand.Rand
	schema        schema
	shared, apart observer
	applied       map[int]bool // by the index of the migration
	story         []string     // what has happened, for a failure's message
	counts        *batchCounts
}

type batchCounts struct{ members, alone, migratedBefore, migratedAfter int }

func compareBatches(t *testing.T, server *databases.Server, random *rand.Rand, schemas int) {
	var counts batchCounts
	for n := range schemas {
		t.Run(strconv.Itoa(n), func(t *testing.T) {
			w := &twins{t: t, random: random, schema: drawSchema(server.Engine(), random), applied: map[int]bool{}, counts: &counts}
			w.story = slices.Clone(w.schema.tables)
			catalogue := w.catalogue(server.Engine())
			w.shared = observer{openWith(t, server, "", catalogue, w.schema.tables...), map[string]int{}}
			w.apart = observer{openWith(t, server, "", catalogue, w.schema.tables...), map[string]int{}}
			for range groupsPerSchema {
				w.runGroup()
			}
			w.compare("the tables", w.shared.dump(t), w.apart.dump(t))
		})
	}
	t.Logf("%+v", counts)
	if counts.members < counts.alone/4 || counts.migratedBefore+counts.migratedAfter == 0 {
		t.Errorf("too few transactions or migrations met a batch: %+v", counts)
	}
}

func returnsRows(sql string) bool {
	return strings.HasPrefix(sql, "SELECT") || strings.Contains(sql, "RETURNING")
}

// catalogue names each statement after its index. Half of them have "batch": true.
func (w *twins) catalogue(engine databases.Engine) map[string]any {
	catalogue := map[string]any{}
	for i, sql := range slices.Concat(w.schema.ordinary, w.schema.unusual) {
		sql = parameter.ReplaceAllString(sql, "?")
		entry := map[string]any{"sql": numbered(engine, sql), "params": []string{"a", "b", "c"}[:strings.Count(sql, "?")]}
		if returnsRows(sql) {
			entry["returns"] = "r"
		}
		if w.random.IntN(2) == 0 {
			entry["batch"] = true
		}
		catalogue[fmt.Sprint("s", i)] = entry
	}
	return catalogue
}

// drawStatement returns a statement by its name, inline with arguments, or inline with literals.
func (w *twins) drawStatement(favorite, position int) (it item) {
	all := slices.Concat(w.schema.ordinary, w.schema.unusual)
	i := pick(w.random, favorite, favorite, w.random.IntN(len(w.schema.ordinary)), w.random.IntN(len(w.schema.ordinary)))
	literals := parameter.ReplaceAllStringFunc(all[i], func(kind string) string {
		switch kind {
		case "{tag}":
			it.Args = append(it.Args, w.random.IntN(200))
		case "{time}":
			it.Args = append(it.Args, pick(w.random, "now", "now()", " NOW", "2026-01-01"))
			return fmt.Sprintf("'%s'", it.Args[len(it.Args)-1])
		default:
			it.Args = append(it.Args, pick(w.random, 1, 1, 1, 2, 3))
		}
		return fmt.Sprint(it.Args[len(it.Args)-1])
	})
	sql := parameter.ReplaceAllString(all[i], "?")
	if returnsRows(sql) {
		it.Returns = fmt.Sprint("r", position)
	}
	switch w.random.IntN(3) {
	case 0:
		it.Name = fmt.Sprint("s", i)
		return it
	case 1:
		sql, it.Args = literals, nil
	}
	it.SQL, it.ExpectRows = w.shared.dialect(sql), pick(w.random, 0, 0, 0, 1)
	return it
}

func (w *twins) runGroup() {
	var members, alone [][]item
	favorite := w.random.IntN(len(w.schema.ordinary) + len(w.schema.unusual))
	for range 2 + w.random.IntN(6) {
		var items []item
		for position := range 1 + w.random.IntN(2) {
			items = append(items, w.drawStatement(favorite, position))
		}
		// The leader's last answer may be outdated, so a driver must also refuse a member in the pass.
		if w.shared.participant.(participants.Batcher).Batchable(branchOf(items...).Payload) || w.random.IntN(2) == 0 {
			members = append(members, items)
		} else {
			alone = append(alone, items)
		}
	}
	for len(members) > 0 {
		failed := w.pass(members)
		if failed == nil {
			break
		}
		for _, i := range slices.Backward(failed) {
			alone, members = append(alone, members[i]), slices.Delete(members, i, i+1)
		}
	}
	for _, items := range alone {
		w.counts.alone++
		w.compare(fmt.Sprintf("alone: %+v", items), w.shared.runAlone(w.t, items), w.apart.runAlone(w.t, items))
	}
}

// pass commits the members as one batch, or returns the indexes of those that have to run alone.
func (w *twins) pass(members [][]item) (failed []int) {
	t, b := w.t, branchOf()
	b.LockTimeout = 10 * time.Second
	var branches []participants.Branch
	for _, items := range members {
		branches = append(branches, branchOf(items...))
	}
	sql, done := w.startMigration()
	var pass participants.Pass
	first := true // the migration took effect before the batch
	err := w.shared.participant.(participants.Batcher).RunBatch(t.Context(), b, branches, func(got participants.Pass) bool {
		if pass = got; sql != "" && pass.Clean() {
			poll.Until(t, "the migration to finish or wait", func() bool { first = len(done) > 0; return first || w.shared.hasTableLockWait(t) })
		}
		return pass.Clean()
	})
	must(t, err)
	if pass.Clean() {
		must(t, w.shared.participant.Commit(t.Context(), b))
	}
	repeatMigration := func(counter *int) {
		if sql != "" && <-done == nil { // It can lose a deadlock, or be impossible with the rows that exist.
			*counter++
			w.story = append(w.story, sql)
			w.apart.exec(t, sql)
		}
	}
	if first {
		repeatMigration(&w.counts.migratedBefore)
	} else {
		defer repeatMigration(&w.counts.migratedAfter)
	}
	if !pass.Clean() {
		return slices.Sorted(slices.Values(slices.Concat(pass.Failed, pass.Blocked)))
	}
	results := append(pass.Results, make([]string, len(members))...)
	for i, items := range members {
		w.counts.members++
		w.compare(fmt.Sprintf("member %d: %+v", i, items), w.shared.result(t, results[i]), w.apart.runAlone(t, items))
	}
	return nil
}

// startMigration sometimes makes or undoes a migration in the shared database. done receives its error.
func (w *twins) startMigration() (sql string, done chan error) {
	i := w.random.IntN(4 * len(w.schema.migrations))
	for _, undo := range slices.Sorted(maps.Keys(w.applied)) { // Most statements would otherwise run alone.
		if w.random.IntN(8) == 0 {
			i = undo
		}
	}
	if i >= len(w.schema.migrations) {
		return "", nil
	}
	m, delay := w.schema.migrations[i], time.Duration(w.random.IntN(3000))*time.Microsecond
	if sql = m.do; w.applied[i] {
		sql = m.undo
		delete(w.applied, i)
	} else {
		w.applied[i] = true
	}
	done = make(chan error, 1)
	migrate := func() {
		time.Sleep(delay)
		_, err := w.shared.ExecContext(w.t.Context(), sql)
		done <- err
	}
	if m.unlocked {
		migrate()
	} else {
		go migrate()
	}
	return sql, done
}

func (db *database) hasTableLockWait(t *testing.T) (waits bool) {
	if db.engine != databases.Postgres {
		const query = "SELECT EXISTS (SELECT 1 FROM information_schema.processlist WHERE state = 'Waiting for table metadata lock')"
		must(t, db.QueryRowContext(t.Context(), query).Scan(&waits))
	}
	return waits || db.hasLockWait(t)
}

func (w *twins) compare(what, shared, apart string) {
	if w.story = append(w.story, what+" -> "+shared); shared != apart {
		w.t.Fatalf("%s\nwith separate transactions, that is:\n%s", strings.Join(w.story, "\n"), apart)
	}
}
