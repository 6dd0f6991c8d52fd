package mysql

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// This load crashes MySQL if branches are committed on the sessions that run them (see takeToEnd).
func TestServerSurvivesXARecoverDuringCommits(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because its load would starve the other tests.
	const listers, writers = 8, 8
	commits := 25 // MariaDB does not detach branches, so it cannot crash in this way.
	db := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	p, ctx := db.open(t, ""), callContext(t)
	if db.isMySQL() {
		commits = 200
		for i := range 500 { // A long list keeps XA RECOVER running for longer.
			mustPrepare(t, p, branchOf(add(fmt.Sprint("waiting-", i))))
		}
	}
	db.db.SetMaxIdleConns(listers)
	stop := make(chan struct{})
	var listing, writing sync.WaitGroup
	for range listers {
		listing.Go(func() {
			for {
				if _, err := db.db.ExecContext(ctx, "XA RECOVER"); err != nil {
					t.Errorf("XA RECOVER: %v", err)
					return
				}
				select {
				case <-stop:
					return
				default:
				}
			}
		})
	}
	for i := range writers {
		writing.Go(func() {
			for range commits {
				b := branchOf(add(fmt.Sprint("writer-", i)))
				if vote, err := p.Prepare(ctx, b); err != nil || vote != participants.Yes() {
					t.Errorf("prepare: %+v, %v", vote, err)
					return
				}
				if err := p.Commit(ctx, b); err != nil {
					t.Errorf("commit: %v", err)
					return
				}
			}
		})
	}
	writing.Wait()
	close(stop)
	listing.Wait()
	if got := db.number(t, "SELECT SUM(n) FROM counter"); got != writers*commits {
		t.Errorf("the counters add up to %d, want %d", got, writers*commits)
	}
}

func TestBranchesAreEndedOnSessionsThatNeverRanOne(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, size := range []int{1, 2, 100} {
		t.Run(fmt.Sprint("max_connections=", size), func(t *testing.T) {
			db := sharedDatabase(t)
			p := db.open(t, fmt.Sprintf(`, "max_connections": %d`, size))
			for range ownSessions / 2 { // Commits now try the pool for branches first.
				s, err := p.pool.take(callContext(t))
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { p.pool.put(s) })
			}
			for range 5 {
				b := branchOf(add("tea"))
				mustPrepare(t, p, b)
				mustCommit(t, p, b)
				s, pool, err := p.takeToEnd(callContext(t))
				if err != nil {
					t.Fatal(err)
				}
				if db.number(t, "SELECT COUNT(*) FROM decree_branch WHERE owner = ?", s.owner.String()) > 0 {
					t.Errorf("connection %d has run a branch, and was chosen to end one", s.owner.Connection)
				}
				pool.put(s)
			}
			// One runs branches, one ends them, and the driver's first inspection may have needed a third.
			if got, most := p.branchPool.open(), min(size, 3); got > most {
				t.Errorf("the pool has %d connections, want at most %d", got, most)
			}
		})
	}
}

func TestEndingABranchNeitherDialsNorStopsReadsNeedlessly(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	user := fmt.Sprintf("'%s'@'%%'", db.database)
	db.exec(t, "CREATE USER "+user+" WITH MAX_USER_CONNECTIONS 1")
	db.exec(t, "GRANT ALL ON *.* TO "+user)
	_, address, _ := strings.Cut(db.server.DSN(db.database), "@")
	r := db.registered(t, db.database+"@"+address, "")
	c, err := parseConfig(r.Config)
	if err != nil {
		t.Fatal(err)
	}
	p, err := Driver{}.newParticipant(r, c, logger()) // Unlike Open, this starts no background work.
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	p.branchPool.evictReaders = func() { t.Error("the reads were stopped") }
	if err := p.withSession(callContext(t), func(*session) error { return nil }); err != nil {
		t.Fatal(err)
	}

	s, pool, err := p.takeToEnd(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer pool.put(s)
	if _, limit := p.branchPool.gate.Load(); limit != c.MaxConnections {
		t.Error("the server refused a new connection, although one was idle")
	}
	if _, err := p.branchPool.takeBranchless(callContext(t)); !atConnectionLimit(err) {
		t.Errorf("got %v, want the server's refusal", err)
	}
}
