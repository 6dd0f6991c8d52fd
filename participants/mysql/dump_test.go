package mysql

import (
	"errors"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestPrepareWatcherSeesEveryBranchOnTheServer(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	ctx, other := callContext(t), newTestDatabase(t, server)
	p := other.open(t, "")
	r, err := newTestDatabase(t, server).open(t, "").BeginRead(ctx, participants.ReadRequest{Export: true, Dump: true})
	must(t, err)
	defer r.Close()
	w := r.(participants.PrepareWatcher)
	wantPrepared := func(err error, text string) {
		t.Helper()
		if !errors.Is(err, participants.ErrBranchPrepared) || !strings.Contains(err.Error(), text) {
			t.Fatalf("got %v, want ErrBranchPrepared with %q", err, text)
		}
	}

	must(t, w.StartWatch(ctx))
	other.exec(t, "INSERT INTO taken VALUES ('without XA')")
	must(t, w.CheckWatch(ctx))

	// A branch counts while it is prepared, and after it has ended and its session was reset.
	for _, end := range []func(testing.TB, participants.Participant, participants.Branch){mustCommit, mustAbort} {
		poll.NoError(t, "the watch to start", func() error { return w.StartWatch(ctx) })
		branch := branchOf(add("a"))
		mustPrepare(t, p, branch)
		wantPrepared(w.CheckWatch(ctx), "XA RECOVER lists 1")
		end(t, p, branch)
		wantPrepared(w.CheckWatch(ctx), "during the pause")
	}

	// An XA PREPARE that waits has been counted, but is not listed yet.
	application, err := other.db.Conn(ctx)
	must(t, err)
	defer application.Close()
	for _, sql := range []string{"XA START 'x'", "INSERT INTO taken VALUES ('x')", "XA END 'x'"} {
		_, err := application.ExecContext(ctx, sql)
		must(t, err)
	}
	backup, err := other.db.Conn(ctx)
	must(t, err)
	defer backup.Close()
	_, err = backup.ExecContext(ctx, "FLUSH TABLES WITH READ LOCK")
	must(t, err)
	prepared := make(chan error, 1)
	go func() {
		_, err := application.ExecContext(ctx, "xa prepare 'x'")
		prepared <- err
	}()
	poll.Until(t, "the prepare to wait", func() bool { return w.StartWatch(ctx) != nil })
	wantPrepared(w.StartWatch(ctx), "has not returned")
	_, err = backup.ExecContext(ctx, "UNLOCK TABLES")
	must(t, errors.Join(err, <-prepared))
	wantPrepared(w.StartWatch(ctx), "")
	_, err = application.ExecContext(ctx, "XA ROLLBACK 'x'")
	must(t, err)
}
