package sqldriver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/participants"
)

// ErrLoginRejected is wrapped by the error for credentials that a server has rejected, now or at the last attempt.
var ErrLoginRejected = errors.New("decree delays further logins with these credentials, so that the server does not lock the account: " +
	"update the DSN, or run decree participant put to try them now")

// NoLockout is the limit of an account that its server never locks.
const NoLockout = math.MaxInt

const (
	// neededWait and backgroundWait are the shortest times between two attempts with rejected credentials. The first
	// applies if calls fail without a new connection.
	neededWait, backgroundWait = surveyInterval, 15 * time.Second
	// longWait precedes the last safe attempt, and lastResortWait each one that may lock the account.
	longWait, lastResortWait = time.Minute, 15 * time.Minute
	// quickWait precedes the first retry of credentials that have worked until now.
	quickWait = 500 * time.Millisecond
	// unknownLimitWait is the first wait if the account's limit is unknown. It doubles twice.
	unknownLimitWait = 30 * time.Second
	// loginWait bounds the wait for other logins, so that a host that does not answer delays no survey for long.
	loginWait = time.Second
	// trustedFor is how long accepted credentials may be used for any number of logins at once.
	trustedFor = time.Second
	// forgetLoginAfter keeps expired tokens from accumulating.
	forgetLoginAfter = time.Hour
)

// Logins keeps a node from locking a database account. Servers lock an account after a limit of consecutive failed
// logins, so every login asks here first, whichever participant it is for:
//
//   - New credentials are tried at once.
//   - Few logins run at the same time, because a pool that grows just after a rotation could use up the limit.
//   - Credentials that have worked until now get one quick retry, because a directory such as LDAP sometimes refuses
//     a valid login. That retry is never the one that reaches a known limit.
//   - Rejected credentials are tried again at once if there is evidence of a change. Otherwise they wait, and the wait
//     grows as the account nears its limit (retryAfter).
//
// Only the leader connects, so a new leader cannot know the limit or the failures so far. The zero value is ready
// for use, and it is safe for concurrent use.
type Logins struct {
	mu       sync.Mutex // also guards every account, credentials and LoginAttempt
	accounts map[Account]*account
	limits   map[participants.Reference]int // the last that was known for each secret, as a guess for its next server
}

// Account is a user at the address of a server.
type Account struct{ Address, User string }

// Login describes an attempt to connect.
type Login struct {
	Account
	Secret   participants.Reference // holds the DSN
	Password string
	TLS      *tls.Config // may be nil; a server can reject a correct password because of it
	// Needed means that calls fail unless this login succeeds.
	Needed bool
	// Forced means that an operator has asked for it, so it does not wait.
	Forced bool
}

type account struct {
	limit      int    // 0 if it is unknown
	definition string // see Describe
	failures   int    // since the last accepted login
	failed     time.Time
	locked     bool

	credentials map[string]*credentials // by fingerprint
	running     map[*LoginAttempt]bool
	ended       chan struct{} // closed and replaced whenever an attempt ends
}

type credentials struct {
	secret         participants.Reference
	used, accepted time.Time
	definitions    []string  // of the account, just after they were accepted
	rejection      error     // nil unless the last answer was a rejection
	failures       int       // since they were last accepted
	tried          time.Time // since the rejection; zero allows an attempt at once
}

// LoginAttempt is a login in progress. Call Accepted or Rejected if the server answers, and End in any case.
type LoginAttempt struct {
	all                *Logins
	user               Account
	account            *account
	credentials        *credentials
	began, triedBefore time.Time
	described          bool
}

// Logins returns the record that the node's participants share. If b is nil, it returns a new one.
func (b *Budgets) Logins() *Logins {
	if b == nil {
		return new(Logins)
	}
	return &b.logins
}

// Begin waits briefly for other logins to the account. Its error wraps [ErrLoginRejected] if the caller must not
// connect.
func (l *Logins) Begin(ctx context.Context, login Login) (*LoginAttempt, error) {
	waiting, cancel := withinHalf(ctx, loginWait)
	defer cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	a, c := l.find(login)
	for a.crowded(c) && waiting.Err() == nil {
		ended := a.ended
		l.mu.Unlock()
		select {
		case <-ended:
		case <-waiting.Done():
		}
		l.mu.Lock()
	}
	if c.rejection != nil && !login.Forced && !a.mayRetry(c, cmp.Or(a.limit, l.limits[login.Secret]), login.Needed) {
		return nil, c.rejection
	}
	attempt := &LoginAttempt{all: l, user: login.Account, account: a, credentials: c, began: time.Now(), triedBefore: c.tried}
	a.running[attempt], c.tried = true, attempt.began
	return attempt, nil
}

func (l *Logins) find(login Login) (*account, *credentials) {
	facts := []any{login.Password, login.TLS != nil}
	if login.TLS != nil {
		for _, pair := range login.TLS.Certificates {
			facts = append(facts, pair.Certificate)
		}
	}
	key := Fingerprint(facts...)
	if l.accounts == nil {
		l.accounts, l.limits = map[Account]*account{}, map[participants.Reference]int{}
	}
	a := l.accounts[login.Account]
	if a == nil {
		a = &account{credentials: map[string]*credentials{}, running: map[*LoginAttempt]bool{}, ended: make(chan struct{})}
		l.accounts[login.Account] = a
	}
	if a.credentials[key] == nil {
		a.credentials[key] = &credentials{used: time.Now()}
		maps.DeleteFunc(l.accounts, func(_ Account, old *account) bool {
			maps.DeleteFunc(old.credentials, func(_ string, c *credentials) bool { return time.Since(c.used) > forgetLoginAfter })
			return len(old.credentials) == 0
		})
	}
	c := a.credentials[key]
	c.secret, c.used = login.Secret, time.Now()
	return a, c
}

