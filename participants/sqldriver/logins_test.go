package sqldriver

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// lockingServer has one account, which it locks after a limit of consecutive failures.
type lockingServer struct {
	t          *testing.T
	logins     Logins
	limit      int
	hidesLimit bool // as a directory does

	mu              sync.Mutex
	password        string
	inRow, failures int
}

func withLockingServer(t *testing.T, limit int, run func(*lockingServer)) {
	t.Run(fmt.Sprint("limit ", limit), func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &lockingServer{t: t, limit: limit, password: "old"}
			s.want(true, loginWith("old"))
			run(s)
		})
	})
}

func loginWith(password string) Login {
	return Login{Account: Account{"db", "app"}, Secret: "file:/dsn", Password: password}
}

func neededWith(password string) Login {
	login := loginWith(password)
	login.Needed = true
	return login
}

func (s *lockingServer) logIn(login Login) bool {
	attempt, err := s.logins.Begin(s.t.Context(), login)
	if err != nil {
		return false
	}
	defer attempt.End()
	time.Sleep(10 * time.Millisecond)
	s.mu.Lock()
	defer s.mu.Unlock()
	if locked := s.inRow >= s.limit; locked || login.Password != s.password {
		s.inRow, s.failures = s.inRow+1, s.failures+1
		_ = attempt.Rejected(errors.New("access denied"), locked)
		return false
	}
	s.inRow = 0
	attempt.Accepted()
	if s.hidesLimit {
		attempt.Describe(0, "")
	} else {
		attempt.Describe(s.limit, "")
	}
	return true
}

func (s *lockingServer) want(accepted bool, login Login) {
	s.t.Helper()
	if s.logIn(login) != accepted {
		s.t.Fatalf("after %d failures, the login with %q is accepted: %t", s.failures, login.Password, !accepted)
	}
}

// keepTrying reports whether the last login was accepted within a time.
func (s *lockingServer) keepTrying(d time.Duration, logins ...Login) (accepted bool) {
	for end := time.Now().Add(d); !accepted && time.Now().Before(end); time.Sleep(time.Second) {
		for _, login := range logins {
			accepted = s.logIn(login)
		}
	}
	return accepted
}

func TestLateDSNFindsTheAccountUnlocked(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, limit := range []int{2, 3, 5, 10} {
		for login, late := range map[Login]time.Duration{loginWith("old"): 24 * time.Hour, neededWith("old"): 14 * time.Minute} {
			withLockingServer(t, limit, func(s *lockingServer) {
				s.password = "new"
				s.keepTrying(late, login)
				s.want(true, loginWith("new"))
			})
		}
	}
}

func TestGrowingPoolDoesNotLockTheAccount(t *testing.T) {
	for _, limit := range []int{2, 3, 5} {
		withLockingServer(t, limit, func(s *lockingServer) {
			s.password = "new"
			var pool sync.WaitGroup
			for range 100 {
				pool.Go(func() { s.logIn(neededWith("old")) })
			}
			pool.Wait()
			s.want(true, loginWith("new"))
		})
	}
}

func TestCorrectPasswordIsNeverRefused(t *testing.T) {
	for _, limit := range []int{1, 3, NoLockout} {
		withLockingServer(t, limit, func(s *lockingServer) {
			hung, _ := s.logins.Begin(s.t.Context(), loginWith("old"))
			defer hung.End()
			var pool sync.WaitGroup
			var accepted atomic.Int64
			for range 500 {
				pool.Go(func() {
					if s.logIn(loginWith("old")) {
						accepted.Add(1)
					}
				})
			}
			pool.Wait()
			if accepted.Load() != 500 {
				s.t.Errorf("%d of 500 logins were accepted", accepted.Load())
			}
		})
	}
}

func TestPasswordThatIsSetBackWorksOnceItIsNeeded(t *testing.T) {
	for _, limit := range []int{3, 5, NoLockout} {
		withLockingServer(t, limit, func(s *lockingServer) {
			s.password = "new"
			s.keepTrying(10*time.Minute, loginWith("old"))
			s.password = "old"
			if !s.keepTrying(longWait, neededWith("old")) {
				s.t.Error("the password was not tried again")
			}
		})
	}
}

func TestEarlyDSNWorksAsSoonAsThePasswordChanges(t *testing.T) {
	for _, limit := range []int{3, 5, NoLockout} {
		withLockingServer(t, limit, func(s *lockingServer) {
			s.keepTrying(time.Hour, loginWith("old"), loginWith("new"))
			s.password = "new"
			s.want(false, loginWith("old"))
			s.want(true, loginWith("new"))
		})
	}
}

func TestRejectedPasswordIsTriedAtOnceOnlyForAReason(t *testing.T) {
	forced, encrypted, elsewhere := loginWith("old"), loginWith("old"), loginWith("old")
	forced.Forced, encrypted.TLS, elsewhere.Address = true, &tls.Config{}, "standby"
	for _, login := range []Login{forced, encrypted, elsewhere} {
		withLockingServer(t, 5, func(s *lockingServer) {
			s.password = "new"
			s.want(false, loginWith("old"))
			s.password = "old"
			if _, err := s.logins.Begin(s.t.Context(), neededWith("old")); !errors.Is(err, ErrLoginRejected) {
				s.t.Errorf("the next login gets %v", err)
			}
			s.want(true, login)
		})
	}
}

func TestCredentialsThatJustWorkedGetOneQuickRetry(t *testing.T) {
	for _, limit := range []int{0, 3, 5, NoLockout} {
		for _, refusals := range []int{1, 2} {
			withLockingServer(t, cmp.Or(limit, 3), func(s *lockingServer) {
				s.hidesLimit = limit == 0
				s.want(true, loginWith("old"))
				s.password = "new"
				for range refusals {
					s.want(false, neededWith("old"))
					time.Sleep(quickWait)
				}
				s.password = "old"
				s.want(refusals == 1, neededWith("old"))
				if s.failures != refusals {
					s.t.Errorf("the server saw %d failures, want %d", s.failures, refusals)
				}
			})
		}
	}
}

func TestUnansweredLoginDoesNotUseUpTheRetry(t *testing.T) {
	withLockingServer(t, 3, func(s *lockingServer) {
		s.password = "new"
		s.want(false, loginWith("old"))
		s.password = "old"
		time.Sleep(longWait)
		attempt, err := s.logins.Begin(s.t.Context(), neededWith("old"))
		if err != nil {
			s.t.Fatal(err)
		}
		attempt.End()
		s.want(true, neededWith("old"))
	})
}

func TestUnlockedAccountIsNoticed(t *testing.T) {
	withLockingServer(t, 3, func(s *lockingServer) {
		s.inRow = 3 // Another client has locked it.
		s.keepTrying(time.Hour, neededWith("old"))
		s.inRow = 0
		if !s.keepTrying(2*neededWait, neededWith("old")) {
			s.t.Error("the password was not tried again")
		}
	})
}

func TestNewLeaderRetriesSlowly(t *testing.T) {
	withLockingServer(t, 5, func(s *lockingServer) {
		s.password = "new"
		for range 3 {
			s.logins = Logins{}
			s.keepTrying(25*time.Second, neededWith("old"))
		}
		s.password = "old"
		if !s.keepTrying(unknownLimitWait, neededWith("old")) {
			s.t.Errorf("the password does not work after %d failures", s.failures)
		}
	})
}
