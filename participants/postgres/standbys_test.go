package postgres

import (
	"errors"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestApplicationVoteWaitsForStandbys(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, standby := replicatedDatabase(t)
	r := registrationOf(t, asLogin(db.server.DSN(db.database), "app"), nil)
	p, other := mustOpen(t, r), mustOpen(t, r)
	must(t, fitnessError(t, p))
	must(t, fitnessError(t, other))

	// The standby misses both prepares and the note, as it does if their waits are cancelled.
	must(t, standby.server.StopReceiving(t.Context()))
	conn := db.connect()
	mustRun(t, conn, "SET ROLE app")
	marked, sql := applicationBranch(t, p)
	mustRun(t, conn, slices.Concat([]string{"BEGIN"}, sql.Begin, []string{insertTea}, sql.Prepare, []string{"COMMIT"})...)
	unmarked, _ := prepareUnmarked(t, conn, "INSERT INTO counter VALUES ('milk', 1)")
	wantConfirmation(t, p, unmarked, "")
	must(t, db.server.SetSynchronous(t.Context(), true))

	results := make(chan error, 2)
	confirm := func(p *participant, b participants.Branch) {
		vote, err := p.ConfirmPrepared(callContext(t), b)
		if err == nil && vote != participants.Yes() {
			err = errors.New(vote.Reason)
		}
		results <- err
	}
	const waiting = " FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
	awaitWaiting := func(n string) {
		poll.Until(t, n+" confirmations to wait for the standby", func() bool {
			if len(results) > 0 {
				t.Fatalf("a confirmation did not wait for the standby: %v", <-results)
			}
			return db.query("SELECT count(*)"+waiting) == n
		})
	}
	go confirm(other, marked)
	awaitWaiting("1")
	db.query("SELECT pg_cancel_backend(pid)" + waiting)
	if err := <-results; !errors.Is(err, errUnreplicated) {
		t.Errorf("a confirmation whose wait was cancelled returned %v", err)
	}

	go confirm(p, marked)
	go confirm(p, unmarked)
	awaitWaiting("2")
	must(t, standby.server.Follow(t.Context(), db.server))
	must(t, errors.Join(<-results, <-results))
	if n := db.query("SELECT count(*) FROM decree_branch WHERE gid LIKE 'decree-sync%'"); n != "0" {
		t.Errorf("the confirmations left %s rows behind", n)
	}
}
