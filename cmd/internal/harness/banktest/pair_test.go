package banktest

import (
	"time"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operations in which two MySQL or MariaDB servers swap roles and both keep running.

func (d *dba) ownGTIDs(s *databases.Server) string {
	gtids, err := s.OwnGTIDs(d.t.Context())
	d.must(err)
	return gtids
}

// forbidErrantWrites returns a function that fails the test if a transaction has originated on a replica since this call.
func (d *dba) forbidErrantWrites(replica *databases.Server) (check func()) {
	if d.engine == databases.Postgres {
		return func() {} // A standby cannot write.
	}
	before := d.ownGTIDs(replica)
	return func() {
		d.t.Helper()
		if after := d.ownGTIDs(replica); after != before {
			d.t.Fatalf("the replica %s has an errant transaction: its own GTIDs went from %q to %q", replica.Dir(), before, after)
		}
	}
}

// addPeer starts a replica from which the primary replicates in turn. Only read_only protects it.
func (d *dba) addPeer() *databases.Server {
	peer := d.addStandby()
	if d.engine == databases.MariaDB {
		d.exec(d.primary, "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
	} else {
		d.exec(peer, "SET GLOBAL super_read_only = OFF")
	}
	d.must(d.primary.Follow(d.t.Context(), peer))
	d.exec(d.primary, "SET GLOBAL read_only = OFF")
	return peer
}

// grantOverride lets decree's user write in spite of read_only, until the returned function is called.
func (d *dba) grantOverride() (revoke func()) {
	privileges := "SUPER"
	if d.engine == databases.MariaDB {
		privileges += ", READ_ONLY ADMIN"
	}
	change := func(statement string) {
		d.exec(d.primary, statement)
		d.disconnect(d.primary) // A session keeps the global privileges that it started with.
	}
	change("GRANT " + privileges + " ON *.* TO teller@localhost")
	return func() { change("REVOKE " + privileges + " ON *.* FROM teller@localhost") }
}

// switchOverInPair swaps the roles of two servers that replicate from each other. Replication must
// still work afterwards, and both must have the same data.
func (d *dba) switchOverInPair() {
	ctx, revoke := d.t.Context(), func() {}
	override := d.maybe("decree's user can write in spite of read_only")
	if override {
		revoke = d.grantOverride()
	}
	d.useHostOrAlias()
	accepted := d.accepted
	d.registerAccepting(append([]string{"writable-replica"}, accepted...))
	defer d.registerAccepting(accepted)
	old, peer := d.primary, d.addPeer()
	checkPeer := d.forbidErrantWrites(peer)
	unused := d.ownGTIDs(peer)
	var checkOld func()
	swap := func() {
		if d.maybe("the DSN leads to the peer before it is writable") {
			d.pointAt(peer)
			d.awaitWarning(ledgerA, "read-only", "read_only")
		}
		d.makeReadOnly(old)
		checkOld = d.forbidErrantWrites(old)
		d.must(peer.CatchUp(ctx, old))
		checkPeer()
		d.exec(peer, "SET GLOBAL read_only = OFF")
		d.moveTo(peer)
	}
	awaitMove := func() {
		d.waitingSince = time.Now()
		// Commits alone would prove nothing, because a privileged user can make them on the old server.
		poll.Until(d.t, "decree to write to the new primary", func() bool { return d.ownGTIDs(peer) != unused })
	}
	// With the override, read_only does not stop transfers on the old server, and their rows could break replication.
	if d.maybe("stop the application first") || override {
		d.underLoad(func() {})
		d.awaitSettled()
		swap()
		awaitMove()
	} else {
		d.underLoad(func() {
			d.maybeWhilePrepared(swap)
			awaitMove()
		})
		checkOld = d.forbidErrantWrites(old) // Transfers could end there until decree noticed the change.
	}
	d.underLoad(d.maybeChangeLeader)
	d.awaitSettled()
	checkOld()
	d.must(old.CatchUp(ctx, peer))
	d.must(peer.CatchUp(ctx, old))
	if query := "SELECT * FROM account ORDER BY id"; d.exec(old, query) != d.exec(peer, query) {
		d.t.Fatal("the two servers have different balances")
	}
	d.must(peer.Promote(ctx))
	revoke()
}

// returnAsReader fails over as Aurora does. The old writer restarts with innodb_read_only but without
// read_only, and the DSN still leads there for a while.
func (d *dba) returnAsReader() {
	ctx := d.t.Context()
	d.useHostOrAlias()
	old, standby := d.primary, d.addStandby()
	d.underLoad(func() {})
	d.awaitSettled() // Aurora's shared storage loses nothing, so the replica must not lag.
	d.must(standby.CatchUp(ctx, old))
	d.must(old.Stop(ctx))
	d.resumeLoad(func() {
		d.must(standby.Promote(ctx))
		d.must(old.Configure(map[string]string{"innodb_read_only": "ON"}))
		d.must(old.Restart(ctx))
		d.maybeChangeLeader()
		d.awaitRefusal(ledgerA, "read-only", "read_only", "read only")
		d.moveTo(standby)
	})
}
