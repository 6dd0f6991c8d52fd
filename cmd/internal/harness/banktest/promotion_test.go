package banktest

import (
	"os"
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operations that involve standbys.

// addStandby must be called without load.
func (d *dba) addStandby() *databases.Server {
	if d.engine == databases.Postgres {
		return d.add(databases.ReplicaForTest(d.t, d.primary, d.freeHost()))
	}
	d.awaitSettled() // A rollback during the snapshot could be in the binary log but not in the data.
	dir := filepath.Join(d.t.TempDir(), "snapshot")
	defer os.RemoveAll(dir)
	snapshot, err := d.primary.Snapshot(d.t.Context(), dir)
	d.must(err)
	return d.add(snapshot.ReplicaForTest(d.t, d.primary, d.freeHost()))
}

// fallBehind makes a standby miss at least commitsPerStep commits.
func (d *dba) fallBehind(standby *databases.Server) {
	d.must(standby.CatchUp(d.t.Context(), d.primary))
	d.must(standby.StopReceiving(d.t.Context()))
	d.awaitCommits()
}

func (d *dba) promote(standby *databases.Server) {
	d.must(standby.Promote(d.t.Context()))
	d.moveTo(standby)
}

func (d *dba) makeReadOnly(s *databases.Server) {
	if d.engine == databases.Postgres {
		d.exec(s, "ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
	} else {
		d.exec(s, "SET GLOBAL read_only = ON")
	}
}

// failOver kills the primary and promotes a standby that lags. A second standby, which is further
// ahead, may then replace the first one, so that some lost commits return.
func (d *dba) failOver() {
	former, standby := d.primary, d.addStandby()
	var ahead *databases.Server
	if d.maybe("then fail over to a standby that never followed the new primary") {
		ahead = d.addStandby()
	}
	era, before := d.era, d.lost
	d.underLoad(func() {
		d.fallBehind(standby)
		d.must(former.Kill())
		d.promote(standby)
		d.maybeChangeLeader()
	})
	d.audit()
	if lost := d.lostSince(before); lost < commitsPerStep {
		d.t.Fatalf("%d commits are lost, but at least %d never reached the standby", lost, commitsPerStep)
	}
	d.underLoad(func() {
		if ahead == nil {
			d.bringBack(former)
			return
		}
		d.close(standby)
		d.promote(ahead)
		d.awaitRestored(era)
	})
}

func (d *dba) failOverSynchronously() {
	former, standby := d.primary, d.addStandby()
	d.must(former.SetSynchronous(d.t.Context(), true))
	d.underLoad(func() {
		d.must(former.Kill())
		d.promote(standby)
		d.awaitCommits() // Until decree has seen the new primary, it cannot know that the old one was replaced.
		d.bringBack(former)
	})
}

// bringBack starts the former primary as a writable server in the DSN, and checks that a new leader,
// which has never seen it fail, does not use it.
func (d *dba) bringBack(former *databases.Server) {
	d.must(former.Restart(d.t.Context()))
	if d.engine == databases.Postgres {
		d.must(former.SetSynchronous(d.t.Context(), false))
	}
	d.leavesAlone(former, func() {
		d.pointAt(former)
		d.changeLeader(d.maybe("kill decree's leader"))
		if !d.multiHost {
			d.awaitWarning(ledgerA, notPrimary)
			d.pointOnlyAt(d.primary)
		}
		d.awaitCommits()
	})
}

// markerGate makes reads of the branches' marker rows wait while the test holds advisory lock 1.
// decree can then adopt a new primary, but cannot finish its check for lost commits.
const markerGate = `
CREATE FUNCTION pass_gate() RETURNS boolean LANGUAGE sql AS 'SELECT pg_advisory_lock_shared(1); SELECT pg_advisory_unlock_shared(1)';
CREATE POLICY gate ON decree_branch USING (CASE WHEN gid LIKE 'decree-server-%' THEN true ELSE pass_gate() END) WITH CHECK (true);
ALTER TABLE decree_branch ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`

// failOverAndInterruptCheck kills decree's leader after it has recorded a failover and before it
// has finished the check, so that the next leader has to resume it.
func (d *dba) failOverAndInterruptCheck() {
	ctx := d.t.Context()
	d.awaitSettled() // A prepared branch would block the ALTER.
	d.exec(d.primary, markerGate)
	standby := d.addStandby()
	d.underLoad(func() {
		gate, err := d.connect(standby).Conn(ctx) // The session and its lock survive the promotion.
		d.must(err)
		defer gate.Close()
		_, err = gate.ExecContext(ctx, "SELECT pg_advisory_lock(1)")
		d.must(err)
		d.fallBehind(standby)
		d.must(d.primary.Kill())
		d.promote(standby)
		poll.Until(d.t, "the check to read marker rows on the new primary", func() (waiting bool) {
			d.must(gate.QueryRowContext(ctx, "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted").Scan(&waiting))
			pending, err := d.checking()
			return waiting && pending && err == nil
		})
		d.changeLeader(true)
	})
	d.awaitSettled()
	d.exec(d.primary, "ALTER TABLE decree_branch DISABLE ROW LEVEL SECURITY, NO FORCE ROW LEVEL SECURITY; DROP FUNCTION pass_gate CASCADE")
}

// switchOver makes the primary read-only and promotes a standby. decree's connections stay open.
func (d *dba) switchOver() {
	if d.multiHost && d.maybe("with one host in the DSN") {
		d.pointOnlyAt(d.primary)
		d.changeLeader(false) // The new leader has never seen the other hosts.
	}
	standby := d.addStandby()
	d.underLoad(func() {
		lags := d.maybe("the standby lags")
		if lags {
			d.fallBehind(standby)
		}
		d.makeReadOnly(d.primary)
		if !lags {
			d.must(standby.CatchUp(d.t.Context(), d.primary))
		}
		d.promote(standby)
		d.maybeChangeLeader()
	})
}

// moveFromWritablePrimary promotes a standby while the primary keeps working, and chooses the standby.
func (d *dba) moveFromWritablePrimary() {
	former, standby := d.primary, d.addStandby()
	d.underLoad(func() {
		d.must(standby.Promote(d.t.Context()))
		if d.multiHost {
			d.awaitPause()
		} else {
			d.awaitCommits()
		}
		d.maybeChangeLeader()
		if !d.multiHost {
			d.awaitCommits() // A leader that has never reached the primary would see a failover.
		}
		if d.maybe("name the server in the command") {
			d.moveTo(standby)
			d.awaitPause()
			d.choose(standby, former)
			return
		}
		d.pointOnlyAt(standby)
		d.moveTo(standby)
		d.accept(ledgerA)
	})
	d.audit()
	d.leavesAlone(former, func() { d.underLoad(func() {}) })
}

// strandPrimary promotes the synchronous standby, which has a synchronous standby of its own. The
// former primary stays writable but cannot commit, so decree must move without an operator.
func (d *dba) strandPrimary() {
	ctx := d.t.Context()
	d.listAllHosts()
	standby, cascaded := d.addStandby(), d.addStandby()
	d.must(cascaded.StopReceiving(ctx))
	d.must(cascaded.Follow(ctx, standby))
	d.must(standby.SetSynchronous(ctx, true))
	d.must(d.primary.SetSynchronous(ctx, true))
	d.underLoad(func() {
		d.promote(standby)
		d.maybeChangeLeader()
	})
	d.must(standby.SetSynchronous(ctx, false))
}

// misdirectSecondName points only the second name at a promoted standby or a clone, and then corrects
// the mistake. The first name still reaches the primary, so decree must not move.
func (d *dba) misdirectSecondName() {
	if len(d.names) == 1 {
		d.registerSecondName()
	}
	var rival *databases.Server
	if d.maybe("at a promoted standby instead of a clone") {
		rival = d.addStandby()
	}
	d.underLoad(func() {
		if rival == nil {
			rival = d.add(d.pickSnapshot().data.RestoreForTest(d.t, d.freeHost()))
		} else {
			d.must(rival.Promote(d.t.Context()))
		}
		d.leavesAlone(rival, func() {
			d.writeDSN(secondName, rival.DSN(sqlaccounts.Database))
			d.changeLeader(d.maybe("kill decree's leader"))
			d.awaitWarning(secondName, twoWritable, notPrimary)
		})
		d.pointOnlyAt(d.primary)
	})
	d.era++
}

// promoteForDrill promotes a spare standby in the DSN while the primary keeps working. decree must
// stay if the primary has a synchronous standby, and otherwise stop until the spare is gone.
func (d *dba) promoteForDrill() {
	d.listAllHosts()
	spare, synchronous := d.addStandby(), d.maybe("the primary has a synchronous standby")
	if synchronous {
		d.addStandby()
		d.must(d.primary.SetSynchronous(d.t.Context(), true))
	}
	d.era++
	d.underLoad(func() {
		d.must(spare.Promote(d.t.Context()))
		d.leavesAlone(spare, func() {
			if synchronous {
				d.changeLeader(d.maybe("kill decree's leader")) // A new leader has to choose between the two.
				d.awaitCommits()
				return
			}
			d.awaitRefusal(ledgerA, twoWritable)
			d.maybeChangeLeader()
			d.awaitRefusal(ledgerA, twoWritable)
		})
		if d.maybe("remove the spare from the DSN instead of stopping it") {
			d.pointOnlyAt(d.primary)
		} else {
			d.close(spare)
		}
	})
	d.must(d.primary.SetSynchronous(d.t.Context(), false))
}

// pointAtReplica points the DSN at a server that is still replicating, and then corrects the mistake.
func (d *dba) pointAtReplica() {
	replica := d.addStandby()
	if d.engine != databases.Postgres {
		d.exec(replica, "SET GLOBAL read_only = OFF")
		d.era++ // Two servers are now writable.
	}
	defer d.forbidErrantWrites(replica)()
	d.underLoad(func() {
		d.pointOnlyAt(replica)
		d.changeLeader(d.maybe("kill decree's leader"))
		d.awaitWarning(ledgerA, "standby", "replica", twoWritable)
		d.multiHost = d.engine == databases.Postgres && d.maybe("list all hosts in the DSN")
		d.pointAt(d.primary)
	})
}
