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

// server is what MariaDB and MySQL do each in a way of its own. mariadb.go and mysql.go
// have one each; detach.go and settle.go are about what becomes of a session that was
// preparing a branch.
type server struct {
	name string
	// oldest is the first version that can take part, and earlier what keeps those before it.
	oldest  version
	earlier string
	// tried are the versions that the driver's tests have run on.
	tried string

	// detaches says that a prepared branch belongs to no session, and whoever asks may end
	// it. Otherwise it belongs to the session that prepared it.
	detaches bool
	// guard goes before the end of a branch in the same text.
	guard string

	// settings are what every session must have, whatever the server's defaults and the
	// dsn say, beside autocommit. shortestWait is the least that a session can wait for a lock,
	// in seconds.
	settings     string
	shortestWait int
	// defaultRole leads a session back to the role of its login, which a reset does not.
	defaultRole func(role string) string
	// explain has the server tell, in a note, what it makes of the statement that follows.
	explain string
	// processList lists all sessions cheaply, with the columns of SHOW PROCESSLIST.
	processList string

	// idVariable tells a primary from its replicas, and survives a restart.
	idVariable string
	// replicating is a condition that holds while the server may still apply changes from another one.
	replicating string
	// semiSyncPrefix begins the primary's settings for semi-synchronous replication.
	semiSyncPrefix string
	// killEndsSemiSync means that KILL QUERY makes a statement that waits for a replica succeed, without a warning.
	killEndsSemiSync bool
	// logsEndTwice means that crash recovery leaves a branch prepared although the binary log has its end.
	logsEndTwice bool

	// section of the server's configuration file.
	section string
	// unfit are settings under which a yes, or an end, could be lost.
	unfit []unfitSetting
	// doubtful are settings that may be a mistake.
	doubtful []unfitSetting
	// rights are what a branch's own statements do not show, killRight ends other users'
	// sessions.
	rights    []right
	killRight string
}

// unfitSetting is a condition, and what to do about it.
type unfitSetting struct{ when, advice string }

// isReplica may be as it should: of two primaries, each is the other's replica.
const isReplica = "the server is a writable replica, so its source will not receive these writes: point the DSN at the source, unless the two replicate from each other"

// right is one that a question needs.
type right struct {
	question string
	denied   uint16 // the error without it
	name     string
	why      string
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

// identify tells which server it is, and refuses versions on which the driver cannot
// work.
func identify(text, comment string) (*server, error) {
	is := &mysqlServer
	if strings.Contains(text, "MariaDB") || strings.Contains(comment, "MariaDB") {
		is = &mariadbServer
		// Some builds put 5.5.5- in front, for clients that take a ten for a one.
		text = strings.TrimPrefix(text, "5.5.5-")
	}
	parts := versionForm.FindStringSubmatch(text)
	if parts == nil {
		return nil, fmt.Errorf("cannot parse server version %.64q", text)
	}
	var v version
	for i := range v {
		v[i], _ = strconv.Atoi(parts[i+1]) // 0 where there is none
	}
	if v.before(is.oldest) {
		return nil, fmt.Errorf("the server is %s %.64s, in which %s: upgrade the server to %s or later", is.name, text, is.earlier, is.oldest)
	}
	return is, nil
}

// identify asks the server what it is.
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

// inConfiguration says where a setting is to be changed.
func (s *server) inConfiguration() string {
	return " in the [" + s.section + "] section of the server's configuration"
}

// settings refuses settings under which a yes, or an end, could be lost.
func (i inspection) settings(ctx context.Context) error {
	found, err := i.findings(ctx, i.session.server.unfit)
	if err != nil || len(found) == 0 {
		return err
	}
	return errors.New(strings.Join(found, "\n"))
}

// findings are the advice on those settings that the server has.
func (i inspection) findings(ctx context.Context, settings []unfitSetting) (advice []string, err error) {
	for _, wrong := range settings {
		is, err := i.session.number(ctx, "SELECT "+wrong.when)
		if err != nil {
			return nil, fmt.Errorf("read the server's settings: %w", err)
		}
		if is != 0 {
			advice = append(advice, strings.ReplaceAll(wrong.advice, "@configuration", i.session.server.inConfiguration()))
		}
	}
	return advice, nil
}

// rights looks for those rights that a branch's own statements do not show.
func (i inspection) rights(ctx context.Context) error {
	var problems []error
	for _, r := range i.session.server.rights {
		_, err := i.session.query(ctx, r.question)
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
