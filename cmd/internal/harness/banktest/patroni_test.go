package banktest

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// patroniBank is a bank whose store ledger-a is on a Patroni cluster.
type patroniBank struct {
	*movingBank
	*databases.Patroni
	leader, standby string // the members that take turns
	standbyRole     string // as patronictl shows it
}

// No step needs an operator to tell decree anything.
func TestPatroniLosesOnlyAsynchronousCommitsAndTheyAreReported(t *testing.T) {
	tier.From(t, tier.Separate)
	b := &patroniBank{
		Patroni: databases.PatroniForTest(t), leader: "a", standby: "b", standbyRole: "Sync Standby",
		movingBank: newMovingBank(startTestBank(t, 200), databases.Postgres, 1),
	}
	b.awaitHealthy()
	// The spare is first, so that a client that takes the first writable host would choose it.
	b.openOn(b.Members["a"], databases.MultiHostDSN(sqlaccounts.Database, b.Members["spare"], b.Members["a"], b.Members["b"]))
	for _, step := range []struct {
		name  string
		run   func()
		loses bool
	}{
		{"switchover", b.switchOver, false},
		{"stray promotion while Patroni is paused", b.promoteSpareWhilePaused, false},
		{"failover", b.failOver, false}, // The new timeline has the number that the spare had taken.
		{"stray promotion that Patroni undoes", b.promoteSpare, false},
		{"switchover", b.switchOver, false},
		{"asynchronous failover", b.failOverAsynchronously, true},
	} {
		t.Log(step.name)
		lost := b.perform(func() {
			b.underLoad(func() {
				step.run()
				b.awaitCommits()
				b.awaitHealthy()
			})
		})
		if (lost > 0) != step.loses {
			t.Fatalf("the %s lost %d commits", step.name, lost)
		}
	}
	b.finish()
}

func (b *patroniBank) control(args ...string) string {
	b.t.Helper()
	out, err := b.Control(b.t.Context(), args...)
	b.must(err)
	return out
}

// awaitHealthy waits until each member has its expected role, and both standbys stream from the leader.
func (b *patroniBank) awaitHealthy() {
	b.t.Helper()
	want := map[string]string{b.leader: "Leader running", b.standby: b.standbyRole + " streaming", "spare": "Replica streaming"}
	poll.NoError(b.t, fmt.Sprint("the members to be ", want), func() error {
		var members []struct{ Member, Role, State string }
		b.must(json.Unmarshal([]byte(b.control("list", "--format=json")), &members))
		for _, m := range members {
			if m.Role+" "+m.State != want[m.Member] {
				return fmt.Errorf("they are %v", members)
			}
		}
		// The list can be out of date.
		n, err := b.Members[b.leader].Query(b.t.Context(), "", "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
		if err == nil && n != "2" {
			err = fmt.Errorf("%s standbys are streaming", n)
		}
		return err
	})
}

func (b *patroniBank) swapRoles() {
	b.leader, b.standby = b.standby, b.leader
	b.primary = b.Members[b.leader]
}

func (b *patroniBank) switchOver() {
	b.control("switchover", "--force", "--leader", b.leader, "--candidate", b.standby)
	b.swapRoles()
}

// failOver kills the leader, and restarts it after its lease has expired and Patroni has replaced it.
func (b *patroniBank) failOver() { b.failOverAnd(func() {}) }

func (b *patroniBank) failOverAnd(whileDown func()) {
	b.must(b.primary.Kill())
	whileDown()
	b.swapRoles()
	poll.Until(b.t, "Patroni to promote the standby", func() bool {
		standby, err := b.primary.Query(b.t.Context(), "", "SELECT pg_is_in_recovery()")
		return err == nil && standby == "f"
	})
	b.must(b.Members[b.standby].Restart(b.t.Context()))
}

// failOverAsynchronously cuts off the standbys before the failover, so that they miss commits.
func (b *patroniBank) failOverAsynchronously() {
	b.control("edit-config", "--force", "--set", "synchronous_mode=false", "--set", "maximum_lag_on_failover=1000000000")
	b.standbyRole = "Replica"
	b.awaitHealthy()
	// Only local connections remain allowed, and Patroni keeps the one that it has.
	path := b.exec(b.primary, "SHOW hba_file")
	rules, err := os.ReadFile(path)
	b.must(err)
	b.exec(b.primary, `COPY (SELECT 'local all all trust') TO '`+path+`'; SELECT pg_reload_conf()`)
	poll.Until(b.t, "the standbys to be disconnected", func() bool {
		return b.exec(b.primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication") == "0"
	})
	b.awaitCommits()
	// Patroni may restart the server as a standby, and must then connect to find that it needs pg_rewind.
	b.failOverAnd(func() { b.must(os.WriteFile(path, rules, 0o600)) })
}

func (b *patroniBank) promoteSpare() {
	started := b.exec(b.Members["spare"], "SELECT pg_postmaster_start_time() WHERE pg_promote(false)")
	b.rebuildSpare(started)
}

// rebuildSpare waits until Patroni has demoted the spare, which restarts it. Patroni does not always
// rewind a server whose timeline is ahead of the leader's, so the spare then gets a new base backup.
func (b *patroniBank) rebuildSpare(started string) {
	poll.Until(b.t, "Patroni to demote the spare", func() bool {
		now, err := b.Members["spare"].Query(b.t.Context(), "", "SELECT pg_postmaster_start_time()")
		return err == nil && now != started
	})
	b.must(b.Rebuild(b.t.Context(), "spare", b.leader))
}

// promoteSpareWhilePaused keeps the spare writable until a new leader of decree has had to choose a server.
func (b *patroniBank) promoteSpareWhilePaused() {
	b.control("pause", "--wait")
	spare := b.Members["spare"]
	b.must(spare.Promote(b.t.Context()))
	b.leavesAlone(spare, func() {
		b.awaitCommits()
		b.changeLeader(true)
		b.awaitCommits()
	})
	started := b.exec(spare, "SELECT pg_postmaster_start_time()")
	b.control("resume", "--wait")
	b.rebuildSpare(started)
}
