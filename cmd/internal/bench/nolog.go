package bench

// This file is the hand-written client that --against-no-log compares decree with. It makes the
// same transfers in the same databases and keeps no log, so a crash would leave prepared
// transactions with no recorded outcome. It is written for speed: branches run in parallel, a
// prepare and a commit take one round trip each, and every worker keeps its own connections.

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// measureNoLog runs a step with the hand-written client. Each worker has its own rows, because
// this client would never recover from a deadlock between the databases.
func (b *bench) measureNoLog(ctx context.Context, step Step) (Measured, error) {
	l := b.cluster.ledgers
	idle := make(chan *noLogClient, step.Clients)
	for worker := range step.Clients {
		c := &noLogClient{worker: worker}
		defer c.close()
		if err := c.connect(ctx, l.servers); err != nil {
			return Measured{}, fmt.Errorf("connect the client without a log: %w", err)
		}
		idle <- c
	}
	m, err := b.measureLoad(ctx, step, "", func(ctx context.Context, n uint64) (answer, error) {
		c := <-idle
		defer func() { idle <- c }()
		ctx, cancel := context.WithTimeout(ctx, b.cfg.RequestTimeout)
		defer cancel()
		account := func() string {
			return accountName(c.worker + step.Clients*rand.IntN(l.transfers.rows/step.Clients))
		}
		if err := c.transfer(ctx, "nolog-"+strconv.FormatUint(n, 10), [2]string{account(), account()}); err != nil {
			l.unknown.Add(1)
			return failed, err
		}
		l.committed.Add(1)
		return committed, nil
	})
	if err == nil && m.Failed > 0 {
		err = fmt.Errorf("%d transfers of the client without a log failed: %s", m.Failed, m.Fault)
	}
	return m, err
}

// noLogBranch is one worker's connection to one database. It is not safe for concurrent use.
type noLogBranch interface {
	prepare(ctx context.Context, gid, account string, amount int64) error
	commit(ctx context.Context, gid string) error
	close()
}

// noLogClient is one worker of the hand-written client.
type noLogClient struct {
	worker int
	sides  [2]noLogBranch
}

func (c *noLogClient) connect(ctx context.Context, servers [2]*databases.Server) (err error) {
	for i, server := range servers {
		open := openNoLogMySQL
		if server.Engine() == databases.Postgres {
			open = openNoLogPostgres
		}
		if c.sides[i], err = open(ctx, server.DSN(sqlaccounts.Database)); err != nil {
			return err
		}
	}
	return nil
}

// transfer moves one coin from the first account to the second.
func (c *noLogClient) transfer(ctx context.Context, gid string, accounts [2]string) error {
	amounts := [2]int64{-1, 1}
	err := c.both(func(i int) error { return c.sides[i].prepare(ctx, gid, accounts[i], amounts[i]) })
	if err != nil {
		return err // the other branch may stay prepared, and the run fails
	}
	return c.both(func(i int) error { return c.sides[i].commit(ctx, gid) })
}

// both runs a step at both sides at the same time.
func (c *noLogClient) both(step func(side int) error) error {
	var second error
	var other sync.WaitGroup
	other.Go(func() { second = step(1) })
	first := step(0)
	other.Wait()
	return errors.Join(first, second)
}

func (c *noLogClient) close() {
	for _, s := range c.sides {
		if s != nil {
			s.close()
		}
	}
}

var errRowCount = errors.New("the update did not change exactly one row")

// noLogPostgres is a connection to PostgreSQL with both statements prepared.
type noLogPostgres struct{ conn *pgconn.PgConn }

func openNoLogPostgres(ctx context.Context, dsn string) (noLogBranch, error) {
	conn, err := pgconn.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	for name, text := range map[string]string{
		"debit":  `UPDATE account SET balance = balance - $2 WHERE id = $1 AND balance >= $2`,
		"credit": `UPDATE account SET balance = balance + $2 WHERE id = $1`,
	} {
		if _, err := conn.Prepare(ctx, name, text, nil); err != nil {
			return nil, errors.Join(err, conn.Close(ctx))
		}
	}
	return &noLogPostgres{conn}, nil
}

