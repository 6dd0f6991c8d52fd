package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestRotatedLoginFinishesBranches(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	// In each case, @old prepares and @new finishes. Both have their privileges from @group.
	for name, c := range map[string]struct{ setUp, advice string }{
		"the new login is a member of the old one": {setUp: "GRANT @old TO @new"},
		"the new login acts as the group":          {setUp: "GRANT @old TO @new; ALTER ROLE @new SET role = @group"},
		"both logins act as the group":             {setUp: "ALTER ROLE @old SET role = @group; ALTER ROLE @new SET role = @group"},
		"the old login acts as the group":          {setUp: "ALTER ROLE @old SET role = @group"},
		"the logins only share the group":          {setUp: "SELECT 1", advice: "GRANT @old TO @new"},
		"the old login is a member of the new one": {setUp: "GRANT @new TO @old", advice: "ALTER ROLE @old SET role = @new;"},
	} {
		t.Run(name, func(t *testing.T) {
			db := sharedDatabase(t)
			db.registered(nil)
			roles := strings.NewReplacer("@", db.database+"_").Replace
			db.exec(roles("CREATE ROLE @group; GRANT ALL ON ALL TABLES IN SCHEMA public TO @group;" +
				"CREATE ROLE @old LOGIN IN ROLE @group; CREATE ROLE @new LOGIN IN ROLE @group; " + c.setUp))
			open := func(login string) *participant {
				return mustOpen(t, registrationOf(t, asLogin(db.server.DSN(db.database), roles(login)), nil))
			}
			before, after := open("@old"), open("@new")
			committed, aborted := branchOf(named("add", "x")), branchOf(named("add", "y"))
			mustPrepare(t, before, committed)
			mustPrepare(t, before, aborted)
			if c.advice != "" {
				wantConfirmation(t, after, committed, "cannot end it")
				err := after.Commit(callContext(t), phaseTwo(committed))
				if err == nil || !strings.Contains(err.Error(), roles(c.advice)) {
					t.Fatalf("commit: %v, want the advice %q", err, roles(c.advice))
				}
				if _, grant, ok := strings.Cut(err.Error(), "run as an administrator: "); ok {
					db.exec(grant)
				} else {
					after = before
				}
			}
			wantConfirmation(t, after, committed, "")
			mustCommit(t, after, committed)
			mustAbort(t, after, aborted)
			mustRefuse(t, after, aborted)
			if x, y := db.count("x"), db.count("y"); x != 1 || y != 0 {
				t.Errorf("x is %d and y is %d, want 1 and 0", x, y)
			}
			for _, conn := range after.pool.AcquireAllIdle(t.Context()) {
				s := sessionOf(conn.Conn().PgConn())
				if a, err := s.query(t.Context(), "SHOW role"); err != nil || a.rows[0].text(0) != s.role {
					t.Errorf("a pooled session has role %s (%v), want %s", a.rows, err, s.role)
				}
				conn.Release()
			}
		})
	}
}
