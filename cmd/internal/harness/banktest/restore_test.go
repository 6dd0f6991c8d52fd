package banktest

import (
	"context"
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// This file has the DBA operations that restore or restart the database, or give it a second name.

type backup[T any] struct {
	data T
	era  int // dba.era when it was taken
}

// pickBackup adds a new backup to a list, lets transfers commit, and returns it or an earlier one.
// An earlier one can have commits that another restore has since removed.
func pickBackup[T any](d *dba, list *[]backup[T], data T) backup[T] {
	*list = append(*list, backup[T]{data, d.era})
	d.awaitCommits()
	n := len(*list) - 1
	if n > 0 && d.maybe("use an earlier backup") {
		n = d.random.IntN(n)
	}
	return (*list)[n]
}

func (d *dba) pickSnapshot() backup[*databases.Snapshot] {
	snapshot, err := d.primary.Snapshot(d.t.Context(), filepath.Join(d.t.TempDir(), "snapshot"))
	d.must(err)
	return pickBackup(d, &d.snapshots, snapshot)
}

func (d *dba) pickDump() backup[string] { return pickBackup(d, &d.dumps, d.dump(sqlaccounts.Database)) }

func (d *dba) dump(database string, flags ...string) string {
	dump, err := d.primary.Dump(d.t.Context(), database, flags...)
	d.must(err)
	return dump
}

func (d *dba) dumpSchema() string {
	if d.engine == databases.Postgres {
		return d.dump(sqlaccounts.Database, "--schema-only")
	}
	return d.dump(sqlaccounts.Database, "--no-data")
}

// restoreSnapshot replaces the primary with an older copy of its files.
func (d *dba) restoreSnapshot() {
	d.underLoad(func() {
		snapshot, host := d.pickSnapshot(), d.freeHost()
		if d.maybe("at the same address") {
			host.Dir = d.primary.Dir()
		}
		d.close(d.primary)
		d.maybeChangeLeader()
		d.moveTo(d.add(snapshot.data.RestoreForTest(d.t, host)))
		d.awaitRestored(snapshot.era)
	})
}

// addEmptyServer installs a server that has decree's user and a database without tables.
func (d *dba) addEmptyServer() *databases.Server {
	host := d.freeHost()
	host.Fresh = d.engine == databases.Postgres
	if d.engine != databases.Postgres && d.maybe("with the same server_id") {
		host.Settings = map[string]string{"server_id": d.exec(d.primary, "SELECT @@server_id")}
	}
	s := d.add(databases.PrimaryForTest(d.t, d.engine, host))
	d.createDatabase(s)
	return s
}

// restoreDumpOnNewServer loads a dump on a new server, which replaces the primary.
func (d *dba) restoreDumpOnNewServer() {
	restored := d.addEmptyServer()
	d.underLoad(func() {
		dump := d.pickDump()
		d.exec(restored, dump.data)
		d.close(d.primary)
		d.moveTo(restored)
		d.maybeChangeLeader()
		if d.engine == databases.Postgres { // The new server has another system identifier.
			d.snapshots = nil
			for _, name := range d.names {
				registration := d.store(name.Stores[0].Name(), restored).Registration()
				_, err := d.Cluster.Admin.ReplaceParticipant(client.Because(d.t.Context(), "restored from a dump"), registration)
				d.must(err)
			}
		}
		d.awaitRestored(dump.era)
	})
}

// reloadDump loads a dump over the tables of the running primary while the application is stopped.
// decree's connections stay open, so nothing but the tables show the loss.
func (d *dba) reloadDump() {
	var dump backup[string]
	d.underLoad(func() { dump = d.pickDump() })
	d.awaitSettled() // A prepared branch would block the DROP.
	d.awaitNextSecond()
	d.verify(ledgerA)
	if d.engine == databases.Postgres {
		poll.NoError(d.t, "the dump to load without a deadlock", func() error {
			return d.primary.Exec(d.t.Context(), sqlaccounts.Database, "BEGIN;\n"+dump.data+"COMMIT")
		})
	} else {
		d.exec(d.primary, dump.data)
		for _, e := range d.Ledger.Entries() { // DDL is not transactional, so the tables were empty for a moment.
			d.wasMissing[e.TxID] = true
		}
	}
	d.era++
	d.maybeChangeLeader()
	d.resumeAfterRestore(ledgerA)
	d.awaitRestored(dump.era)
	if d.maybe("resume the transfers before the audit") {
		d.underLoad(func() {})
	}
}

// registerSecondName registers ledger-a's DSN under another name, which then gets half of the
// transfers. If that name exists, it repeats the registration.
func (d *dba) registerSecondName() {
	ctx, cancel := context.WithTimeout(d.t.Context(), poll.Timeout)
	defer cancel()
	d.pointAt(d.primary)
	second := *d.Bank
	second.Stores = []bank.AccountStore{d.store(secondName, d.primary), d.Stores[1]}
	d.underLoad(func() { d.must(d.Cluster.Register(ctx, second.Stores[0].Registration())) })
	if len(d.names) == 1 && d.engine == databases.Postgres {
		d.dumps = nil // On a new server, decree cannot check a name that has no commit in the dump, and only warns.
	}
	d.names = append(d.names[:1], &testBank{Bank: &second, t: d.t})
	d.names[1].answers.Store(new(commitCount))
	d.underLoad(d.maybeChangeLeader)
}

func (d *dba) restart() {
	d.underLoad(func() {
		if d.maybe("after a crash") {
			d.must(d.primary.Kill())
		} else {
			d.must(d.primary.Stop(d.t.Context()))
		}
		d.maybeChangeLeader()
		d.must(d.primary.Restart(d.t.Context()))
	})
}
