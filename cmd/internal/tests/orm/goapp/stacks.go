package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"

	mysqldriver "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib" // the driver "pgx"
	_ "github.com/lib/pq"              // the driver "postgres"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/decree-tx/decree/transport/branch/decreegorm"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// A table is the item table, as one connection pool or one transaction sees it.
type table interface {
	insert(ctx context.Context, id int64, note string) error
	// read returns nil if the row does not exist.
	read(ctx context.Context, id int64) (*string, error)
	exec(ctx context.Context, statement string) error
	// query returns the first column of the first row, or nil if there is no row.
	query(ctx context.Context, statement string) (*string, error)
}

// tables returns the table of a participant's database.
type tables func(participant string) table

// A transaction has the methods that the blocks of all packages share.
type transaction interface {
	ID() string
	Header() string
	Add(ctx context.Context, participant string, payload any) error
	Prepare(ctx context.Context, participant string, payload, result any) error
	Abort(reason string) error
}

// A body is the user's function. Its transaction is nil if it runs without decree.
type body func(context.Context, transaction, tables) (json.RawMessage, error)

// A stack has one method for each way of running a body on some of its databases.
type stack interface {
	table(participant string) table
	// resize sets the number of connections in each pool.
	resize(connections int)
	transact(ctx context.Context, names []string, o decreesql.Options, f body) (json.RawMessage, client.Result, error)
	join(ctx context.Context, names []string, header string, o decreesql.JoinOptions, f body) error
	// plain uses ordinary transactions, without decree.
	plain(ctx context.Context, names []string, f body) error
	// nested calls transact inside a transaction that is already open.
	nested(ctx context.Context, names []string, f body) error
}

// poolSize is small so that sessions are reused, and leaves one for reads during a block.
const poolSize = 2

func openStack(name string, decree *client.Client, urls map[string]string) (stack, error) {
	if name == "pgx" {
		return openPgx(decree, urls)
	}
	s := sqlStack{decree: decree, dbs: decreesql.Databases{}, mysql: map[string]bool{}}
	for participant, address := range urls {
		driver, dsn, err := dataSource(address)
		if err != nil {
			return nil, fmt.Errorf("the URL of %s: %w", participant, err)
		}
		if name == "pq" && driver == "pgx" {
			// By default, lib/pq takes two round trips for each of the application's statements
			// that has parameters, which the suite would count against the block.
			separator := "?"
			if strings.Contains(dsn, "?") {
				separator = "&"
			}
			driver, dsn = "postgres", dsn+separator+"binary_parameters=yes"
		}
		db, err := sql.Open(driver, dsn)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", participant, err)
		}
		s.dbs[participant], s.mysql[participant] = db, driver == "mysql"
	}
	switch name {
	case "sql", "pq":
		return s, nil
	case "gorm":
		return openGORM(s)
	}
	return nil, fmt.Errorf("unknown stack %q: expected sql, pq, gorm or pgx", name)
}

func dataSource(address string) (driver, dsn string, err error) {
	u, err := url.Parse(address)
	switch {
	case err != nil:
		return "", "", err
	case u.Host == "":
		return "", "", errors.New("it has no host")
	case u.Scheme != "mysql":
		return "pgx", address, nil
	}
	config := mysqldriver.NewConfig()
	config.Net, config.Addr, config.DBName, config.User = "tcp", u.Host, strings.TrimPrefix(u.Path, "/"), u.User.Username()
	config.Passwd, _ = u.User.Password()
	return "mysql", config.FormatDSN(), nil
}

func only[M ~map[string]V, V any](all M, names []string) M {
	some := M{}
	for _, name := range names {
		some[name] = all[name]
	}
	return some
}

type sqlStack struct {
	decree *client.Client
	dbs    decreesql.Databases
	mysql  map[string]bool
}

type sqlTable struct {
	db interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
		QueryContext(context.Context, string, ...any) (*sql.Rows, error)
		QueryRowContext(context.Context, string, ...any) *sql.Row
	}
	mysql bool
}

func (t sqlTable) placeholders(query string) string {
	if t.mysql {
		return strings.NewReplacer("$1", "?", "$2", "?").Replace(query)
	}
	return query
}

func (t sqlTable) insert(ctx context.Context, id int64, note string) error {
	_, err := t.db.ExecContext(ctx, t.placeholders("INSERT INTO item (id, note) VALUES ($1, $2)"), id, note)
	return err
}

func (t sqlTable) read(ctx context.Context, id int64) (note *string, err error) {
	err = t.db.QueryRowContext(ctx, t.placeholders("SELECT note FROM item WHERE id = $1"), id).Scan(&note)
	if errors.Is(err, sql.ErrNoRows) {
		err = nil
	}
	return note, err
}

func (t sqlTable) exec(ctx context.Context, statement string) error {
	_, err := t.db.ExecContext(ctx, statement)
	return err
}

func (t sqlTable) query(ctx context.Context, statement string) (*string, error) {
	return firstValue(t.db.QueryContext(ctx, statement))
}

func (s sqlStack) resize(connections int) {
	for _, db := range s.dbs {
		db.SetMaxOpenConns(connections)
		db.SetMaxIdleConns(connections)
	}
}

func (s sqlStack) table(name string) table { return sqlTable{s.dbs[name], s.mysql[name]} }

func (s sqlStack) call(ctx context.Context, tx *decreesql.Tx, f body) (json.RawMessage, error) {
	return f(ctx, tx, func(name string) table { return sqlTable{tx.DB(name), s.mysql[name]} })
}

