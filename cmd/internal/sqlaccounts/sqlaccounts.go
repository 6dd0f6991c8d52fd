// Package sqlaccounts keeps a table of accounts in PostgreSQL, MariaDB or MySQL, for the transfers of
// "decree bench" and of the bank test. It builds the participant's registration and payloads, and lists
// its prepared branches without asking decree.
package sqlaccounts

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	_ "github.com/go-sql-driver/mysql" // MariaDB and MySQL
	_ "github.com/jackc/pgx/v5/stdlib" // PostgreSQL
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/statements"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// auditConnections bounds the audit's own connections to a database, to limit its load.
const auditConnections = 2

// Table creates the table that holds a store's accounts.
const Table = `CREATE TABLE account (id varchar(64) PRIMARY KEY, balance bigint NOT NULL)`

// dialect is what differs between the databases.
type dialect struct {
	driver   string // the name of decree's driver
	numbered bool   // parameters are $1, $2 and so on, and not ?
	prepared func(ctx context.Context, db *sql.DB) (names []BranchName, err error)
}

// BranchName is a branch's name in a database. OK is false if the name is not in decree's format.
type BranchName struct {
	Branch marker.Branch
	OK     bool
	Text   string
}

// postgres returns the PostgreSQL dialect. GIDs are server-wide, so it filters prepared
// transactions by the current database.
func postgres() dialect {
	return dialect{driver: "postgres", numbered: true, prepared: func(ctx context.Context, db *sql.DB) ([]BranchName, error) {
		const list = `SELECT gid FROM pg_prepared_xacts WHERE database = current_database()`
		return Query(ctx, db, list, func(row *sql.Rows) (n BranchName, err error) {
			err = row.Scan(&n.Text)
			n.Branch, n.OK = marker.ParseGID(n.Text)
			return n, err
		})
	}}
}

// mysql returns the dialect for MySQL and MariaDB. It lists the prepared transactions of the whole
// server, because XA transactions are not tied to a database.
func mysql() dialect {
	return dialect{driver: "mysql", prepared: func(ctx context.Context, db *sql.DB) ([]BranchName, error) {
		return Query(ctx, db, `XA RECOVER`, func(row *sql.Rows) (n BranchName, err error) {
			var format, gtrid, bqual int
			if err := row.Scan(&format, &gtrid, &bqual, &n.Text); err != nil {
				return n, err
			}
			if gtrid+bqual == len(n.Text) {
				n.Branch, n.OK = marker.ParseXID(marker.XID{GTRID: n.Text[:gtrid], BQUAL: n.Text[gtrid:]})
			}
			return n, nil
		})
	}}
}

// catalogue returns the named statements that branches use.
func (d dialect) catalogue() map[string]statements.Entry {
	entry := func(text string, params ...string) statements.Entry {
		for n := range params {
			if d.numbered {
				text = strings.Replace(text, "?", fmt.Sprintf("$%d", n+1), 1)
			}
		}
		return statements.Entry{SQL: text, Params: params, ExpectRows: new(int64(1))}
	}
	return map[string]statements.Entry{
		"open":   entry(`INSERT INTO account (id, balance) VALUES (?, ?)`, "account", "amount"),
		"debit":  entry(`UPDATE account SET balance = balance - ? WHERE id = ? AND balance >= ?`, "amount", "account", "amount"),
		"credit": entry(`UPDATE account SET balance = balance + ? WHERE id = ?`, "amount", "account"),
	}
}

