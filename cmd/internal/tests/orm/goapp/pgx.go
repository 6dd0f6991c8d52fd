package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

type pgxStack struct {
	decree *client.Client
	dbs    decreepg.Databases
}

func openPgx(decree *client.Client, urls map[string]string) (pgxStack, error) {
	s := pgxStack{decree, decreepg.Databases{}}
	for name, url := range urls {
		config, err := pgxpool.ParseConfig(url)
		if err == nil {
			config.MaxConns = 64
			s.dbs[name], err = pgxpool.NewWithConfig(context.Background(), config)
		}
		if err != nil {
			return s, fmt.Errorf("open %s: %w", name, err)
		}
	}
	return s, nil
}

type pgxTable struct {
	db interface {
		Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
		QueryRow(context.Context, string, ...any) pgx.Row
	}
}

func (t pgxTable) insert(ctx context.Context, id int64, note string) error {
	_, err := t.db.Exec(ctx, "INSERT INTO item (id, note) VALUES ($1, $2)", id, note)
	return err
}

func (t pgxTable) read(ctx context.Context, id int64) (*string, error) {
	return optionalValue(t.db.QueryRow(ctx, "SELECT note FROM item WHERE id = $1", id))
}

func (t pgxTable) exec(ctx context.Context, statement string) error {
	_, err := t.db.Exec(ctx, statement)
	return err
}

func (t pgxTable) query(ctx context.Context, statement string) (*string, error) {
	return optionalValue(t.db.QueryRow(ctx, statement))
}

func optionalValue(row pgx.Row) (value *string, err error) {
	if err = row.Scan(&value); errors.Is(err, pgx.ErrNoRows) {
		err = nil
	}
	return value, err
}

// resize does nothing, because the pool opens connections only when all others are in use.
func (pgxStack) resize(int) {}

func (s pgxStack) table(name string) table { return pgxTable{s.dbs[name]} }

func pgxLevel(level sql.IsolationLevel) pgx.TxIsoLevel {
	if level == sql.LevelDefault {
		return ""
	}
	return pgx.TxIsoLevel(strings.ToLower(level.String()))
}

func (f body) onPgx(ctx context.Context, tx *decreepg.Tx) (json.RawMessage, error) {
	return f(ctx, tx, func(name string) table { return pgxTable{tx.DB(name)} })
}

func (s pgxStack) transact(ctx context.Context, names []string, o decreesql.Options, f body) (json.RawMessage, client.Result, error) {
	options := decreepg.Options{Key: o.Key, Timeout: o.Timeout, Attempts: o.Attempts, Isolation: pgxLevel(o.Isolation), LockTimeout: o.LockTimeout}
	return decreepg.Transact(ctx, s.decree, only(s.dbs, names), options, f.onPgx)
}

func (s pgxStack) join(ctx context.Context, names []string, header string, o decreesql.JoinOptions, f body) error {
	options := decreepg.JoinOptions{Isolation: pgxLevel(o.Isolation), LockTimeout: o.LockTimeout}
	return decreepg.JoinWith(ctx, s.decree, only(s.dbs, names), header, options, func(ctx context.Context, tx *decreepg.Tx) error {
		_, err := f.onPgx(ctx, tx)
		return err
	})
}

func (s pgxStack) plain(ctx context.Context, names []string, f body) error {
	open := map[string]pgx.Tx{}
	var within func(names []string) error
	within = func(names []string) error {
		if len(names) == 0 {
			_, err := f(ctx, nil, func(name string) table { return pgxTable{open[name]} })
			return err
		}
		return pgx.BeginFunc(ctx, s.dbs[names[0]], func(tx pgx.Tx) error {
			open[names[0]] = tx
			return within(names[1:])
		})
	}
	return within(names)
}

func (s pgxStack) nested(ctx context.Context, names []string, f body) error {
	return nestBlocks(ctx, s, names, f)
}
