package mysql

import (
	"errors"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// lockingAccount is two participants of one node. Their account is locked after three failed logins.
type lockingAccount struct {
	*testDatabase
	t      *testing.T
	driver Driver
	both   [2]*participant
}

func newLockingAccount(t *testing.T) *lockingAccount {
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	a := &lockingAccount{testDatabase: b, t: t, driver: Driver{Budgets: new(sqldriver.Budgets)}}
	b.exec(t, "CREATE USER clerk@localhost IDENTIFIED BY 'old'")
	b.exec(t, "GRANT ALL ON `"+b.database+"`.* TO clerk@localhost")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO clerk@localhost")
	if b.isMySQL() {
		b.exec(t, "ALTER USER clerk@localhost FAILED_LOGIN_ATTEMPTS 3 PASSWORD_LOCK_TIME 1")
	} else {
		b.exec(t, "SET GLOBAL max_password_errors = 3")
	}
	for i := range a.both {
		opened, err := a.driver.Open(t.Context(), b.registered(t, a.dsn("old"), ""), logger())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { opened.Close() })
		a.both[i] = opened.(*participant)
		poll.Until(t, "the inspection", a.both[i].Recovers)
		a.pay(a.both[i])
	}
	return a
}

func (a *lockingAccount) dsn(password string) string {
	return strings.Replace(a.server.DSN(a.database), "root@", "clerk:"+password+"@", 1)
}

func (a *lockingAccount) setPassword(password string) {
	a.exec(a.t, "ALTER USER clerk@localhost IDENTIFIED BY '"+password+"'")
}

func (a *lockingAccount) setDSN(password string) {
	for _, p := range a.both {
		if err := os.WriteFile(strings.TrimPrefix(string(p.cfg.DSN), "file:"), []byte(a.dsn(password)), 0o600); err != nil {
			a.t.Fatal(err)
		}
	}
}

func (a *lockingAccount) pay(p *participant) {
	branch := branchOf(add("x"))
	mustPrepare(a.t, p, branch)
	mustCommit(a.t, p, branch)
}

// survey runs some surveys, and requires that they end with or without a warning.
func (a *lockingAccount) survey(warns bool) {
	a.t.Helper()
	for _, p := range a.both {
		for range 4 {
			if err := p.FollowDSN(callContext(a.t)); err != nil {
				a.t.Fatal(err)
			}
		}
		if warning := p.ServerWarning(); warns != (warning != "") {
			a.t.Fatalf("the warning is %q", warning)
		}
		a.pay(p)
	}
}

func TestLateDSNFindsTheAccountUnlocked(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	a := newLockingAccount(t)
	a.setPassword("new")
	var pool sync.WaitGroup
	for i := range 20 {
		pool.Go(func() {
			if _, err := a.both[i%2].pool.dialer.dial(callContext(t)); !errors.Is(err, sqldriver.ErrLoginRejected) {
				t.Errorf("a login with the old password: %v", err)
			}
		})
	}
	pool.Wait()
	a.survey(true)
	a.setDSN("new")
	a.survey(false)
}

func TestEarlyDSNWorksOnceThePasswordIsSet(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	a := newLockingAccount(t)
	a.setDSN("new")
	a.survey(true)
	a.setPassword("new")
	a.survey(false)
}

func TestPasswordThatIsSetBackWorks(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	a := newLockingAccount(t)
	a.setPassword("new")
	a.survey(true)
	a.setPassword("old")
	if a.isMySQL() { // It hides the password's hash, so only a timer or a registration causes another login.
		if _, err := a.driver.Probe(callContext(t), a.registration(t, a.dsn("old"), ""), logger()); err != nil {
			t.Fatal(err)
		}
	}
	a.survey(false)
}
