package banktest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operations that resemble the cause of a finding. None of them may stop a transfer.

// withoutAccepting runs an operation while the database is registered with default settings, and fails if any leader
// has stopped its transactions meanwhile.
func (d *dba) withoutAccepting(run func(*dba)) {
	accepted, stops := d.accepted, d.countStops()
	d.useOneHost()
	d.registerAccepting(nil)
	run(d)
	if d.countStops() > stops {
		d.t.Fatal("a finding or a pause has stopped the transfers")
	}
	d.registerAccepting(accepted)
}

func (d *dba) registerAccepting(findings []string) {
	d.accepted = findings
	for _, name := range d.names {
		registration := d.store(name.Stores[0].Name(), d.primary).Registration()
		poll.NoError(d.t, "the replicas of earlier operations to disconnect", func() error {
			_, err := d.Cluster.Admin.PutParticipant(d.t.Context(), registration)
			return err
		})
	}
}

func (d *dba) countStops() (n int) {
	for _, node := range d.Cluster.Nodes {
		log, err := node.Log()
		d.must(err)
		n += strings.Count(log, "stops_transactions=true") + strings.Count(log, "pausing the participant")
	}
	return n
}

// awaitCommitsAfterCheck makes the leader repeat its fitness check, and returns the findings once transfers have
// committed after that.
func (d *dba) awaitCommitsAfterCheck() (findings []string) {
	d.awaitUsable(ledgerA, false)
	checked, err := d.Cluster.Admin.CheckParticipant(d.t.Context(), ledgerA)
	d.must(err)
	for _, f := range checked.GetFindings() {
		findings = append(findings, f.GetName())
	}
	d.awaitCommits()
	return findings
}

// maybeListAllHosts makes decree follow failovers, so that a standby would stop the transfers.
func (d *dba) maybeListAllHosts() {
	if d.engine == databases.Postgres && d.maybe("the DSN lists several hosts") {
		d.listAllHosts()
	}
}

func (d *dba) streamLog() {
	d.maybeListAllHosts()
	d.underLoad(func() {
		stop, err := d.primary.StreamLog(d.t.Context())
		d.must(err)
		defer stop()
		d.awaitCommitsAfterCheck()
	})
}

func (d *dba) runWithSubscriber() {
	d.maybeListAllHosts()
	subscriber := d.addSubscriber()
	d.underLoad(func() { d.awaitCommitsAfterCheck() })
	d.exec(subscriber, "DROP SUBSCRIPTION move")
	d.exec(d.primary, "DROP PUBLICATION move")
}

func (d *dba) addReadReplica() {
	d.addStandby()
	d.underLoad(func() {
		d.maybeChangeLeader()
		if found := d.awaitCommitsAfterCheck(); !slices.Contains(found, "async-standby") {
			d.t.Fatalf("with a read replica, the findings are %q", found)
		}
	})
}

// resetTestSchema creates and drops the tables of a test suite beside the accounts. Such tables are often not durable.
func (d *dba) resetTestSchema() {
	create := "CREATE TABLE fixture (n int) ENGINE = MyISAM; CREATE TABLE plain (n int)"
	if d.engine == databases.Postgres {
		create = "CREATE UNLOGGED TABLE fixture (n int); CREATE TABLE plain (n int)"
	}
	var steps []string
	for n := range 2 {
		steps = append(steps, create, fmt.Sprintf("INSERT INTO fixture VALUES (%d); TRUNCATE plain", n), "DROP TABLE fixture, plain")
	}
	d.migrate(steps, steps)
}

// restartAll stops the database and every node at once.
func (d *dba) restartAll() {
	d.underLoad(func() {
		for _, node := range d.Cluster.Nodes {
			d.must(node.Kill())
		}
		d.must(d.primary.Stop(d.t.Context()))
		d.must(d.Cluster.StartEnded())
		d.must(d.primary.Restart(d.t.Context()))
		d.awaitCommitsAfterCheck()
	})
}