// crowded reports whether a login has to wait for the results of others.
func (a *account) crowded(c *credentials) bool {
	maps.DeleteFunc(a.running, func(other *LoginAttempt, _ bool) bool { return time.Since(other.began) > loginWait })
	switch {
	case len(a.running) == 0:
		return false
	case c.rejection != nil || time.Since(c.accepted) > trustedFor:
		return true
	}
	return a.limit > 0 && len(a.running) >= (a.limit-1)/2
}

func (a *account) mayRetry(c *credentials, limit int, needed bool) bool {
	if c.tried.IsZero() {
		return true
	}
	if a.locked { // Nothing is left to lose.
		limit = NoLockout
	}
	wait, ever := retryAfter(limit, a.failures, c.failures, needed)
	if c.failures == 1 && !c.accepted.IsZero() && !a.locked && (limit == 0 && a.failures <= 1 || needed && a.failures+1 < limit) {
		wait = quickWait
	}
	return ever && time.Since(c.tried) >= wait && (limit == NoLockout || time.Since(a.failed) >= wait)
}

// retryAfter returns how long rejected credentials wait, given the consecutive failures of the account and their own.
// Only a login that is needed may be the one that locks the account.
func retryAfter(limit, failures, own int, needed bool) (_ time.Duration, ever bool) {
	if limit == 0 {
		return unknownLimitWait << min(own-1, 2), true
	}
	wait, safe := neededWait, limit-1-failures
	if !needed {
		wait, safe = backgroundWait, safe-1
	}
	switch {
	case limit == NoLockout:
		return wait, true
	case safe <= 0:
		return lastResortWait, safe == 0 || needed
	case safe == 1:
		return longWait, true
	}
	return min(time.Duration(own*own)*wait, longWait), true
}

// Accepted records that the server has accepted the credentials, which resets its count of failures.
func (t *LoginAttempt) Accepted() {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	a, c := t.account, t.credentials
	a.failures, a.locked = 0, false
	c.accepted, c.rejection, c.failures = time.Now(), nil, 0
	t.end()
}

// Rejected records that the server has rejected the credentials, or has said that the account is locked because of
// earlier failures. It returns the error for the caller, which wraps cause.
func (t *LoginAttempt) Rejected(cause error, locked bool) error {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	a, c := t.account, t.credentials
	if c.rejection == nil && !c.accepted.IsZero() {
		t.retrySuccessors()
	}
	a.failures, a.failed, a.locked = a.failures+1, time.Now(), locked
	c.failures, c.tried, c.rejection = c.failures+1, time.Now(), fmt.Errorf("%w; %w", cause, ErrLoginRejected)
	if locked { // The count starts again when the account is unlocked.
		a.failures, c.failures, c.rejection = 0, 1, lockedError{cause}
	}
	t.end()
	return c.rejection
}

// lockedError is ErrLoginRejected without its advice, which would come too late.
type lockedError struct{ error }

func (e lockedError) Unwrap() []error { return []error{e.error, ErrLoginRejected} }

// retrySuccessors is for credentials that have just stopped working. The DSN may have received the next ones before
// the server did.
func (t *LoginAttempt) retrySuccessors() {
	for user, a := range t.all.accounts {
		for _, c := range a.credentials {
			if user == t.user || user.Address == t.user.Address && c.secret == t.credentials.secret {
				c.tried = time.Time{}
			}
		}
	}
}

// End ends the attempt. If the server has not answered, the attempt does not count.
func (t *LoginAttempt) End() {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	if t.account.running[t] && t.credentials.tried.Equal(t.began) {
		t.credentials.tried = t.triedBefore
	}
	t.end()
}

func (t *LoginAttempt) end() {
	a := t.account
	delete(a.running, t)
	close(a.ended)
	a.ended = make(chan struct{})
}

// Describe records what the server says about the account of an attempt, even long after that has ended. limit is the
// number of consecutive failures that lock it, [NoLockout], or 0 if that is unknown. definition may be empty, or any
// text that changes with the password. If it returns to an earlier value, the credentials of that time are tried again.
func (t *LoginAttempt) Describe(limit int, definition string) {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	a, definition := t.account, Fingerprint(definition)
	for _, c := range a.credentials {
		if a.definition != definition && slices.Contains(c.definitions, definition) {
			c.tried = time.Time{}
		}
	}
	if c := t.credentials; !t.described && !slices.Contains(c.definitions, definition) {
		c.definitions = append(c.definitions, definition) // The password may have changed since the login, so keep the others.
	}
	t.described = true
	a.limit, a.definition = limit, definition
	t.all.limits[t.credentials.secret] = limit
}

// AssumeNoLockout is Describe with [NoLockout], unless the server has already described the account.
func (t *LoginAttempt) AssumeNoLockout() {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	t.account.limit = cmp.Or(t.account.limit, NoLockout)
}

// NeedsLogin reports whether the primary can no longer be used with the open connections or the previous DSN.
func (s *Servers) NeedsLogin() bool { return !s.currentRoute().answers || s.fenced.Load() }

// LoginRejected reports whether err wraps [ErrLoginRejected]. If so, it has the servers examined, and calls should
// share the open connections.
func (s *Servers) LoginRejected(err error) bool {
	rejected := errors.Is(err, ErrLoginRejected)
	if rejected {
		s.suggestSurvey()
	}
	return rejected
}
