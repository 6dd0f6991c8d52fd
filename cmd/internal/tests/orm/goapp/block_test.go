package main

// These tests cover what is particular to database/sql and GORM. The scenario suite in the
// parent directory covers what all stacks share.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"gorm.io/gorm"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/transport/branch/decreegorm"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

var binary string // set once by TestMain

func TestMain(m *testing.M) {
	os.Exit(testcluster.Main(&binary, func() int { return databases.Run(m) }))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openShop registers "orders" and "billing" on PostgreSQL, and "stock" on MariaDB or MySQL.
func openShop(t *testing.T) gormStack {
	pools := sqlStack{dbs: decreesql.Databases{}, mysql: map[string]bool{"stock": true}}
	var participants strings.Builder
	for _, name := range []string{"orders", "billing", "stock"} {
		server, sqlDriver, driver := databases.Shared(t, databases.Postgres), "pgx", "postgres"
		if pools.mysql[name] {
			options := databases.Options{Settings: map[string]string{"innodb_rollback_on_timeout": "ON"}}
			server, sqlDriver, driver = databases.ForTest(t, databases.MySQLOrMariaDB(), options), "mysql", "mysql"
		}
		database := databases.FreshDatabase(t, server)
		check(t, server.Exec(t.Context(), database, "CREATE TABLE item (id bigint PRIMARY KEY, note varchar(200) NOT NULL)"))
		pool, err := sql.Open(sqlDriver, server.DSN(database))
		check(t, err)
		pool.SetMaxOpenConns(1) // Every test then inherits the session that the one before it left.
		t.Cleanup(func() { check(t, pool.Close()) })
		pools.dbs[name] = pool
		variable := strings.ToUpper(name) + "_DSN"
		t.Setenv(variable, server.DSN(database))
		fmt.Fprintf(&participants, "%s: {driver: %s, dsn: 'env:%s', catalogue: {}}\n", name, driver, variable)
	}
	file := filepath.Join(t.TempDir(), "participants.yaml")
	check(t, os.WriteFile(file, []byte(participants.String()), 0o600))
	t.Setenv("PATH", filepath.Dir(binary)+string(os.PathListSeparator)+os.Getenv("PATH"))
	pools.decree = startDecree(t, file)
	shop, err := openGORM(pools)
	check(t, err)
	return shop.(gormStack)
}

func create(db *gorm.DB, id int64) error { return db.Create(&item{ID: id, Note: "tea"}).Error }

// Each of these functions writes row id, and may write row id+1, which must never remain.
var blocks = map[string]struct {
	work  func(db *gorm.DB, id int64) error
	fails string // a part of the error; empty if the block commits
}{
	"default transaction of a write": {work: create},
	"nested transaction": {work: func(db *gorm.DB, id int64) error {
		return db.Transaction(func(db *gorm.DB) error { return create(db, id) })
	}},
	"batches": {work: func(db *gorm.DB, id int64) error {
		return db.CreateInBatches([]item{{ID: id}, {ID: -id}}, 1).Error
	}},
	"failed statement in a nested transaction": {work: func(db *gorm.DB, id int64) error {
		err := create(db, id)
		if db.Transaction(func(db *gorm.DB) error { return errors.Join(create(db, id+1), create(db, id)) }) == nil {
			return errors.New("the duplicate was accepted")
		}
		return err
	}},
	"ignored error": {fails: "the function returned no error", work: func(db *gorm.DB, id int64) error {
		err := create(db, id)
		_ = create(db, id)
		return err
	}},
	"ignored error before a savepoint": {fails: "the function returned no error", work: func(db *gorm.DB, id int64) error {
		err := create(db, id)
		_ = create(db, id)
		_ = db.Transaction(func(*gorm.DB) error { return errUser })
		return err
	}},
	"manual commit": {fails: "decree ends it", work: func(db *gorm.DB, id int64) error {
		err := create(db, id)
		db.Commit()
		return err
	}},
	"another connection": {fails: "no connection pool", work: func(db *gorm.DB, id int64) error {
		return db.Connection(func(db *gorm.DB) error { return create(db, id) })
	}},
	"manual begin": {fails: gorm.ErrInvalidTransaction.Error(), work: func(db *gorm.DB, id int64) error {
		return create(db.Begin(), id)
	}},
}

// A shopTest runs blocks on "orders" and one other database.
type shopTest struct {
	gormStack
	other  string
	lastID int64
}

func (s *shopTest) newID() int64 {
	s.lastID += 2
	return s.lastID
}

// run writes row id to "orders" and calls work for the other database.
func (s *shopTest) run(t *testing.T, id int64, work func(context.Context, *decreegorm.Tx) error) error {
	_, _, err := decreegorm.Transact(t.Context(), s.decree, only(s.dbs, []string{"orders", s.other}), decreegorm.Options{},
		func(ctx context.Context, tx *decreegorm.Tx) (any, error) {
			check(t, create(tx.DB("orders"), id))
			return nil, work(ctx, tx)
		})
	return err
}

func (s *shopTest) wantRow(t *testing.T, id int64, want bool) {
	t.Helper()
	for _, name := range []string{"orders", s.other} {
		note, err := s.table(name).read(t.Context(), id)
		check(t, err)
		if (note != nil) != want {
			t.Errorf("row %d exists in %s: %t, want %t", id, name, note != nil, want)
		}
	}
}

func TestBlocks(t *testing.T) {
	s := &shopTest{gormStack: openShop(t), other: "billing"}
	t.Run("PostgreSQL", s.testGORM)
	t.Run("pgx", func(t *testing.T) { s.testDriver(t, "pgx") })
	t.Run("pq", func(t *testing.T) { s.testDriver(t, "postgres") })
	t.Run("GORM parity", s.testGORMParity)
	t.Run("pgx pools", s.testPgx)
	t.Run("key", s.testKey)
	t.Run("panic", s.testPanic)
	t.Run("nesting", s.testNesting)
	t.Run("labels", s.testLabelsFindADeclinedOrder)
	t.Run("simulation", s.testSimulation)
	t.Run("prepared statement mode", func(t *testing.T) {
		plain := s.dbs["billing"]
		defer func() { s.dbs["billing"] = plain }()
		s.dbs["billing"] = plain.Session(&gorm.Session{PrepareStmt: true})
		s.testGORM(t)
	})
	s.other = "stock"
	t.Run("simulation with the MySQL driver", s.testSimulation)
	if databases.MySQLOrMariaDB() == databases.MySQL {
		t.Run("MySQL", s.testGORM)
		t.Run("MySQL parity", s.testGORMParity)
		t.Run("MySQL driver", func(t *testing.T) { s.testDriver(t, "mysql") })
	} else {
		t.Run("MariaDB", s.testMariaDB)
	}
}

// testGORM runs each block twice. The first time, another participant votes no after the
// branches are prepared.
func (s *shopTest) testGORM(t *testing.T) {
	overdraw := map[string]any{"ops": []any{map[string]any{"op": "add", "key": "empty", "amount": -1, "min": 0}}}
	for name, block := range blocks {
		t.Run(name, func(t *testing.T) {
			id := s.newID()
			err := s.run(t, id, func(ctx context.Context, tx *decreegorm.Tx) error {
				return errors.Join(block.work(tx.DB(s.other), id), tx.Add(ctx, "bank-a", overdraw))
			})
			var aborted *client.AbortedError
			if err == nil || block.fails == "" && (!errors.As(err, &aborted) || aborted.Reason.Participant != "bank-a") {
				t.Errorf("got %v, want an abort by bank-a", err)
			}
			s.wantRow(t, id, false)

			err = s.run(t, id, func(_ context.Context, tx *decreegorm.Tx) error { return block.work(tx.DB(s.other), id) })
			if (err == nil) != (block.fails == "") || !strings.Contains(fmt.Sprint(err), block.fails) {
				t.Errorf("got the error %v, want %q", err, block.fails)
			}
			s.wantRow(t, id, block.fails == "")
			s.wantRow(t, id+1, false)
		})
	}
}

func (s *shopTest) testKey(t *testing.T) {
	id, runs := s.newID(), 0
	place := func(note string) (item, client.Result, error) {
		return decreegorm.Transact(t.Context(), s.decree, only(s.dbs, []string{"orders", s.other}), decreegorm.Options{Key: "order-1"},
			func(_ context.Context, tx *decreegorm.Tx) (item, error) {
				runs++
				return item{ID: 1<<53 + 1, Note: note}, errors.Join(create(tx.DB("orders"), id), create(tx.DB(s.other), id))
			})
	}
	var rejected *client.Error
	if _, _, err := place(strings.Repeat("x", 5000)); !errors.As(err, &rejected) {
		t.Errorf("a value over the limit: got %v, want a rejection", err)
	}
	s.wantRow(t, id, false)
	first, _, err := place("first")
	check(t, err)
	second, result, err := place("second")
	check(t, err)
	if second != first || !result.Replayed || runs != 2 {
		t.Errorf("the repeated key returned %+v and %+v after %d runs, want %+v after 2", second, result, runs, first)
	}
	s.wantRow(t, id, true)
}

func (s *shopTest) testLabelsFindADeclinedOrder(t *testing.T) {
	id := s.newID()
	overdraw := map[string]any{"ops": []any{map[string]any{"op": "add", "key": "empty", "amount": -1, "min": 0}}}
	options := decreesql.Options{Labels: map[string]string{"shop": "eu"}}
	_, declined, err := decreesql.Transact(t.Context(), s.decree, only(s.pools.dbs, []string{"orders"}), options, func(ctx context.Context, tx *decreesql.Tx) (any, error) {
		tx.Label("order", id)
		return nil, tx.Prepare(ctx, "bank-a", overdraw, nil)
	})
	if !errors.Is(err, client.ErrAborted) {
		t.Fatalf("got %v, want an abort", err)
	}
	order := map[string]string{"shop": "eu", "order": fmt.Sprint(id)}
	submitted, err := s.decree.Submit(t.Context(), client.Transaction{Labels: order, Branches: []client.Branch{client.JSON("courier", 1)}})
	check(t, err)
	var found []string
	for tx, err := range s.decree.List(t.Context(), client.Filter{Labels: order}) {
		check(t, err)
		found = append(found, tx.GetTxid())
	}
	if slices.Sort(found); !slices.Equal(found, slices.Sorted(slices.Values([]string{declined.TxID, submitted.TxID}))) {
		t.Errorf("found %v, want %s and %s", found, declined.TxID, submitted.TxID)
	}
}

func (s *shopTest) testPanic(t *testing.T) {
	id := s.newID()
	var txid string
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, `"misspelled" is not one of the databases`) {
			t.Errorf("recovered %s", got)
		}
		s.wantRow(t, id, false)
		if r, err := s.decree.Inquire(t.Context(), txid); err != nil || r.Outcome != client.Aborted {
			t.Errorf("the transaction is %s (%v), want aborted", r.Outcome, err)
		}
	}()
	_ = s.run(t, id, func(_ context.Context, tx *decreegorm.Tx) error {
		txid = tx.ID()
		return create(tx.DB("misspelled"), id)
	})
}

