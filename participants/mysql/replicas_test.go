package mysql

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// checkVotesWaitForReplica needs semi-synchronous replication without a timeout.
func checkVotesWaitForReplica(t *testing.T, b *testDatabase, p *participant, replica *databases.Server) {
	branch := branchOf(add("unacknowledged"))
	result := make(chan error, 1)
	voteWithoutReplica := func(ctx context.Context, ask func(context.Context, participants.Branch) (participants.Vote, error)) {
		must(t, replica.StopReceiving(t.Context()))
		go func() {
			vote, err := ask(ctx, branch)
			if err == nil && vote != participants.Yes() {
				err = errors.New(vote.Reason)
			}
			result <- err
		}()
		poll.Until(t, "the vote to wait for the replica", func() bool {
			if len(result) > 0 {
				t.Fatalf("the vote did not wait for the replica: %v", <-result)
			}
			return b.number(t, "SELECT COUNT(*) FROM "+sessionList+" WHERE state LIKE 'Waiting for semi-sync ACK%'") > 0
		})
	}
	if b.isMySQL() {
		mustPrepare(t, p, branch)
	} else {
		ctx, interrupt := context.WithCancel(callContext(t))
		voteWithoutReplica(ctx, p.Prepare)
		interrupt()
		if err := <-result; err == nil {
			t.Fatal("an interrupted prepare voted yes without the replica")
		}
		voteWithoutReplica(callContext(t), p.ConfirmPrepared)
		must(t, replica.Follow(t.Context(), b.server))
		must(t, <-result)
	}
	voteWithoutReplica(callContext(t), p.Prepare)
	must(t, replica.Follow(t.Context(), b.server))
	must(t, <-result)
	mustAbort(t, p, branch)
}

func TestCheckSuspectsReplicasAfterAMariaDBCrash(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary := databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, primary)
	p := b.open(t, "")
	replica := databases.ReplicaForTest(t, primary, databases.Options{})
	awaitFindings(t, p, "async-standby")
	if b.isMySQL() {
		return
	}
	branch := branchOf(add("a"))
	mustPrepare(t, p, branch)
	poll.Until(t, "a restart to have another start time", func() bool { return b.number(t, "SELECT UNIX_TIMESTAMP() > "+marker.MySQLStarted) == 1 })
	must(t, primary.Kill())
	must(t, primary.Restart(t.Context()))
	must(t, replica.Follow(t.Context(), primary))
	must(t, persist(t, "commit", func() error { return p.Commit(callContext(t), branch) }))
	awaitFindings(t, p, "async-standby stopped-replica")
	if got := stoppedReplicas(p.branches.inherited.Load(), time.Now().Add(suspectFor)); got != nil {
		t.Errorf("a day later, the findings are %v", got)
	}
}
