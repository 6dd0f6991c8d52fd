package mysql

import (
	"context"
	"database/sql/driver"
	"fmt"
	"math"
	"regexp"
	"strconv"

	"github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// logIn connects, unless [sqldriver.Logins] delays that. needed means that the caller has no other connection to use.
func (d *dialer) logIn(ctx context.Context, connector driver.Connector, cfg *mysql.Config, needed bool) (*session, error) {
	attempt, err := d.logins.Begin(ctx, sqldriver.Login{
		Account: sqldriver.Account{Address: cfg.Addr, User: cfg.User}, Secret: d.dsn, Password: cfg.Passwd, TLS: cfg.TLS,
		Needed: needed || d.servers != nil && d.servers.NeedsLogin(), Forced: d.servers == nil,
	})
	if err != nil {
		return nil, err
	}
	defer attempt.End()
	conn, err := connector.Connect(ctx)
	switch number := mysqlerr.Number(err); {
	case number == errWrongPassword, number == errLoginDenied:
		return nil, attempt.Rejected(err, false)
	case number == errBlockedMariaDB, number == errBlockedMySQL:
		return nil, attempt.Rejected(err, true)
	case err != nil:
		return nil, err
	}
	attempt.Accepted()
	return &session{conn: conn, login: attempt, resettable: makeResettable(conn, d.refused)}, nil
}

var (
	// MySQL locks an account only if both of these are set.
	failedLoginAttempts = regexp.MustCompile(` FAILED_LOGIN_ATTEMPTS ([1-9][0-9]*)`)
	passwordLockTime    = regexp.MustCompile(` PASSWORD_LOCK_TIME ([1-9]|UNBOUNDED)`)
	// These plugins ask a directory, which has its own limit.
	externalPlugin = regexp.MustCompile(`IDENTIFIED (VIA|WITH) \S*(pam|ldap)`)
)

// describeAccount reports to [sqldriver.Logins] when the server locks the session's account. That needs no privilege. On
// MariaDB, the account's definition includes the hash of its password.
func (s *session) describeAccount(ctx context.Context) error {
	results, err := s.queryAll(ctx, "SHOW CREATE USER CURRENT_USER();\nSHOW GLOBAL VARIABLES LIKE 'max_password_errors'")
	if err != nil && s.dead {
		return err
	}
	if err != nil || len(results) != 2 || len(results[0]) == 0 {
		return nil // A proxy may refuse the statements, and then the limit stays unknown.
	}
	definition, limit := fmt.Sprint(results[0][0][0]), sqldriver.NoLockout
	setting := failedLoginAttempts.FindStringSubmatch(definition)
	switch {
	case len(results[1]) == 1:
		setting = []string{"", fmt.Sprint(results[1][0][1])}
	case !passwordLockTime.MatchString(definition):
		setting = nil
	}
	if externalPlugin.MatchString(definition) {
		limit = 0
	}
	if setting != nil {
		if n, err := strconv.Atoi(setting[1]); err == nil && n < math.MaxInt32 { // MariaDB's default is 2^32 - 1.
			limit = n
		}
	}
	s.login.Describe(limit, definition)
	return nil
}