func (s *shopTest) testNesting(t *testing.T) {
	inner := func(ctx context.Context, db *gorm.DB) error {
		_, _, err := decreegorm.Transact(ctx, s.decree, decreegorm.Databases{"orders": db}, decreegorm.Options{},
			func(context.Context, *decreegorm.Tx) (any, error) { return nil, nil })
		return err
	}
	var blockCtx context.Context
	err := s.run(t, s.newID(), func(ctx context.Context, tx *decreegorm.Tx) error {
		blockCtx = context.WithoutCancel(ctx)
		if err := inner(t.Context(), tx.DB("orders")); !errors.Is(err, decreesql.ErrNested) {
			t.Errorf("with the block's handle: got %v", err)
		}
		return inner(ctx, s.dbs["orders"])
	})
	if !errors.Is(err, decreesql.ErrNested) {
		t.Errorf("with the block's context: got %v", err)
	}
	check(t, inner(blockCtx, s.dbs["orders"])) // Background work may outlive the block.
}

func (s *shopTest) testMariaDB(t *testing.T) {
	_, _, err := decreegorm.Transact(t.Context(), s.decree, s.dbs, decreegorm.Options{}, func(context.Context, *decreegorm.Tx) (any, error) {
		return nil, errors.New("the function ran")
	})
	if !strings.Contains(fmt.Sprint(err), "MariaDB cannot run a decree branch") {
		t.Errorf("got %v, want the reason why MariaDB is rejected", err)
	}
	id := s.newID()
	check(t, errors.Join(create(s.dbs["orders"], id), create(s.dbs["stock"], id)))
	s.wantRow(t, id, true)
}
