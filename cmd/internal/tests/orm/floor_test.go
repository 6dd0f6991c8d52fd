package orm

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// BenchmarkFloor shows how much of a block's time any replicated two-phase commit would need. It alternates
// three ways to place an order with database/sql: two plain commits, a block, and the floor. The floor
// prepares both databases, has the leader log one entry, and commits both, with no marker row, timeout
// or vote check.
func BenchmarkFloor(b *testing.B) {
	ctx, w := b.Context(), newWorld(b, databases.Postgres)
	dbs := decreesql.Databases{}
	for _, d := range []*database{w.orders, w.billing} {
		db, err := sql.Open("pgx", d.url(d.address))
		check(b, err)
		defer db.Close()
		dbs[d.name] = db
	}
	leader, _, err := w.cluster.AwaitLeader(ctx, 0, nil)
	check(b, err)
	conn, err := grpc.NewClient(leader.Endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(b, err)
	defer conn.Close()

	ways := []func(id int64) error{
		func(id int64) error { return plainOrder(ctx, dbs, id) },
		func(id int64) error { return floorOrder(b, dbs, decreev1.NewTransactionsClient(conn), id) },
		func(id int64) error {
			_, _, err := decreesql.Transact(ctx, w.cluster.Client, dbs, decreesql.Options{}, func(ctx context.Context, tx *decreesql.Tx) (any, error) {
				return nil, errors.Join(insertItem(ctx, tx.DB(orders), id), insertItem(ctx, tx.DB(billing), id))
			})
			return err
		},
	}
	var seconds [3][]float64
	for b.Loop() {
		for turn := range 30 {
			start, way := time.Now(), turn%len(ways)
			for range 50 {
				check(b, ways[way](w.newID()))
			}
			seconds[way] = append(seconds[way], time.Since(start).Seconds())
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(seconds[1])/median(seconds[0]), "floor-ratio")
	b.ReportMetric(median(seconds[2])/median(seconds[0]), "ratio")
	w.audit(b)
}

type executor interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
}

func insertItem(ctx context.Context, db executor, id int64) error {
	_, err := db.ExecContext(ctx, "INSERT INTO item VALUES ($1, $2)", id, note)
	return err
}

func plainOrder(ctx context.Context, dbs decreesql.Databases, id int64) error {
	for _, db := range dbs {
		tx, err := db.BeginTx(ctx, nil)
		if err == nil {
			err = errors.Join(insertItem(ctx, tx, id), tx.Commit())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func floorOrder(b *testing.B, dbs decreesql.Databases, leader decreev1.TransactionsClient, id int64) error {
	ctx := b.Context()
	var conns []*sql.Conn
	for _, db := range dbs {
		conn, err := db.Conn(ctx)
		check(b, err)
		defer conn.Close()
		conns = append(conns, conn)
	}
	inParallel := func(statement string) error {
		other := make(chan error)
		go func() {
			_, err := conns[1].ExecContext(ctx, statement)
			other <- err
		}()
		_, err := conns[0].ExecContext(ctx, statement)
		return errors.Join(err, <-other)
	}
	txid, err := client.NewTxID()
	check(b, errors.Join(err, inParallel("BEGIN"), insertItem(ctx, conns[0], id), insertItem(ctx, conns[1], id), inParallel("PREPARE TRANSACTION 'floor'")))
	// Aborting an unknown txid logs one small entry and calls no participant.
	_, err = leader.Abort(ctx, &decreev1.AbortRequest{Txid: txid})
	return errors.Join(err, inParallel("COMMIT PREPARED 'floor'"))
}