// prepare sends all statements in one batch and checks their results afterwards.
func (p *noLogPostgres) prepare(ctx context.Context, gid, account string, amount int64) error {
	statement, absolute := "credit", amount
	if amount < 0 {
		statement, absolute = "debit", -amount
	}
	batch := &pgconn.Batch{}
	batch.ExecParams("BEGIN", nil, nil, nil, nil)
	batch.ExecPrepared(statement, [][]byte{[]byte(account), strconv.AppendInt(nil, absolute, 10)}, nil, nil)
	batch.ExecParams("PREPARE TRANSACTION '"+gid+"'", nil, nil, nil, nil)
	results, err := p.conn.ExecBatch(ctx, batch).ReadAll()
	switch {
	case err != nil:
		return err
	case len(results) != 3 || results[2].CommandTag.String() != "PREPARE TRANSACTION":
		return errors.New("the transaction was not prepared")
	case results[1].CommandTag.RowsAffected() != 1:
		_, err := p.conn.Exec(ctx, "ROLLBACK PREPARED '"+gid+"'").ReadAll()
		return errors.Join(errRowCount, err)
	}
	return nil
}

func (p *noLogPostgres) commit(ctx context.Context, gid string) error {
	_, err := p.conn.Exec(ctx, "COMMIT PREPARED '"+gid+"'").ReadAll()
	return err
}

func (p *noLogPostgres) close() { p.conn.Close(context.Background()) } // the run is over

// noLogMySQL is a connection to MariaDB or MySQL on which several statements go in one
// packet. It commits on the connection that prepared, as MariaDB requires.
type noLogMySQL struct{ conn driver.Conn }

func openNoLogMySQL(ctx context.Context, dsn string) (noLogBranch, error) {
	cfg, err := mysql.ParseDSN(dsn)
	if err != nil {
		return nil, err
	}
	cfg.MultiStatements, cfg.InterpolateParams = true, true
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	conn, err := connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return &noLogMySQL{conn}, nil
}

func (m *noLogMySQL) exec(ctx context.Context, text string, args ...driver.NamedValue) ([]int64, error) {
	r, err := m.conn.(driver.ExecerContext).ExecContext(ctx, text, args)
	if err != nil {
		return nil, err
	}
	return r.(mysql.Result).AllRowsAffected(), nil
}

func (m *noLogMySQL) prepare(ctx context.Context, gid, account string, amount int64) error {
	change := "UPDATE account SET balance = balance + ? WHERE id = ?"
	args := []driver.NamedValue{{Ordinal: 1, Value: amount}, {Ordinal: 2, Value: account}}
	if amount < 0 {
		change = "UPDATE account SET balance = balance - ? WHERE id = ? AND balance >= ?"
		args = []driver.NamedValue{{Ordinal: 1, Value: -amount}, {Ordinal: 2, Value: account}, {Ordinal: 3, Value: -amount}}
	}
	rows, err := m.exec(ctx, fmt.Sprintf("XA START '%s'; %s; XA END '%[1]s'; XA PREPARE '%[1]s'", gid, change), args...)
	switch {
	case err != nil:
		return err
	case len(rows) != 4:
		return errors.New("the transaction was not prepared")
	case rows[1] != 1:
		_, err := m.exec(ctx, "XA ROLLBACK '"+gid+"'")
		return errors.Join(errRowCount, err)
	}
	return nil
}

func (m *noLogMySQL) commit(ctx context.Context, gid string) error {
	_, err := m.exec(ctx, "XA COMMIT '"+gid+"'")
	return err
}

func (m *noLogMySQL) close() { m.conn.Close() } // the run is over
