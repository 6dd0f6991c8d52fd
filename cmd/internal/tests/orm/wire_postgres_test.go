package orm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A postgresSession is the dialect of PostgreSQL, for servers that ask for no password.
type postgresSession struct {
	*session
	prepared map[string]string // the SQL of each prepared statement, by name
	status   byte              // from the last ReadyForQuery; 'I' is outside a transaction
}

const (
	postgresHeader = 5 // the type and the length

	sslRequest, gssRequest = 80877103, 80877104

	postgresFailure = `DO 'BEGIN RAISE query_canceled USING MESSAGE = ''injected failure''; END'`
	postgresState   = `SELECT format('settings %s, branch "%s", %s advisory locks, %s cursors',
		ARRAY(SELECT name || '=' || setting FROM pg_settings WHERE source = 'session' AND setting <> reset_val),
		current_setting('decree.branch', true),
		(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
		(SELECT count(*) FROM pg_cursors))`
)

func postgresBodySize(header []byte) int {
	return int(binary.BigEndian.Uint32(header[len(header)-4:])) - 4
}

// postgresMessage returns a message whose body is text followed by a number of zero bytes.
func postgresMessage(kind byte, text string, zeros int) message {
	return slices.Concat(binary.BigEndian.AppendUint32([]byte{kind}, uint32(4+len(text)+zeros)), []byte(text), make([]byte, zeros))
}

func (s *postgresSession) login() error {
	startup, err := readMessage(s.client, postgresHeader-1, postgresBodySize)
	if err != nil {
		return err
	}
	if code := binary.BigEndian.Uint32(startup[4:]); code == sslRequest || code == gssRequest {
		return errors.Join(write(s.client, message("N")), s.login())
	}
	s.startReading(postgresHeader, postgresBodySize)
	return s.forward(s, []message{startup}, action{})
}

func (s *postgresSession) statements(request []message) (sql []string, complete bool) {
	for _, m := range request {
		fields := strings.SplitN(string(m[postgresHeader:]), "\x00", 3)
		switch m[0] {
		case 'Q': // Query
			return splitSQL(m[postgresHeader:]), true
		case 'P': // Parse
			s.prepared[fields[0]] = fields[1]
		case 'B': // Bind
			sql = append(sql, s.prepared[fields[1]])
		case 'S': // Sync
			return sql, true
		}
	}
	return sql, awaitsDescription(request)
}

// awaitsDescription reports whether a request ends with Describe and Flush, as when asyncpg prepares
// a statement. The server does not send ReadyForQuery then.
func awaitsDescription(request []message) bool {
	n := len(request)
	return n > 1 && request[n-2][0] == 'D' && request[n-1][0] == 'H'
}

func (s *postgresSession) execute(request []message, fail int) ([]message, error) {
	if awaitsDescription(request) {
		// The last message is RowDescription, NoData or ErrorResponse.
		return s.roundTrip(request, func(m message) bool { return m[0] == 'T' || m[0] == 'n' || m[0] == 'E' })
	}
	if fail == 0 {
		return s.roundTrip(request, s.isReady)
	}
	sql, _ := s.statements(request)
	var changed []message
	if request[len(request)-1][0] == 'Q' {
		changed = []message{postgresMessage('Q', strings.Join(slices.Concat(sql[:fail-1], []string{postgresFailure}), ";"), 1)}
	} else {
		binds := 0
		for _, m := range request {
			if m[0] == 'B' {
				if binds++; binds == fail {
					m = postgresMessage('B', "\x00injected failure", 7) // No statement has this name.
				}
			}
			changed = append(changed, m)
		}
	}
	response, err := s.execute(changed, 0)
	if err == nil && endsTransaction.MatchString(sql[fail-1]) {
		_, err = s.query("ROLLBACK")
		response[len(response)-1][postgresHeader] = s.status
	}
	return response, err
}

func (s *postgresSession) isReady(m message) bool {
	if m[0] == 'Z' {
		s.status = m[postgresHeader]
	}
	return m[0] == 'Z'
}

func (s *postgresSession) query(sql string) ([]message, error) {
	return s.execute([]message{postgresMessage('Q', sql, 1)}, 0)
}

func (s *postgresSession) state() (string, error) {
	if s.status != 'I' {
		return "in a transaction", nil
	}
	response, err := s.query(postgresState)
	for _, m := range response {
		if m[0] == 'D' { // A DataRow starts with the number of columns and the length of the first.
			return idle + string(m[postgresHeader+6:]), err
		}
	}
	return fmt.Sprintf("%q", response), err
}
