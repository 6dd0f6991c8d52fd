package bank

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"

	_ "github.com/go-sql-driver/mysql" // MariaDB and MySQL
	_ "github.com/jackc/pgx/v5/stdlib" // PostgreSQL

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/statements"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// auditConnections bounds the audit's own connections to a database, to limit its load.
const auditConnections = 2

// AccountTable creates the table that holds a store's accounts.
const AccountTable = `CREATE TABLE account (id varchar(64) PRIMARY KEY, balance bigint NOT NULL)`

// dialect is what differs between the databases.
type dialect struct {
	driver   string // the name of decree's driver
	numbered bool   // parameters are $1, $2 and so on, and not ?
	prepared func(ctx context.Context, db *sql.DB) (names []branchName, err error)
}

// branchName is a branch's name in a database. ok is false if the name is not in decree's format.
type branchName struct {
	branch marker.Branch
	ok     bool
	text   string
}

// postgres returns the PostgreSQL dialect. GIDs are server-wide, so it filters prepared
// transactions by the current database.
func postgres() dialect {
	return dialect{driver: "postgres", numbered: true, prepared: func(ctx context.Context, db *sql.DB) ([]branchName, error) {
		const list = `SELECT gid FROM pg_prepared_xacts WHERE database = current_database()`
		return query(ctx, db, list, func(row *sql.Rows) (n branchName, err error) {
			err = row.Scan(&n.text)
			n.branch, n.ok = marker.ParseGID(n.text)
			return n, err
		})
	}}
}

