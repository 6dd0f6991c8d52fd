package banktest

import (
	"context"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// This file has the DBA operations that pause the participant for maintenance, or forget to.

// maintainWhilePaused does what would otherwise lose commits or wait for decree's sessions, while transfers arrive.
func (d *dba) maintainWhilePaused() {
	ctx, cancel := context.WithTimeout(client.Because(d.t.Context(), "maintenance"), 3*poll.Timeout)
	defer cancel()
	d.underLoad(func() {
		paused, err := d.Cluster.Admin.PauseParticipant(ctx, ledgerA)
		d.must(err)
		prepared, err := d.store(ledgerA, d.primary).Prepared(ctx, d.ClusterID())
		if d.must(err); len(prepared) > 0 || len(paused.GetParticipants()) != len(d.names) {
			d.t.Fatalf("%v are paused, and %v are prepared", paused.GetParticipants(), prepared)
		}
		d.maybeChangeLeader()
		sessions := "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'teller'"
		if d.engine == databases.Postgres {
			sessions = "SELECT COUNT(*) FROM pg_stat_activity WHERE usename = 'teller'"
		}
		poll.Until(d.t, "decree's sessions to end", func() bool { return d.exec(d.primary, sessions) == "0" })
		d.oneOf(map[string]func(){
			"reload a new dump": func() { d.exec(d.primary, d.dump(sqlaccounts.Database)) },
			"move to a new server": func() {
				old, target := d.primary, d.addEmptyServer()
				d.exec(target, d.dump(sqlaccounts.Database))
				if d.maybe("make the old server read-only instead of stopping it") {
					d.makeReadOnly(old)
				} else {
					d.must(old.Stop(ctx))
				}
				d.migrateTo(target)
			},
			"restart the server": func() {
				d.must(d.primary.Stop(ctx))
				if _, err := d.Cluster.Admin.ResumeParticipant(ctx, ledgerA, false); err == nil {
					d.t.Fatal("decree resumed a database that is down")
				}
				d.must(d.primary.Restart(ctx))
			},
			"empty and refill the tables": func() {
				dump := d.dump(sqlaccounts.Database)
				d.exec(d.primary, "DELETE FROM decree_branch; DELETE FROM account")
				d.changeLeader(false) // A new leader would check every commit.
				d.exec(d.primary, dump)
			},
		})
		resumed, err := d.Cluster.Admin.ResumeParticipant(ctx, ledgerA, false)
		d.must(err)
		if found := resumed.GetCommits(); found.GetIntact() == 0 || found.GetPossiblyLost() > 0 {
			d.t.Fatalf("the check at the end of the pause found %v", found)
		}
	})
}

// reloadDumpDuringCommits loads a dump in place without a pause, and commits before it or after its marker rows. It uses
// a database of its own, because the bank's table comes before the marker tables.
func (d *dba) reloadDumpDuringCommits() {
	name := d.newCopyName()
	drop := d.addDatabase(name, sqlaccounts.Table+"; RENAME TABLE account TO wallet; CREATE VIEW account AS SELECT * FROM wallet")
	store := d.store(name, d.primary)
	_, err := d.Cluster.Admin.PutParticipant(d.t.Context(), store.Registration())
	d.must(err)
	d.underLoad(func() {
		d.wasMissing[d.openAccount(store, "kept")] = true // The restore empties the tables for a moment.
		d.awaitNextSecond()
		d.verify(name)
		dump, erased := d.dump(name, "--compact", "--add-drop-table", "--ignore-table="+name+".account"), map[string]bool{}
		at := strings.Index(dump, "DROP TABLE IF EXISTS `decree_fence`")
		open := func() {
			for n := range commitsPerStep {
				txid := d.openAccount(store, fmt.Sprint("erased-", n))
				erased[txid], d.wasMissing[txid] = true, true
			}
		}
		steps := []func(){open, func() { d.must(d.primary.Exec(d.t.Context(), name, dump[:at])) }}
		if d.maybe("the dump has every commit, so that decree notices it only later") {
			steps = []func(){steps[1], open, func() { d.verify(name) }}
		}
		for _, step := range steps {
			step()
		}
		d.maybeChangeLeader()
		d.must(d.primary.Exec(d.t.Context(), name, dump[at:]))
		d.resumeAfterRestore(name)
		d.openAccount(store, "after")
		poll.NoError(d.t, "the erased commits to be reported", func() error { return d.compareList(name, erased) })
		for txid := range erased {
			_, err := d.Cluster.Admin.ResolveBranch(d.t.Context(), txid, 1, client.Committed, "the DBA drops this database")
			d.must(err)
		}
		d.unregister(name)
	})
	drop()
}

// awaitNextSecond separates the load of a dump from the creation of its tables, because MySQL reports in whole seconds when it created a table.
func (d *dba) awaitNextSecond() {
	if d.engine == databases.Postgres {
		return
	}
	now := d.exec(d.primary, "SELECT UNIX_TIMESTAMP()")
	poll.Until(d.t, "the next second", func() bool { return d.exec(d.primary, "SELECT UNIX_TIMESTAMP()") != now })
}
