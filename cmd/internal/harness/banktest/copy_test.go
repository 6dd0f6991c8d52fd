package banktest

import (
	"context"
	"fmt"
	"maps"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// This file has the DBA operations that register another database beside ledger-a, and remove it again.

// newCopyName returns a name that is valid for both a participant and a database.
func (d *dba) newCopyName() string {
	d.clones++
	return fmt.Sprintf("%s_%d", cloneName, d.clones)
}

// openAccount commits a transaction at a copy, and returns its txid. The audit finds the account if it
// is opened at ledger-a instead.
func (d *dba) openAccount(store bank.AccountStore, account string) string {
	ctx, cancel := context.WithTimeout(d.t.Context(), poll.Timeout)
	defer cancel()
	payload := store.Payload([]bank.Move{{Account: bank.Account{Bank: store.Name(), Name: account}, Amount: 1}}, true)
	result, err := d.Cluster.Client.Run(ctx, client.Policy{}, func() client.Transaction {
		return client.Transaction{Branches: []client.Branch{client.JSON(store.Name(), payload)}}
	})
	d.must(err)
	d.must(result.Err())
	return result.TxID
}

func (d *dba) unregister(name string) {
	poll.NoError(d.t, name+" to be removed", func() error { return d.Cluster.Admin.DeleteParticipant(d.t.Context(), name) })
}

// addDatabase creates a database on the primary and runs statements in it. It returns a function that drops it.
func (d *dba) addDatabase(name, statements string) (drop func()) {
	create, remove := "CREATE DATABASE %[1]s; GRANT ALL ON %[1]s.* TO teller@localhost", "DROP DATABASE %s"
	if d.engine == databases.Postgres {
		create, remove = "CREATE DATABASE %s OWNER teller", "DROP DATABASE %s WITH (FORCE)"
	}
	d.exec(d.primary, fmt.Sprintf(create, name))
	d.must(d.primary.Exec(d.t.Context(), name, statements))
	d.writeDSN(name, d.primary.DSN(name))
	return func() { d.exec(d.primary, fmt.Sprintf(remove, name)) }
}

// registerClone registers a copy of the primary under a new name, uses it, and removes it. The
// commits that the clone lacks are not damage.
func (d *dba) registerClone() {
	name := d.newCopyName()
	d.underLoad(func() {
		snapshot := d.pickSnapshot()
		clone := snapshot.data.RestoreForTest(d.t, databases.Options{})
		d.writeDSN(name, clone.DSN(sqlaccounts.Database))
		store := d.store(name, clone)
		_, err := d.Cluster.Admin.PutParticipant(d.t.Context(), store.Registration())
		d.must(err)
		d.awaitUsable(name, snapshot.era < d.era)
		d.maybeChangeLeader()
		d.openAccount(store, name)
		d.awaitCommits()
		d.unregister(name)
		d.must(clone.Close())
	})
}

// registerSchemaCopy registers and uses a database from a schema-only dump, whose marker tables are empty.
func (d *dba) registerSchemaCopy() {
	name := d.newCopyName()
	d.underLoad(func() {
		drop := d.addDatabase(name, d.dumpSchema())
		store := d.store(name, d.primary)
		_, err := d.Cluster.Admin.PutParticipant(d.t.Context(), store.Registration())
		d.must(err)
		d.maybeChangeLeader()
		d.openAccount(store, name)
		d.awaitCommits()
		d.unregister(name)
		drop()
	})
}

// restoreWithMarkerSchema registers a database whose marker tables are in another one. decree must
// report what a restore of both loses.
func (d *dba) restoreWithMarkerSchema() {
	ctx, name := d.t.Context(), d.newCopyName()
	markers := name + "_markers"
	dropData, dropMarkers := d.addDatabase(name, sqlaccounts.Table), d.addDatabase(markers, "")
	store := d.store(name, d.primary)
	registration := store.Registration()
	registration.Config.Fields["schema"] = structpb.NewStringValue(markers)
	_, err := d.Cluster.Admin.PutParticipant(ctx, registration)
	d.must(err)
	d.underLoad(func() {
		d.wasMissing[d.openAccount(store, "kept")] = true // The restore empties the tables for a moment.
		d.awaitNextSecond()
		d.verify(name)
		dump, lost := d.dump(name, "--databases", markers), map[string]bool{}
		for n := range commitsPerStep {
			lost[d.openAccount(store, fmt.Sprint("lost-", n))] = true
		}
		maps.Copy(d.wasMissing, lost)
		d.exec(d.primary, dump)
		d.resumeAfterRestore(name)
		poll.NoError(d.t, "the restore to be reported", func() error { return d.compareList(name, lost) })
		for txid := range lost {
			_, err := d.Cluster.Admin.ResolveBranch(ctx, txid, 1, client.Committed, "the DBA drops this database")
			d.must(err)
		}
		d.unregister(name)
	})
	dropData()
	dropMarkers()
}
