package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// inOneGroup starts the calls in order while no query can run. It then calls meanwhile, and waits for the calls.
func inOneGroup(t *testing.T, p *participant, meanwhile func(), calls ...func()) {
	t.Helper()
	wantConfirmation(t, p, phaseTwo(branchOf(nil)), "not prepared") // This creates the turns.
	c := &p.confirmations
	turns := c.turns
	var running sync.WaitGroup
	defer running.Wait()
	for range confirmTurns {
		turns <- struct{}{}
		defer func() { <-turns }()
	}
	for i, call := range calls {
		running.Go(call)
		err := poll.Wait(callContext(t), "the call to join the group", func() (bool, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.open != nil && len(c.open.members) == i+1, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	meanwhile()
}

func prepareMarked(t *testing.T, db *testDatabase, p *participant) participants.Branch {
	t.Helper()
	b, sql := procedureBranch(t, p, "")
	mustRun(t, db.connect(), append(sql.Begin, sql.Prepare...)...)
	return b
}

func TestGroupConfirmsOnlyMarkedBranchesThatItCanEnd(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, otherDB := sharedDatabase(t), sharedDatabase(t)
	admin, role := db.participant(), "group_"+db.database
	db.exec("CREATE ROLE " + role + " LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	r := registrationOf(t, strings.Replace(db.server.DSN(db.database), "user=postgres", "user="+role, 1), nil)
	r.Identity = admin.registration.Identity
	p, holder := mustOpen(t, r), db.connect()

	var calls []func()
	for _, c := range []struct {
		name, owner  string
		preparedIn   *testDatabase
		locked, want bool
	}{
		{"running", role, nil, true, false},
		{"marked", role, db, true, true},
		{"unmarked", role, db, false, false},
		{"another role", "postgres", db, true, false},
		{"another database", role, otherDB, true, false},
		{"also marked", role, db, true, true},
	} {
		b := phaseTwo(branchOf(nil))
		name := marker.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number}
		if c.locked {
			mustRun(t, holder, fmt.Sprintf("SELECT pg_advisory_lock(%d)", name.PostgresLock()))
		}
		if c.preparedIn != nil {
			mustRun(t, c.preparedIn.connect(), "SET ROLE "+c.owner, "BEGIN", "PREPARE TRANSACTION '"+name.GID()+"'")
			defer c.preparedIn.exec("ROLLBACK PREPARED '" + name.GID() + "'")
		}
		call := func() {
			if got, err := p.confirmInGroup(callContext(t), branch{b, name}); err != nil || got != c.want {
				t.Errorf("%s: %t, %v; want %t", c.name, got, err, c.want)
			}
		}
		calls = append(calls, call, call) // A client can repeat its commit.
	}
	inOneGroup(t, p, func() {}, calls...)
}

func TestCancelledConfirmationDoesNotFailItsGroup(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	b := prepareMarked(t, db, p)
	defer mustAbort(t, p, b)
	confirm := func() {
		if v, err := p.ConfirmPrepared(callContext(t), b); err != nil || v.Kind != txn.VoteCommit {
			t.Errorf("confirm: %+v, %v", v, err)
		}
	}
	for position := range 2 { // The first call leads the group.
		ctx, cancel := context.WithCancel(t.Context())
		returned := make(chan struct{})
		calls := []func(){confirm, confirm, confirm}
		calls[position] = func() {
			defer close(returned)
			if _, err := p.ConfirmPrepared(ctx, b); !errors.Is(err, context.Canceled) {
				t.Errorf("the cancelled call returned %v", err)
			}
		}
		inOneGroup(t, p, func() {
			invalid := b
			invalid.Cluster = `"}`
			if _, err := p.ConfirmPrepared(callContext(t), invalid); err == nil {
				t.Error("a call with an invalid cluster ID succeeded")
			}
			cancel()
			<-returned
		}, calls...)
	}
}

func TestConfirmationNeverUsesAnEarlierQuery(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	b := prepareMarked(t, db, p)
	defer mustAbort(t, p, b)
	// A query of the group cannot return while the test holds a lock.
	waitUsable(t, p)
	p.sql.ConfirmMarked = "WITH found AS MATERIALIZED (" + p.sql.ConfirmMarked + ") SELECT *, pg_advisory_xact_lock(1) FROM found"
	holder := db.connect()
	mustRun(t, holder, "SELECT pg_advisory_lock(1)")
	var first sync.WaitGroup
	defer first.Wait()
	defer mustRun(t, holder, "SELECT pg_advisory_unlock(1)")
	first.Go(func() {
		if v, err := p.ConfirmPrepared(callContext(t), b); err != nil || v.Kind != txn.VoteCommit {
			t.Errorf("the first call: %+v, %v", v, err)
		}
	})
	err := poll.Wait(callContext(t), "the first query to stall", func() (bool, error) {
		return db.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'") == "1", nil
	})
	if err != nil {
		t.Fatal(err)
	}
	mustAbort(t, p, b)
	wantConfirmation(t, p, b, "already aborted")
}
