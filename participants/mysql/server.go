package mysql

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// server describes the differences between MariaDB and MySQL. Its two values are in mariadb.go and
// mysql.go. detach.go (MariaDB) and settle.go (MySQL) have the code that waits for a session to
// release its branch.
type server struct {
	name string
	// oldest is the oldest supported version, and earlier explains why older ones cannot work.
	oldest  version
	earlier string
	// tried lists the versions on which the driver has been tested.
	tried string

	// detaches is true if XA PREPARE detaches a branch from its session, so that any session can
	// end it.
	detaches bool
	// guard is SQL that precedes XA COMMIT and XA ROLLBACK in the same query.
	guard string

	// settings are the session variables, apart from autocommit and the isolation level, that override the server's
	// defaults and the DSN. shortestWait is the lowest lock timeout that the server accepts, in
	// seconds.
	settings     string
	shortestWait int
	// defaultRole returns the statement that restores the role from login, which a reset does not
	// do.
	defaultRole func(role string) string
	// explain is the EXPLAIN prefix that makes the server return the rewritten statement in a note.
	explain string
	// noWait is a prefix that makes a statement fail instead of waiting for a metadata lock, or "".
	noWait string
	// processList lists all sessions cheaply, with the columns of SHOW PROCESSLIST.
	processList string
	// sessions is a table that has the ID of each session.
	sessions string
	// safeFunctions extends the variable of that name with this server's own functions.
	safeFunctions map[string]bool
	// showsTriggers has the releases from which a series is known to show triggers without the TRIGGER privilege. One
	// without a patch number stands for all later series too.
	showsTriggers []version

	// idVariable distinguishes a primary from its replicas, and survives a restart.
	idVariable string
	// isolationVariable is the session's isolation level.
	isolationVariable string
	// prepareReleasesLocks means that XA PREPARE releases shared locks and gap locks, except at SERIALIZABLE.
	prepareReleasesLocks bool
	// readOnlyVariable makes transactions read-only by default.
	readOnlyVariable string
	// replicating is a condition that holds while the server may still apply changes from another one.
	replicating string
	// semiSyncPrefix is the prefix of the primary's settings for semi-synchronous replication.
	semiSyncPrefix string
	// killEndsSemiSync means that KILL QUERY makes a statement that waits for a replica succeed, without a warning.
	killEndsSemiSync bool
	// logsEndTwice means that crash recovery leaves a branch prepared although the binary log has its end.
	logsEndTwice bool

	// section is the server's section in its configuration file.
	section string
	// requirements lists the settings without which the driver cannot work.
	requirements []settingCheck
	// relaxedLog is a condition that holds if InnoDB does not flush its log for each prepare and commit.
	relaxedLog string
	// replica is a condition that holds while the server receives and applies another one's changes.
	replica string
	// rights lists the global privileges that the driver needs. killRight is the privilege to kill
	// other users' sessions.
	rights    []right
	killRight string
}

// right is a privilege, with a query that tests for it.
type right struct {
	query  string
	denied uint16 // the query's error if the privilege is missing
	name   string
	why    string
}

// version is major, minor and patch.
type version [3]int

func (v version) String() string {
	return strings.TrimSuffix(fmt.Sprintf("%d.%d.%d", v[0], v[1], v[2]), ".0")
}

func (v version) before(w version) bool {
	for i := range v {
		if v[i] != w[i] {
			return v[i] < w[i]
		}
	}
	return false
}

var versionForm = regexp.MustCompile(`^(\d+)\.(\d+)(?:\.(\d+))?`)

// mariadbPrefix is added by some builds, for clients that would read version 10 as version 1.
const mariadbPrefix = "5.5.5-"

func parseVersion(text string) (v version, ok bool) {
	parts := versionForm.FindStringSubmatch(text)
	for i := 0; parts != nil && i < len(v); i++ {
		v[i], _ = strconv.Atoi(parts[i+1]) // 0 if the patch number is missing
	}
	return v, parts != nil
}

// identify determines the kind of server from its version strings, and rejects unsupported
// versions.
func identify(text, comment string) (*server, error) {
	is := &mysqlServer
	if strings.Contains(text, "MariaDB") || strings.Contains(comment, "MariaDB") {
		is = &mariadbServer
		text = strings.TrimPrefix(text, mariadbPrefix)
	}
	v, ok := parseVersion(text)
	if !ok {
		return nil, fmt.Errorf("cannot parse server version %.64q", text)
	}
	if v.before(is.oldest) {
		return nil, fmt.Errorf("the server is %s %.64s, in which %s: upgrade the server to %s or later", is.name, text, is.earlier, is.oldest)
	}
	return is, nil
}

// identify queries the server's version, and sets s.server and s.version.
func (s *session) identify(ctx context.Context) error {
	row, err := s.row(ctx, "SELECT @@version, @@version_comment")
	if err != nil {
		return err
	}
	var text, comment string
	if err := row.scan(&text, &comment); err != nil {
		return err
	}
	s.version = text
	s.server, err = identify(text, comment)
	return err
}

// inConfiguration returns a phrase that says where to change a setting.
func (s *server) inConfiguration() string {
	return " in the [" + s.section + "] section of the server's configuration"
}

// rights checks the global privileges that the driver needs.
func (i inspection) rights(ctx context.Context) error {
	var problems []error
	for _, r := range i.session.server.rights {
		_, err := i.session.query(ctx, r.query)
		if mysqlerr.Number(err) == r.denied {
			err = fmt.Errorf("%s, which requires a privilege: GRANT %s ON *.* TO %s", r.why, r.name, i.session.user(ctx))
		}
		problems = append(problems, err)
	}
	return errors.Join(problems...)
}

// lockTimeouts limits the waits for row locks and for metadata locks to the same number of seconds,
// which is the third argument of the format in dialer.setUp. A session that never waits for a row
// still waits a second for a metadata lock, because backups take such locks briefly.
const lockTimeouts = "SESSION innodb_lock_wait_timeout = %[3]d, SESSION lock_wait_timeout = GREATEST(%[3]d, 1)"
