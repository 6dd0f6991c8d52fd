package banktest

import (
	"fmt"
	"time"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operations that move the database to a new installation as planned maintenance.

// migrateTo is moveTo for a server that is not a physical copy of the primary.
func (d *dba) migrateTo(s *databases.Server) {
	if d.engine == databases.Postgres {
		d.snapshots = nil // They have the old system identifier.
	}
	d.moveTo(s)
}

// moveByDump copies the database while the application is stopped, and leaves the old server running.
func (d *dba) moveByDump() {
	d.useHostOrAlias()
	old, target := d.primary, d.addEmptyServer()
	d.underLoad(func() {})
	d.awaitSettled()
	d.exec(target, d.dump(sqlaccounts.Database))
	if d.maybe("the old server is read-only") {
		d.makeReadOnly(old)
		d.migrateTo(target)
		d.resumeLoad(d.maybeChangeLeader)
		return
	}
	d.migrateTo(target)
	d.awaitPause()
	d.resumeLoad(func() {
		d.oneOf(map[string]func(){
			"run the command that decree prints": func() { d.choose(target, old) },
			"then make the old server read-only": func() { d.makeReadOnly(old) },
			"then stop the old server":           func() { d.must(old.Stop(d.t.Context())) },
			"then go back to the old server":     func() { d.moveTo(old) },
		})
	})
}

// moveByStaleDump copies the database without stopping the application, and leaves the old server writable.
// decree must stop committing there, and must leave it to an operator to give up the later commits.
func (d *dba) moveByStaleDump() {
	d.useHostOrAlias()
	old, target := d.primary, d.addEmptyServer()
	d.underLoad(func() {
		d.exec(target, d.dump(sqlaccounts.Database))
		d.awaitCommits()
		d.leavesAlone(target, func() {
			d.migrateTo(target)
			d.awaitPause()
		})
		d.choose(target, old)
	})
	d.audit()
	d.leavesAlone(old, func() { d.underLoad(func() {}) })
}

// followersReadDSN is long enough for two self-checks, in which a follower reads the DSN. No event shows that it has.
const followersReadDSN = 5 * time.Second

// editDSNEarly points the DSN at servers that cannot take over yet, and then cuts over to the last of them.
func (d *dba) editDSNEarly() {
	ctx := d.t.Context()
	d.useOneHost()
	empty, standby := d.addEmptyServer(), d.addStandby()
	checkStandby := d.forbidErrantWrites(standby)
	followersKnow := d.maybe("the DSN has been in use for a while")
	if followersKnow {
		time.Sleep(followersReadDSN)
	}
	staysAfterPointingAt := func(s *databases.Server) {
		d.pointAt(s)
		if followersKnow && d.maybe("change decree's leader") {
			d.changeLeader(false) // A node that restarts forgets the previous DSN.
		}
		d.awaitWarning(ledgerA)
		if d.maybe("end decree's connections to the primary") {
			d.disconnect(d.primary)
		}
		d.awaitCommits()
	}
	d.underLoad(func() {
		staysAfterPointingAt(empty)
		d.close(empty)
		staysAfterPointingAt(empty)
		staysAfterPointingAt(standby)
		checkStandby()
		if d.engine == databases.Postgres {
			d.must(d.primary.Stop(ctx)) // A clean shutdown sends the rest of the WAL.
		} else {
			d.makeReadOnly(d.primary)
			d.must(standby.CatchUp(ctx, d.primary))
		}
		d.promote(standby)
	})
}

// disconnect ends the sessions of decree's user.
func (d *dba) disconnect(s *databases.Server) {
	if d.engine == databases.Postgres {
		d.exec(s, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'teller'")
		return
	}
	poll.NoError(d.t, "decree's sessions to be killed", func() error { // KILL fails if the session has just ended.
		return s.Exec(d.t.Context(), "", d.exec(s, "SELECT CONCAT('KILL ', id, ';') FROM information_schema.processlist WHERE user = 'teller'"))
	})
}

// cutOverLogically moves to a subscriber of all tables. Prepared branches are not replicated to it.
func (d *dba) cutOverLogically() {
	d.useHostOrAlias()
	old, target := d.primary, d.addSubscriber()
	const unsubscribe = "ALTER SUBSCRIPTION move DISABLE; ALTER SUBSCRIPTION move SET (slot_name = NONE); DROP SUBSCRIPTION move"
	if d.maybe("stop the application, and drop the subscription first") {
		d.underLoad(func() {})
		d.awaitSettled()
		d.makeReadOnly(old)
		caughtUp := fmt.Sprintf("SELECT replay_lsn >= '%s' FROM pg_stat_replication WHERE application_name = 'move'", d.exec(old, "SELECT pg_current_wal_flush_lsn()"))
		poll.Until(d.t, "the subscriber to catch up", func() bool { return d.exec(old, caughtUp) == "t" })
		d.exec(target, unsubscribe)
		d.migrateTo(target)
		d.resumeLoad(d.maybeChangeLeader)
		return
	}
	d.underLoad(func() {
		lags := d.maybe("the subscriber lags")
		if lags {
			d.exec(target, "ALTER SUBSCRIPTION move DISABLE")
			poll.Until(d.t, "the subscriber to stop", func() bool { return d.exec(target, "SELECT count(pid) FROM pg_stat_subscription") == "0" })
			d.awaitCommits()
		}
		d.maybeWhilePrepared(func() {
			d.makeReadOnly(old)
			d.migrateTo(target)
			if d.alias == "" && d.maybe("end decree's connections to the old server") {
				d.disconnect(old) // The previous DSN still leads there.
			}
		})
		if lags {
			d.leavesAlone(target, func() { d.awaitWarning(ledgerA, "lacks", "read-only") })
			d.exec(target, "ALTER SUBSCRIPTION move ENABLE")
		}
	})
	d.exec(target, unsubscribe)
}

// addSubscriber starts a logical replica whose subscription is named move. It must be called without load.
func (d *dba) addSubscriber() *databases.Server {
	d.awaitSettled() // A prepared branch would delay the replication slot.
	d.must(d.primary.Configure(map[string]string{"wal_level": "logical"}))
	d.must(d.primary.Stop(d.t.Context()))
	d.must(d.primary.Restart(d.t.Context()))
	s := d.addEmptyServer()
	d.exec(s, d.dumpSchema())
	d.exec(d.primary, "CREATE PUBLICATION move FOR ALL TABLES")
	d.exec(s, "CREATE SUBSCRIPTION move CONNECTION $$"+d.primary.DSN(sqlaccounts.Database)+"$$ PUBLICATION move")
	poll.Until(d.t, "the tables to be copied", func() bool {
		return d.exec(s, "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel") == "t"
	})
	return s
}

// upgrade runs pg_upgrade. The transfers abort meanwhile, so decree has aborts to deliver afterwards.
func (d *dba) upgrade() {
	ctx := d.t.Context()
	d.underLoad(func() {})
	d.awaitSettled() // pg_upgrade refuses prepared transactions.
	d.must(d.primary.Stop(ctx))
	d.resumeLoad(func() {
		d.must(d.primary.Upgrade(ctx))
		d.maybeChangeLeader()
		d.must(d.primary.Restart(ctx))
		d.migrateTo(d.primary)
	})
}
