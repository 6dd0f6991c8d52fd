package postgres

import (
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// openAsApp opens a participant whose role has the password "old". setDSN changes only the password in its DSN.
func openAsApp(t *testing.T, settings map[string]string) (b *testDatabase, p *participant, setDSN func(password string)) {
	b = newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: settings}))
	s := b.withMutableDSN()
	b.exec("CREATE ROLE app LOGIN PASSWORD 'old'; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	requirePasswords(b)
	setDSN = func(password string) {
		s.setDSN(t, "host='"+b.server.Dir()+"' user=app password="+password+" dbname="+b.database)
	}
	setDSN("old")
	p = mustOpen(t, s.Registration)
	waitUsable(t, p)
	addOne(t, p, "x")
	return b, p, setDSN
}

func TestRejectedPasswordIsNotRepeatedWhilePaymentsGoOn(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p, setDSN := openAsApp(t, map[string]string{"credcheck.max_auth_failure": "3"}) // Without the extension, it is only a setting.
	b.exec("ALTER ROLE app PASSWORD 'new'")
	var payments sync.WaitGroup
	for range 20 {
		payments.Go(func() {
			branch := branchOf(named("add", "x"))
			_, err := p.Prepare(callContext(t), branch)
			if err = errors.Join(err, p.Commit(callContext(t), phaseTwo(branch))); err != nil {
				t.Error(err)
			}
		})
	}
	payments.Wait()
	for range 4 {
		must(t, p.FollowDSN(callContext(t)))
	}
	if _, err := p.connect(callContext(t), false); !errors.Is(p.connectError(err), sqldriver.ErrLoginRejected) || !strings.Contains(p.ServerWarning(), "28P01") {
		t.Errorf("a new connection gets %v, and the warning is %q", err, p.ServerWarning())
	}
	if n := strings.Count(b.server.Log(), "password authentication failed"); n != 1 || b.count("x") != 21 {
		t.Errorf("%d logins failed, and %d of 21 payments committed", n, b.count("x"))
	}
	setDSN("new")
	must(t, p.FollowDSN(callContext(t)))
	if warning := p.ServerWarning(); warning != "" {
		t.Error(warning)
	}
}

func TestPasswordThatIsSetBackWorks(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p, _ := openAsApp(t, nil)
	b.exec("ALTER ROLE app PASSWORD 'new'; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
	poll.Until(t, "the rejection", func() bool { return errors.Is(fitnessError(t, p), sqldriver.ErrLoginRejected) })
	b.exec("ALTER ROLE app PASSWORD 'old'")
	poll.NoError(t, "a new connection", func() error { return fitnessError(t, p) })
}

func TestRefusalThatIsNoFailedLoginCausesNoDelay(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p, _ := openAsApp(t, nil)
	b.exec("ALTER ROLE app NOLOGIN")
	if _, err := p.connect(callContext(t), false); err == nil {
		t.Fatal("the role can log in")
	}
	b.exec("ALTER ROLE app LOGIN")
	s, err := p.connect(callContext(t), false)
	must(t, err)
	s.close(t.Context())
}
