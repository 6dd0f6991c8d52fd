package decreesql_test

// These tests check that the function's transaction behaves like any other, except that the session
// sees every statement error. The server would otherwise prepare a partial branch (R8).

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
)

// A no vote has a reason and leaves nothing behind. The server itself would prepare each branch
// here whose function ignores an error.
func TestAbortVoteLeavesNothingBehind(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	s.Exec("INSERT INTO item VALUES ('taken')")
	swallowed := func(statements ...string) func(context.Context, *sql.Tx) error {
		return func(ctx context.Context, tx *sql.Tx) error {
			for _, statement := range statements {
				_, _ = tx.ExecContext(ctx, statement)
			}
			return kit.Sell("more")(ctx, tx)
		}
	}
	for name, c := range map[string]struct {
		work func(context.Context, *sql.Tx) error
		says string
	}{
		"the function refuses": {func(ctx context.Context, tx *sql.Tx) error {
			return errors.Join(kit.Sell("a")(ctx, tx), errors.New("no credit"))
		}, "no credit"},
		"a statement fails":                {kit.Sell("taken"), "1062"},
		"an error is swallowed":            {swallowed("INSERT INTO item VALUES ('taken')"), "1062"},
		"a syntax error is swallowed":      {swallowed("INSERT INTO item SET"), "1064"},
		"a statement that commits":         {swallowed("CREATE TABLE extra (n INT)"), "1399"},
		"an explicit COMMIT":               {swallowed("COMMIT"), "1399"},
		"an error with arguments":          {func(ctx context.Context, tx *sql.Tx) error { _ = kit.Sell("taken")(ctx, tx); return nil }, "1062"},
		"an error of a prepared statement": {preparedStatement, "1062"},
		"an error among the rows":          {failingRows, "1690"},
		"an error of one row":              {failingRow, "1690"},
		"an error in rows left unread": {func(ctx context.Context, tx *sql.Tx) error {
			_, _ = tx.QueryContext(ctx, secondFails) // never closed
			return nil
		}, "1690"},
		"an argument that cannot be sent": {func(ctx context.Context, tx *sql.Tx) error {
			_, _ = tx.ExecContext(ctx, "INSERT INTO item VALUES (?)", struct{}{})
			return nil
		}, "unsupported type"},
		"the function rolls back": {func(ctx context.Context, tx *sql.Tx) error {
			defer tx.Rollback()
			return kit.Sell("b")(ctx, tx)
		}, "rolled its transaction back"},
		"the function commits": {func(ctx context.Context, tx *sql.Tx) error {
			return errors.Join(kit.Sell("c")(ctx, tx), tx.Commit())
		}, "decree ends it"},
		"the function commits and ignores the error": {func(ctx context.Context, tx *sql.Tx) error {
			err := kit.Sell("d")(ctx, tx)
			_ = tx.Commit()
			return err
		}, "decree ends it"},
	} {
		t.Run(name, func(t *testing.T) { s.Refuses(t, c.work, c.says) })
	}
}

func preparedStatement(ctx context.Context, tx *sql.Tx) error {
	statement, err := tx.PrepareContext(ctx, "INSERT INTO item VALUES (?)")
	if err != nil {
		return err
	}
	defer statement.Close()
	_, err = statement.ExecContext(ctx, "first")
	_, _ = statement.ExecContext(ctx, "taken")
	return err
}

// secondFails returns one row and then fails.
const secondFails = "SELECT EXP(n) FROM (SELECT 1 AS n UNION ALL SELECT 1000) numbers"

func failingRows(ctx context.Context, tx *sql.Tx) error {
	rows, err := tx.QueryContext(ctx, secondFails)
	if err != nil {
		return errors.New("it failed before its rows")
	}
	defer rows.Close()
	for rows.Next() {
	}
	return nil
}

func failingRow(ctx context.Context, tx *sql.Tx) error {
	var n float64
	_ = tx.QueryRowContext(ctx, "SELECT EXP(?)", 1000).Scan(&n)
	return nil
}

// The function can use prepared statements, rows and column types as with the plain driver.
func TestSessionSupportsDriverFeatures(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	s.Exec("CREATE TABLE payment (payer VARCHAR(200) PRIMARY KEY, amount INT NOT NULL DEFAULT 1)")
	b, name := branchtest.Enlisted()
	vote, err := s.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx *sql.Tx) error {
		statement, err := tx.PrepareContext(ctx, "INSERT INTO payment (payer, amount) VALUES (?, ?)")
		if err != nil {
			return err
		}
		defer statement.Close()
		for i, payer := range []string{"a", "b", "c"} {
			result, err := statement.ExecContext(ctx, payer, uint64(i))
			if err != nil {
				return err
			}
			if n, err := result.RowsAffected(); err != nil || n != 1 {
				return fmt.Errorf("%d rows, %w", n, err)
			}
		}
		rows, err := tx.QueryContext(ctx, "SELECT payer, amount FROM payment WHERE amount > ? ORDER BY payer", 0)
		if err != nil {
			return err
		}
		defer rows.Close()
		types, err := rows.ColumnTypes()
		if err != nil {
			return err
		}
		nullable, known := types[1].Nullable()
		if types[0].DatabaseTypeName() != "VARCHAR" || types[1].ScanType().Kind().String() != "int32" || nullable || !known {
			return fmt.Errorf("types %v %v", types[0], types[1])
		}
		got := ""
		for rows.Next() {
			var payer string
			var amount int
			if err := rows.Scan(&payer, &amount); err != nil {
				return err
			}
			got += fmt.Sprint(payer, amount, " ")
		}
		if got != "b1 c2 " {
			return fmt.Errorf("rows %q", got)
		}
		return rows.Err()
	})
	if err != nil || vote != branch.Yes() {
		t.Fatalf("%s, %v; want yes", vote, err)
	}
	s.Prepared(name, true)
}

// Of two deadlocked branches, one votes no and the other is prepared.
func TestDeadlock(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	s.Exec("CREATE TABLE payment (payer VARCHAR(200) PRIMARY KEY, amount INT NOT NULL DEFAULT 1)")
	s.Exec("INSERT INTO payment (payer) VALUES ('x'), ('y')")
	raise := func(payer string) string {
		return "UPDATE payment SET amount = amount + 1 WHERE payer = '" + payer + "'"
	}
	met := make(chan struct{})
	votes := make(chan branch.Vote, 2)
	cross := func(first, second string, arrive func()) {
		b, _ := branchtest.Enlisted()
		vote, err := s.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, raise(first))
			arrive()
			_, _ = tx.ExecContext(ctx, raise(second)) // The victim ignores the error.
			return err
		})
		if err != nil {
			t.Error(err)
		}
		votes <- vote
	}
	go cross("x", "y", func() { met <- struct{}{} })
	go cross("y", "x", func() { <-met })
	yes := 0
	for range 2 {
		if vote := <-votes; vote == branch.Yes() {
			yes++
		} else if !strings.Contains(vote.Reason(), "1213") {
			t.Errorf("%s, want a deadlock", vote)
		}
	}
	if yes != 1 {
		t.Errorf("%d branches were prepared, want one", yes)
	}
	if n := s.Number("SELECT SUM(amount) FROM payment"); n != 2 {
		t.Errorf("%d is visible, want 2", n)
	}
}
