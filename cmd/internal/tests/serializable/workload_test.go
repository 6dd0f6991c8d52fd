package serializable

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

const (
	listTable = `CREATE TABLE list (key int PRIMARY KEY, ids int[] NOT NULL)`
	appendSQL = `INSERT INTO list VALUES ($1, ARRAY[$2::int]) ON CONFLICT (key) DO UPDATE SET ids = list.ids || excluded.ids`
	// readSQL returns a JSON object with the length and the last element of each list in a range.
	readSQL = `SELECT coalesce(json_object_agg(key, ARRAY[cardinality(ids), ids[cardinality(ids)]]), '{}')::text AS lists` +
		` FROM list WHERE key BETWEEN $1 AND $2`

	// Transactions use a window of keys that moves on, so that range reads also conflict with inserts.
	window         = 12
	attemptsPerKey = 8
	// attemptTimeout frees the locks of a transaction whose commit was lost in a failover.
	attemptTimeout = 5 * time.Second
)

var listCatalogue = map[string]any{
	"append": map[string]any{"sql": appendSQL, "params": []any{"key", "id"}},
	"read":   map[string]any{"sql": readSQL, "params": []any{"from", "to"}, "returns": "found"},
}

// operation appends the transaction's ID to the list at from, or reads the lists in a range.
type operation struct {
	append   bool
	from, to int
}

// A mode says who runs a branch, and when.
type mode int

const (
	byApplication mode = iota
	preparedEarly      // by decree, while the block is still running
	atCommit           // by decree; a transaction that has only such branches is submitted
)

// branch is a transaction's work in one database.
type branch struct {
	database   int
	mode       mode
	operations []operation
}

// workload runs random transactions and records them.
type workload struct {
	client    *client.Client
	databases []database
	commits   atomic.Int64

	mu      sync.Mutex
	history []transaction // guarded by mu; the first is unused
	clock   int           // guarded by mu
}

// plan returns one to three branches. A third of the transactions only read.
func (w *workload) plan(random *rand.Rand, id int) (branches []branch) {
	style, readOnly, always := random.IntN(3), random.IntN(3) == 0, random.IntN(len(w.databases))
	for i := range w.databases {
		if i != always && random.IntN(3) == 0 {
			continue
		}
		b := branch{database: i, mode: []mode{byApplication, atCommit, mode(random.IntN(3))}[style]}
		for range 1 + random.IntN(2) {
			key := id/attemptsPerKey + random.IntN(window)
			b.operations = append(b.operations, operation{!readOnly && random.IntN(2) == 0, key, key + random.IntN(2)*random.IntN(8)})
		}
		branches = append(branches, b)
	}
	return branches
}

// attempt runs one transaction without retries, and finds out its outcome.
func (w *workload) attempt(ctx context.Context, random *rand.Rand) error {
	w.mu.Lock()
	w.clock++
	id, tx := len(w.history), transaction{began: w.clock}
	w.history = append(w.history, tx)
	w.mu.Unlock()

	branches := w.plan(random, id)
	found := make([][]string, len(w.databases)) // the results of each database's reads
	result, err := w.run(ctx, id, branches, found)
	if unknown := (*client.UnknownError)(nil); errors.As(err, &unknown) {
		result, err = w.inquire(ctx, unknown.TxID)
		if err != nil {
			return err
		}
	}
	if result.Damage != client.NoDamage {
		return result.Err()
	}
	if tx.committed = result.Outcome == client.Committed; tx.committed {
		for _, b := range branches {
			if err := w.record(&tx, b, found[b.database], result); err != nil {
				return fmt.Errorf("transaction %s: %w", result.TxID, err)
			}
		}
		w.commits.Add(1)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.clock++
	tx.ended = w.clock
	w.history[id] = tx
	return nil
}

func (w *workload) inquire(ctx context.Context, txid string) (r client.Result, err error) {
	err = poll.Wait(ctx, "the outcome of "+txid, func() (bool, error) {
		r, _ = w.client.Inquire(ctx, txid)
		return r.Outcome != client.Undecided, nil
	})
	return r, err
}

func (w *workload) run(ctx context.Context, id int, branches []branch, found [][]string) (client.Result, error) {
	own, submitted := decreesql.Databases{}, client.Transaction{Timeout: attemptTimeout}
	for _, b := range branches {
		switch db := w.databases[b.database]; b.mode {
		case byApplication:
			own[db.name] = db.pool
		case atCommit:
			submitted.Branches = append(submitted.Branches, client.JSON(db.name, b.payload(id)))
		}
	}
	if len(submitted.Branches) == len(branches) {
		return w.client.Submit(ctx, submitted)
	}
	options := decreesql.Options{Isolation: sql.LevelSerializable, Timeout: attemptTimeout}
	_, result, err := decreesql.Transact(ctx, w.client, own, options, func(ctx context.Context, tx *decreesql.Tx) (_ any, err error) {
		for _, b := range branches {
			switch name := w.databases[b.database].name; b.mode {
			case byApplication:
				found[b.database], err = b.runOn(ctx, tx.DB(name), id)
			case preparedEarly:
				err = tx.Prepare(ctx, name, b.payload(id), nil)
			case atCommit:
				err = tx.Add(ctx, name, b.payload(id))
			}
			if err != nil {
				break
			}
		}
		return nil, err
	})
	return result, err
}

func (b branch) runOn(ctx context.Context, tx *sql.Tx, id int) (found []string, err error) {
	found = make([]string, len(b.operations))
	for i, o := range b.operations {
		if o.append {
			_, err = tx.ExecContext(ctx, appendSQL, o.from, id)
		} else {
			err = tx.QueryRowContext(ctx, readSQL, o.from, o.to).Scan(&found[i])
		}
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

func (b branch) payload(id int) map[string]any {
	var statements []any
	for i, o := range b.operations {
		if o.append {
			statements = append(statements, map[string]any{"name": "append", "args": []int{o.from, id}})
		} else {
			statements = append(statements, map[string]any{"name": "read", "args": []int{o.from, o.to}, "returns": "read" + strconv.Itoa(i)})
		}
	}
	return map[string]any{"statements": statements}
}

// record adds the operations of a committed branch to tx. A range read also reads each row that it did not find.
func (w *workload) record(tx *transaction, b branch, found []string, result client.Result) error {
	for i, o := range b.operations {
		if o.append {
			tx.appends = append(tx.appends, row{b.database, o.from})
			continue
		}
		var text string
		if b.mode == byApplication {
			text = found[i]
		} else {
			var returned map[string][1]struct{ Lists string }
			if err := result.Results.JSON(w.databases[b.database].name, &returned); err != nil {
				return err
			}
			text = returned["read"+strconv.Itoa(i)][0].Lists
		}
		var lists map[int][2]int
		if err := json.Unmarshal([]byte(text), &lists); err != nil {
			return err
		}
		for key := o.from; key <= o.to; key++ {
			tx.reads = append(tx.reads, read{row{b.database, key}, lists[key][0], lists[key][1]})
		}
	}
	return nil
}

// lists returns the contents of all databases.
func (w *workload) lists(ctx context.Context) (map[row][]int, error) {
	all := map[row][]int{}
	for i, db := range w.databases {
		var text []byte
		var lists map[int][]int
		err := db.pool.QueryRowContext(ctx, `SELECT json_object_agg(key, ids) FROM list`).Scan(&text)
		if err = errors.Join(err, json.Unmarshal(text, &lists)); err != nil {
			return nil, err
		}
		for key, list := range lists {
			all[row{i, key}] = list
		}
	}
	return all, nil
}