func (s sqlStack) transact(ctx context.Context, names []string, o decreesql.Options, f body) (json.RawMessage, client.Result, error) {
	return decreesql.Transact(ctx, s.decree, only(s.dbs, names), o, func(ctx context.Context, tx *decreesql.Tx) (json.RawMessage, error) {
		return s.call(ctx, tx, f)
	})
}

func (s sqlStack) join(ctx context.Context, names []string, header string, o decreesql.JoinOptions, f body) error {
	return decreesql.JoinWith(ctx, s.decree, only(s.dbs, names), header, o, func(ctx context.Context, tx *decreesql.Tx) error {
		_, err := s.call(ctx, tx, f)
		return err
	})
}

func (s sqlStack) plain(ctx context.Context, names []string, f body) error {
	open := map[string]*sql.Tx{}
	for _, name := range names {
		tx, err := s.dbs[name].BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback() // It does nothing after Commit.
		open[name] = tx
	}
	if _, err := f(ctx, nil, func(name string) table { return sqlTable{open[name], s.mysql[name]} }); err != nil {
		return err
	}
	for _, name := range names {
		if err := open[name].Commit(); err != nil {
			return err
		}
	}
	return nil
}

func (s sqlStack) nested(ctx context.Context, names []string, f body) error {
	return nestBlocks(ctx, s, names, f)
}

// nestBlocks uses a block as the outer transaction, because the compiler already rejects a
// transaction passed as a pool.
func nestBlocks(ctx context.Context, s stack, names []string, f body) error {
	_, _, err := s.transact(ctx, names, decreesql.Options{}, func(ctx context.Context, _ transaction, _ tables) (json.RawMessage, error) {
		value, _, err := s.transact(ctx, names, decreesql.Options{}, f)
		return value, err
	})
	return err
}

type gormStack struct {
	decree *client.Client
	dbs    decreegorm.Databases
	pools  sqlStack
}

// openGORM keeps GORM's default of one transaction for each write.
func openGORM(s sqlStack) (stack, error) {
	g := gormStack{decree: s.decree, dbs: decreegorm.Databases{}, pools: s}
	for name, pool := range s.dbs {
		dialect := postgres.New(postgres.Config{Conn: pool})
		if s.mysql[name] {
			dialect = mysql.New(mysql.Config{Conn: pool})
		}
		db, err := gorm.Open(dialect, &gorm.Config{Logger: logger.Discard})
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", name, err)
		}
		g.dbs[name] = db
	}
	return g, nil
}

type item struct {
	ID   int64 `gorm:"primaryKey;autoIncrement:false"`
	Note string
}

// TableName overrides the plural that GORM would use.
func (item) TableName() string { return "item" }

type gormTable struct{ db *gorm.DB }

func (t gormTable) insert(ctx context.Context, id int64, note string) error {
	return t.db.WithContext(ctx).Create(&item{ID: id, Note: note}).Error
}

func (t gormTable) read(ctx context.Context, id int64) (*string, error) {
	var found []item
	if err := t.db.WithContext(ctx).Find(&found, id).Error; err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0].Note, nil
}

func (t gormTable) exec(ctx context.Context, statement string) error {
	return t.db.WithContext(ctx).Exec(statement).Error
}

func (t gormTable) query(ctx context.Context, statement string) (*string, error) {
	return firstValue(t.db.WithContext(ctx).Raw(statement).Rows())
}

func (s gormStack) resize(connections int) { s.pools.resize(connections) }

func (s gormStack) table(name string) table { return gormTable{s.dbs[name]} }

func (s gormStack) call(ctx context.Context, tx *decreegorm.Tx, f body) (json.RawMessage, error) {
	return f(ctx, tx.Tx, func(name string) table { return gormTable{tx.DB(name)} })
}

func (s gormStack) transact(ctx context.Context, names []string, o decreesql.Options, f body) (json.RawMessage, client.Result, error) {
	return decreegorm.Transact(ctx, s.decree, only(s.dbs, names), o, func(ctx context.Context, tx *decreegorm.Tx) (json.RawMessage, error) {
		return s.call(ctx, tx, f)
	})
}

func (s gormStack) join(ctx context.Context, names []string, header string, o decreesql.JoinOptions, f body) error {
	return decreegorm.JoinWith(ctx, s.decree, only(s.dbs, names), header, o, func(ctx context.Context, tx *decreegorm.Tx) error {
		_, err := s.call(ctx, tx, f)
		return err
	})
}

// within calls f with a stack whose named databases are in GORM's own transactions.
func (s gormStack) within(ctx context.Context, names []string, f func(gormStack) error) error {
	if len(names) == 0 {
		return f(s)
	}
	return s.dbs[names[0]].WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		inner := gormStack{decree: s.decree, dbs: maps.Clone(s.dbs)}
		inner.dbs[names[0]] = tx
		return inner.within(ctx, names[1:], f)
	})
}

func (s gormStack) plain(ctx context.Context, names []string, f body) error {
	return s.within(ctx, names, func(s gormStack) error {
		_, err := f(ctx, nil, s.table)
		return err
	})
}

func (s gormStack) nested(ctx context.Context, names []string, f body) error {
	return s.within(ctx, names, func(s gormStack) error {
		_, _, err := s.transact(ctx, names, decreesql.Options{}, f)
		return err
	})
}
