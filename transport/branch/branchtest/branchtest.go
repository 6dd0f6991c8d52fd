// Package branchtest contains the tests that decreepg and decreesql share, each running them
// against its own database. It imports package testing, so only tests should import it.
package branchtest

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch"
)

// A Kit adapts the shared tests to one database and the package under test. Tx is the transaction
// type of the database's Go driver. All SQL uses ? as its placeholder.
type Kit[Tx any] struct {
	Engine databases.Engine
	// Driver is decree's participant driver for the database.
	Driver interface {
		participants.Driver
		participants.Prober
	}
	// Open opens a pool of 16 connections, using dial if it is not nil.
	Open func(t testing.TB, dsn string, dial Dial) Pool[Tx]
	// Exec runs a statement in a transaction.
	Exec func(ctx context.Context, tx Tx, statement string, args ...any) error
	// Hold sets the holder of a row in the table "counter". It votes no if another branch holds or
	// has locked the row.
	Hold func(ctx context.Context, tx Tx, counter, holder string) (branch.Vote, error)
	// Account creates an account with only the given grants, such as "SELECT ON item". It returns
	// the account's name and a function that connects as it.
	Account func(t testing.TB, dsn string, owner Pool[Tx], grants ...string) (name string, open func() Pool[Tx])
	// Commit and Prepare are the bytes that identify those statements on the wire.
	Commit, Prepare string
	// Ends lists the ways in which a function can end its own transaction.
	Ends map[string]End[Tx]
	// These are the sentinel errors of the package under test.
	Aborted, Taken, Unmarked, Ambiguous error
}

// An End is one way to end a transaction, and the text that the resulting error must contain.
type End[Tx any] struct {
	Do   func(context.Context, Tx) error
	Says string
}

// Dial makes a connection.
type Dial func(ctx context.Context, network, address string) (net.Conn, error)

// A Pool is an application's connection pool, combined with the functions of the package under
// test.
type Pool[Tx any] interface {
	Exec(ctx context.Context, statement string, args ...any) error
	Number(ctx context.Context, query string, args ...any) (int, error)
	// Lock runs a query that locks rows until release.
	Lock(ctx context.Context, query string, args ...any) (release func() error, err error)
	// Idle reports whether every connection is back in the pool with no open transaction.
	Idle(ctx context.Context) (bool, error)
	Close()

	NewTCC(context.Context, branch.TCC[Tx], branch.Config) (*branch.Server, error)
	Run(ctx context.Context, schema string, b branch.Branch, f func(context.Context, Tx) error) (branch.Vote, error)
	Begin(context.Context, branch.Branch) (Work[Tx], error)
	Read(context.Context, func(context.Context, Tx) error) (branch.Vote, error)
}

// Work is a branch that has begun.
type Work[Tx any] interface {
	Tx() Tx
	Prepare(context.Context) (branch.Vote, error)
	Rollback(context.Context) error
}

// Until calls [poll.Until].
func Until(t testing.TB, what string, holds func() bool) { t.Helper(); poll.Until(t, what, holds) }

// A Database is a test's database and its connection pool.
type Database[Tx any] struct {
	testing.TB
	Kit  Kit[Tx]
	DSN  string
	Pool Pool[Tx]
}

// NewDatabase creates a database on the shared server and runs the given statements in it.
func NewDatabase[Tx any](t testing.TB, k Kit[Tx], tables ...string) *Database[Tx] {
	t.Helper()
	return newDatabaseAt(t, k, databases.Shared(t, k.Engine), tables...)
}

func newDatabaseAt[Tx any](t testing.TB, k Kit[Tx], server *databases.Server, tables ...string) *Database[Tx] {
	t.Helper()
	d := &Database[Tx]{TB: t, Kit: k, DSN: server.DSN(databases.FreshDatabase(t, server))}
	d.Pool = k.Open(t, d.DSN, nil)
	for _, table := range tables {
		d.Exec(table)
	}
	return d
}

// Exec runs a statement.
func (d *Database[Tx]) Exec(statement string, args ...any) {
	d.Helper()
	if err := d.Pool.Exec(d.Context(), statement, args...); err != nil {
		d.Fatalf("%s: %v", statement, err)
	}
}

// Number runs a query that returns one integer.
func (d *Database[Tx]) Number(query string, args ...any) int {
	d.Helper()
	n, err := d.Pool.Number(d.Context(), query, args...)
	if err != nil {
		d.Fatalf("%s: %v", query, err)
	}
	return n
}

func newTxID() string { return uuid.Must(uuid.NewV7()).String() }

// A Cutter, once armed, closes the first connection that writes Words. If Arrives is false, the
// data is dropped. If it is true, the data is sent and only the response is lost.
//
// It wraps the client's connection instead of using a participanttest.Proxy, so that the Write
// itself fails, and with Arrives only after the server has run the statement.
type Cutter struct {
	Words   string
	Arrives bool
	Armed   atomic.Bool
	Cuts    atomic.Int32
}

// Dial opens a connection that c can cut. Pass it to Kit.Open.
func (c *Cutter) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &cuttable{Conn: conn, cutter: c}, nil
}

type cuttable struct {
	net.Conn
	cutter *Cutter
}

var errCut = errors.New("cut by the test")

func (c *cuttable) Write(b []byte) (int, error) {
	if !bytes.Contains(b, []byte(c.cutter.Words)) || !c.cutter.Armed.CompareAndSwap(true, false) {
		return c.Conn.Write(b)
	}
	c.cutter.Cuts.Add(1)
	if c.cutter.Arrives {
		if _, err := c.Conn.Write(b); err != nil {
			return 0, err
		}
		_, _ = c.Read(make([]byte, 1)) // A response shows that the statement has run.
	}
	return 0, errors.Join(errCut, c.Close())
}

// says reports whether text contains words, ignoring case and treating hyphens as spaces.
func says(text, words string) bool {
	plain := func(s string) string { return strings.ReplaceAll(strings.ToLower(s), "-", " ") }
	return strings.Contains(plain(text), plain(words))
}
