package sqlblock

import (
	"database/sql"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMain(m *testing.M) { os.Exit(databases.Run(m)) }

// vectors are the statements of one dialect that the tests of all libraries share.
type vectors struct {
	Ends, Harmless, Invalid []string
	Closes                  []string `json:"closes_all_cursors"`
}

func (v vectors) all() []string { return slices.Concat(v.Ends, v.Closes, v.Harmless, v.Invalid) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readVectors(t *testing.T, dialect string) vectors {
	t.Helper()
	content, err := os.ReadFile("../../../sdk/testdata/sql.json")
	must(t, err)
	var all map[string]vectors
	must(t, json.Unmarshal(content, &all))
	return all[dialect]
}

func TestScreensMatchTheSharedVectors(t *testing.T) {
	v := readVectors(t, "postgres")
	for _, query := range v.all() {
		if got := EndsTransaction(query); got != slices.Contains(v.Ends, query) {
			t.Errorf("EndsTransaction(%q) = %t", query, got)
		}
		if got := ClosesAllCursors(query); got != slices.Contains(v.Closes, query) {
			t.Errorf("ClosesAllCursors(%q) = %t", query, got)
		}
	}
}

// checkOnServer compares a vector with what a server did. A savepoint outlives everything but its transaction.
func (v vectors) checkOnServer(t *testing.T, query string, exec func(string) error) {
	t.Helper()
	must(t, exec("BEGIN"))
	must(t, exec("SAVEPOINT a"))
	if err := exec(query); (err != nil) != slices.Contains(v.Invalid, query) {
		t.Errorf("%q returned %v", query, err)
	}
	if ended := exec("ROLLBACK TO a") != nil; ended != slices.Contains(v.Ends, query) {
		t.Errorf("%q ended the transaction: %t", query, ended)
	}
	must(t, exec("ROLLBACK"))
}

func TestPostgreSQLAgreesWithTheSharedVectors(t *testing.T) {
	tier.From(t, tier.CI)
	server, v := databases.Shared(t, databases.Postgres), readVectors(t, "postgres")
	conn, err := pgx.Connect(t.Context(), server.DSN(databases.FreshDatabase(t, server)))
	must(t, err)
	defer conn.Close(t.Context())
	exec := func(query string) error { return conn.PgConn().Exec(t.Context(), query).Close() }
	for _, query := range v.all() {
		v.checkOnServer(t, query, exec)
		if strings.HasPrefix(query, "PREPARE TRANSACTION") {
			must(t, exec("ROLLBACK PREPARED 'x'"))
		}
		must(t, exec("DEALLOCATE ALL; DROP ROUTINE IF EXISTS f, p"))
	}
}

func TestMariaDBAgreesWithTheSharedVectors(t *testing.T) {
	tier.From(t, tier.CI)
	server, v := databases.Shared(t, databases.MariaDB), readVectors(t, "mysql")
	db, err := sql.Open("mysql", server.DSN(databases.FreshDatabase(t, server)))
	must(t, err)
	defer db.Close()
	db.SetMaxOpenConns(1)
	for _, query := range v.all() {
		v.checkOnServer(t, query, func(query string) error {
			_, err := db.ExecContext(t.Context(), query)
			return err
		})
	}
}

func BenchmarkEndsTransaction(b *testing.B) {
	const update = `UPDATE "account" SET balance = balance + $1, note = 'it''s paid' WHERE id = $2`
	for name, query := range map[string]string{"one": update, "two": update + "; /* again */ " + update + ";"} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				EndsTransaction(query)
			}
		})
	}
}
