package databases

import (
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestPromotedReplicaLacksWhatItDidNotReceive(t *testing.T) {
	tier.From(t, tier.Verify)
	forEach(t, func(t *testing.T, e Engine) {
		ctx := t.Context()
		primary := PrimaryForTest(t, e, Options{})
		db := FreshDatabase(t, primary)
		run(t, primary, db, "CREATE TABLE t (id int PRIMARY KEY)")
		replica := ReplicaForTest(t, primary, Options{})
		if e == Postgres {
			must(t, primary.SetSynchronous(ctx, true))
			run(t, primary, db, "INSERT INTO t VALUES (0)")
			wants(t, primary, "", "SELECT sync_state FROM pg_stat_replication", "sync")
			must(t, primary.SetSynchronous(ctx, false))
		}

		must(t, replica.StopReceiving(ctx))
		run(t, primary, db, prepare[e])
		must(t, replica.Follow(ctx, primary))
		must(t, replica.CatchUp(ctx, primary))
		must(t, replica.StopReceiving(ctx))
		run(t, primary, db, "INSERT INTO t VALUES (2)")
		must(t, primary.Kill())
		must(t, replica.Promote(ctx))
		run(t, replica, db, commit[e])
		wants(t, replica, db, "SELECT sum(id) FROM t", "1")

		must(t, primary.Restart(ctx))
		run(t, primary, db, "INSERT INTO t VALUES (4)")
		wants(t, primary, db, "SELECT sum(id) FROM t", "6")
	})
}