// Query runs text and returns what read makes of each row.
func Query[T any](ctx context.Context, db interface {
	QueryContext(context.Context, string, ...any) (*sql.Rows, error)
}, text string, read func(*sql.Rows) (T, error)) ([]T, error) {
	rows, err := db.QueryContext(ctx, text)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var all []T
	for rows.Next() {
		one, err := read(rows)
		if err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	return all, rows.Err()
}

// Store is an SQL participant that keeps accounts in a table. It is safe for concurrent use.
type Store struct {
	dialect
	name      string
	reference string  // to the DSN, as the nodes read it
	DB        *sql.DB // the audit's own connections
	accept    []string
}

// Database is the name of a store's database on its server.
const Database = "bank"

// Open creates an account store in a new database on a server that no other store uses. Nodes
// connect to address, or to the server's socket if address is empty. They read the DSN from a file,
// as they would a secret.
func Open(ctx context.Context, c *localcluster.Cluster, name string, server *databases.Server, address string) (*Store, error) {
	if err := server.Create(ctx, Database); err != nil {
		return nil, err
	}
	own := server.DSN(Database)
	if address == "" {
		return open(ctx, c, name, server.Engine(), own, own)
	}
	return open(ctx, c, name, server.Engine(), own, server.DSNAt(address, Database))
}

// Attach returns an account store for a database that already has an [Table]. The nodes
// read their DSN from dsnFile and the audit reads db, so a test can move the two separately. The
// caller closes db. The store's registration accepts the named findings.
func Attach(name string, engine databases.Engine, dsnFile string, db *sql.DB, accept ...string) *Store {
	if engine == databases.Postgres {
		return &Store{postgres(), name, "file:" + dsnFile, db, accept}
	}
	return &Store{mysql(), name, "file:" + dsnFile, db, accept}
}

func open(ctx context.Context, c *localcluster.Cluster, name string, engine databases.Engine, auditDSN, nodeDSN string) (*Store, error) {
	secret := c.Path(name + ".dsn")
	if err := os.WriteFile(secret, []byte(nodeDSN+"\n"), 0o600); err != nil {
		return nil, err
	}
	s, err := New(ctx, engine, auditDSN, name, "file:"+secret)
	if err != nil {
		return nil, err
	}
	c.OnClose(s.DB.Close)
	return s, nil
}

// New creates the table of accounts in the database at dsn. reference is how the nodes read their own
// DSN, such as "env:NAME". The caller closes DB.
func New(ctx context.Context, engine databases.Engine, dsn, name, reference string) (*Store, error) {
	d, sqlDriver := mysql(), "mysql"
	if engine == databases.Postgres {
		d, sqlDriver = postgres(), "pgx"
	}
	db, err := sql.Open(sqlDriver, dsn)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(auditConnections)
	db.SetMaxIdleConns(-1) // An idle connection would not survive a server crash.
	if _, err := db.ExecContext(ctx, Table); err != nil {
		return nil, errors.Join(fmt.Errorf("create the accounts of %s: %w", name, err), db.Close())
	}
	return &Store{d, name, reference, db, nil}, nil
}

// Name returns the participant's registered name.
func (s *Store) Name() string { return s.name }

// Registration includes a catalogue, so that requests carry no SQL.
func (s *Store) Registration() *decreev1.Participant {
	config := map[string]any{"dsn": s.reference, "catalogue": s.catalogue()}
	if len(s.accept) > 0 {
		config["accept"] = s.accept
	}
	text, err := json.Marshal(config)
	fields := &structpb.Struct{}
	if err == nil {
		err = fields.UnmarshalJSON(text)
	}
	if err != nil {
		panic(fmt.Sprintf("sqlaccounts: the configuration of %s: %v", s.name, err)) // This package defines all of it.
	}
	return &decreev1.Participant{Name: s.name, Driver: s.driver, Config: fields}
}

// Statement refers to a catalogue entry in a payload.
type Statement struct {
	Name string        `json:"name"`
	Args statementArgs `json:"args"`
}

type statementArgs struct {
	Account string `json:"account"`
	Amount  int64  `json:"amount"`
}

// Insert returns the statement that opens an account.
func Insert(account string, balance int64) Statement {
	return Statement{"open", statementArgs{account, balance}}
}

// Add returns the statement that changes a balance. Its branch votes no if the balance would become negative.
func Add(account string, amount int64) Statement {
	if amount < 0 {
		return Statement{"debit", statementArgs{account, -amount}}
	}
	return Statement{"credit", statementArgs{account, amount}}
}

// Payload returns the payload of a branch that runs the statements.
func Payload(all ...Statement) any { return map[string]any{"statements": all} }

// PreparedNames lists the prepared transactions, whoever has prepared them.
func (s *Store) PreparedNames(ctx context.Context) ([]BranchName, error) {
	return s.prepared(ctx, s.DB)
}

// Prepared lists the cluster's prepared branches. Any other prepared transaction is an error.
func (s *Store) Prepared(ctx context.Context, cluster string) ([]marker.Branch, error) {
	names, err := s.PreparedNames(ctx)
	if err != nil {
		return nil, err
	}
	var held []marker.Branch
	for _, n := range names {
		if !n.OK || n.Branch.Cluster != cluster {
			return nil, fmt.Errorf("%s holds prepared transaction %q, which does not belong to the cluster", s.name, n.Text)
		}
		held = append(held, n.Branch)
	}
	return held, nil
}
