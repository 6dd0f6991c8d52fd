package orm

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// TestBranchesWithoutALibrary runs the statements that :begin and :enlist return.
func TestBranchesWithoutALibrary(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1})
	check(t, w.orders.server.Exec(t.Context(), orders, "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC"))
	c, err := client.New(client.Config{Endpoints: []string{w.cluster.Nodes[0].Endpoint}})
	check(t, err)
	defer c.Close()
	conn, err := pgconn.Connect(t.Context(), w.orders.url(w.orders.address))
	check(t, err)
	defer conn.Close(t.Context())

	for call, enlist := range map[string]func(context.Context, *client.Tx) error{
		"begin": nil,
		"enlist": func(ctx context.Context, tx *client.Tx) error {
			_, err := tx.Enlist(ctx, client.External(orders))
			return err
		},
		"enlist with a call ID": func(ctx context.Context, tx *client.Tx) error { return tx.Add(ctx, client.External(orders)) },
	} {
		for _, ending := range []string{"SELECT 1", "COMMIT", "ROLLBACK AND CHAIN", "PREPARE"} {
			t.Run(call+"/"+ending, func(t *testing.T) {
				id, options := w.newID(), client.BeginOptions{}
				if enlist == nil {
					options.External = []string{orders}
				}
				_, _, err := client.Transact(t.Context(), c, options, func(ctx context.Context, tx *client.Tx) (any, error) {
					if enlist != nil {
						check(t, enlist(ctx, tx))
					}
					b := tx.External()[0]
					end := append([]string{ending}, b.SQL.GetPrepare()...)
					if ending == "PREPARE" {
						name, err := marker.Named(b.BranchName())
						check(t, err)
						end = []string{"PREPARE TRANSACTION '" + name.GID() + "'"}
					}
					defer func() { check(t, conn.Exec(ctx, "ROLLBACK").Close()) }()
					return nil, conn.Exec(ctx, strings.Join(slices.Concat([]string{"BEGIN"}, b.SQL.GetBegin(), []string{insertSQL(id)}, end), ";")).Close()
				})
				want, exists := ending == "SELECT 1", w.orders.note(t, id) != ""
				if (err == nil) != want || exists != want {
					t.Errorf("the transaction returned %v; its row exists: %t, want %t", err, exists, want)
				}
			})
		}
	}
}