// mysql returns the dialect for MySQL and MariaDB. It lists the prepared transactions of the whole
// server, because XA transactions are not tied to a database.
func mysql() dialect {
	return dialect{driver: "mysql", prepared: func(ctx context.Context, db *sql.DB) ([]branchName, error) {
		return query(ctx, db, `XA RECOVER`, func(row *sql.Rows) (n branchName, err error) {
			var format, gtrid, bqual int
			if err := row.Scan(&format, &gtrid, &bqual, &n.text); err != nil {
				return n, err
			}
			if gtrid+bqual == len(n.text) {
				n.branch, n.ok = marker.ParseXID(marker.XID{GTRID: n.text[:gtrid], BQUAL: n.text[gtrid:]})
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

// query reads all rows.
func query[T any](ctx context.Context, db interface {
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

// sqlStore keeps its accounts in a table of an SQL database.
type sqlStore struct {
	dialect
	name      string
	reference string // to the DSN, as the nodes read it
	db        *sql.DB
	accept    []string
}

// SQLDatabase is the name of a store's database on its server.
const SQLDatabase = "bank"

// OpenSQL creates an account store in a new database on a server that no other store uses. Nodes
// connect to address, or to the server's socket if address is empty. They read the DSN from a file,
// as they would a secret.
func OpenSQL(ctx context.Context, c *testcluster.Cluster, name string, server *databases.Server, address string) (AccountStore, error) {
	if err := server.Create(ctx, SQLDatabase); err != nil {
		return nil, err
	}
	own := server.DSN(SQLDatabase)
	if address == "" {
		return openSQL(ctx, c, name, server.Engine(), own, own)
	}
	return openSQL(ctx, c, name, server.Engine(), own, server.DSNAt(address, SQLDatabase))
}

// AttachSQL returns an account store for a database that already has an [AccountTable]. The nodes
// read their DSN from dsnFile and the audit reads db, so a test can move the two separately. The
// caller closes db. The store's registration accepts the named findings.
func AttachSQL(name string, engine databases.Engine, dsnFile string, db *sql.DB, accept ...string) AccountStore {
	if engine == databases.Postgres {
		return &sqlStore{postgres(), name, "file:" + dsnFile, db, accept}
	}
	return &sqlStore{mysql(), name, "file:" + dsnFile, db, accept}
}

func openSQL(ctx context.Context, c *testcluster.Cluster, name string, engine databases.Engine, auditDSN, nodeDSN string) (AccountStore, error) {
	secret := c.Path(name + ".dsn")
	if err := os.WriteFile(secret, []byte(nodeDSN+"\n"), 0o600); err != nil {
		return nil, err
	}
	o, err := newSQLStore(ctx, engine, auditDSN, name, "file:"+secret)
	if err != nil {
		return nil, err
	}
	c.OnClose(o.db.Close)
	return o, nil
}

func newSQLStore(ctx context.Context, engine databases.Engine, dsn, name, reference string) (*sqlStore, error) {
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
	if _, err := db.ExecContext(ctx, AccountTable); err != nil {
		return nil, errors.Join(fmt.Errorf("create the accounts of %s: %w", name, err), db.Close())
	}
	return &sqlStore{d, name, reference, db, nil}, nil
}

// Registration includes a catalogue, so that requests carry no SQL.
func (o *sqlStore) Registration() *decreev1.Participant {
	config := map[string]any{"dsn": o.reference, "catalogue": o.catalogue()}
	if len(o.accept) > 0 {
		config["accept"] = o.accept
	}
	return registration(o.name, o.driver, config)
}

// statement refers to a catalogue entry in a payload.
type statement struct {
	Name string        `json:"name"`
	Args statementArgs `json:"args"`
}

type statementArgs struct {
	Account string `json:"account"`
	Amount  int64  `json:"amount"`
}

// Name returns the participant's registered name.
func (o *sqlStore) Name() string { return o.name }

// Payload names one statement of the catalogue for each move.
func (o *sqlStore) Payload(moves []Move, opening bool) any {
	var all []statement
	for _, m := range moves {
		s := statement{"credit", statementArgs{m.Account.Name, m.Amount}}
		switch {
		case opening:
			s.Name = "open"
		case m.Amount < 0:
			s = statement{"debit", statementArgs{m.Account.Name, -m.Amount}}
		}
		all = append(all, s)
	}
	return map[string]any{"statements": all}
}

// Prepared asks the server.
func (o *sqlStore) Prepared(ctx context.Context, cluster string) ([]Branch, error) {
	names, err := o.prepared(ctx, o.db)
	if err != nil {
		return nil, err
	}
	var held []Branch
	for _, n := range names {
		if !n.ok || n.branch.Cluster != cluster {
			return nil, fmt.Errorf("%s holds prepared transaction %q, which does not belong to the cluster", o.name, n.text)
		}
		held = append(held, Branch{n.branch.TxID.String(), n.branch.Number})
	}
	return held, nil
}

// Read returns the result of Posted together with the prepared branches.
func (o *sqlStore) Read(ctx context.Context, cluster string) (Contents, error) {
	c, err := o.Posted(ctx, cluster)
	if err != nil {
		return Contents{}, err
	}
	names, err := o.prepared(ctx, o.db)
	for _, n := range names {
		c.enterMarker(n, cluster, participants.StatusPrepared)
	}
	return c, err
}

// Posted reads accounts and marker rows in one snapshot of the database. A marker
// row is inserted by the branch's own transaction: one that can be seen proves
// that the branch was committed, unless it is the tombstone of an abort.
func (o *sqlStore) Posted(ctx context.Context, cluster string) (Contents, error) {
	tx, err := o.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelRepeatableRead, ReadOnly: true})
	if err != nil {
		return Contents{}, err
	}
	defer tx.Rollback()
	c := newContents(o.name)
	_, err = query(ctx, tx, `SELECT id, balance FROM account`, func(row *sql.Rows) (struct{}, error) {
		var id string
		var balance int64
		err := row.Scan(&id, &balance)
		c.Balances[id] = balance
		return struct{}{}, err
	})
	if err != nil {
		return Contents{}, err
	}
	// The marks that decree leaves on a promoted server or after the load of a dump are not branches.
	_, err = query(ctx, tx, `SELECT gid, state FROM decree_branch WHERE gid NOT LIKE 'decree-server-%' AND gid NOT LIKE 'decree-load-%'`, func(row *sql.Rows) (struct{}, error) {
		var gid, state string
		err := row.Scan(&gid, &state)
		n := branchName{text: gid}
		n.branch, n.ok = marker.ParseGID(gid)
		switch state {
		case "prepared":
			c.enterMarker(n, cluster, participants.StatusCommitted)
		case "aborted":
			c.enterMarker(n, cluster, participants.StatusAborted)
		default:
			c.Foreign = append(c.Foreign, gid+" in state "+state)
		}
		return struct{}{}, err
	})
	return c, err
}

// enterMarker records a branch whose name is in package marker's format.
func (c *Contents) enterMarker(n branchName, cluster string, status participants.Status) {
	if !n.ok || n.branch.Cluster != cluster {
		c.Foreign = append(c.Foreign, n.text)
		return
	}
	c.Branches[Branch{n.branch.TxID.String(), n.branch.Number}] = status
}
