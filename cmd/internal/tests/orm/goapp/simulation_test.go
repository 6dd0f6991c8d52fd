package main

// These tests run blocks as an application's own tests do, with clienttest and no cluster.

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/transport/branch/decreegorm"
	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/client/clienttest"
)

// testSimulation repeats the tests of real blocks, and expects the same results.
func (s *shopTest) testSimulation(t *testing.T) {
	sim := clienttest.Simulate(clienttest.Stubs{"bank-a": clienttest.Declines("overdrawn")})
	defer sim.Close()
	cluster := s.decree
	defer func() { s.decree, s.pools.decree = cluster, cluster }()
	s.decree, s.pools.decree = sim.Client, sim.Client

	t.Run("GORM", s.testGORM)
	t.Run("panic", s.testPanic)
	t.Run("raw commit", func(t *testing.T) {
		id := s.newID()
		err := s.run(t, id, func(_ context.Context, tx *decreegorm.Tx) error {
			return errors.Join(create(tx.DB(s.other), id), tx.DB(s.other).Exec("COMMIT").Error)
		})
		if err == nil || !strings.Contains(err.Error(), "decree ends it") {
			t.Errorf("got %v", err)
		}
		s.wantRow(t, id, false)
	})
	t.Run("join", func(t *testing.T) {
		id := s.newID()
		caller, err := sim.Begin(t.Context(), 0)
		check(t, err)
		check(t, decreegorm.Join(t.Context(), sim, only(s.dbs, []string{"orders", s.other}), caller.Header(), func(_ context.Context, tx *decreegorm.Tx) error {
			return errors.Join(create(tx.DB("orders"), id), create(tx.DB(s.other), id))
		}))
		s.wantRow(t, id, true)
	})
	if !s.pools.mysql[s.other] {
		t.Run("pgx", func(t *testing.T) { s.testSimulatedPgx(t, sim) })
	}
}

func (s *shopTest) testSimulatedPgx(t *testing.T, sim *clienttest.Simulation) {
	ctx, dbs := t.Context(), decreepg.Databases{}
	for _, name := range []string{"orders", s.other} {
		pool, err := pgxpool.New(ctx, os.Getenv(strings.ToUpper(name)+"_DSN"))
		check(t, err)
		defer pool.Close() // It would hang if a block had kept a connection.
		dbs[name] = pool
	}
	_, err := dbs[s.other].Exec(ctx, "CREATE TABLE deferred (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
	check(t, err)
	const violate = "INSERT INTO deferred VALUES (1), (1)"

	before := len(sim.Committed())
	for _, c := range []struct{ participant, statement, fails string }{
		{"events", "SELECT 1", ""}, {"bank-a", "SELECT 1", "overdrawn"}, {"events", violate, "23505"},
	} {
		id := s.newID()
		_, _, err := decreepg.Transact(ctx, sim, dbs, decreepg.Options{Labels: map[string]string{"shop": "eu"}}, func(ctx context.Context, tx *decreepg.Tx) (any, error) {
			tx.Label("participant", c.participant)
			for name := range dbs {
				_, err := tx.DB(name).Exec(ctx, "INSERT INTO item VALUES ($1, 'tea')", id)
				check(t, err)
			}
			_, err := tx.DB(s.other).Exec(ctx, c.statement)
			return nil, errors.Join(err, tx.Add(ctx, c.participant, id))
		})
		if (err == nil) != (c.fails == "") || err != nil && !strings.Contains(err.Error(), c.fails) {
			t.Errorf("got the error %v, want %q", err, c.fails)
		}
		s.wantRow(t, id, c.fails == "")
		all := sim.Transactions()
		if last := all[len(all)-1]; last.Labels["shop"] != "eu" || last.Labels["participant"] != c.participant || (last.Outcome == client.Committed) != (c.fails == "") {
			t.Errorf("the record is %+v", last)
		}
	}

	id := s.newID()
	err = s.run(t, id, func(ctx context.Context, tx *decreegorm.Tx) error {
		return errors.Join(tx.DB(s.other).Exec(violate).Error, tx.Add(ctx, "events", id))
	})
	if s.wantRow(t, id, false); err == nil || len(sim.Committed()) != before+1 {
		t.Errorf("with database/sql, a deferred constraint gave %v, and the record is %v", err, sim.Committed()[before:])
	}
}
