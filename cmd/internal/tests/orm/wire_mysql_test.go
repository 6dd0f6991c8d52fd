package orm

import (
	"bytes"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// A mysqlSession is the dialect of MySQL.
type mysqlSession struct {
	*session
	admin    *sql.DB
	id       uint32 // the server's connection ID
	prepared string // the last prepared statement, which is the one that the programs execute
	status   uint16 // from the last OK or EOF packet
}

const (
	mysqlHeader = 4 // the length and the sequence number

	comQuery, comPrepare, comExecute, comClose = 0x03, 0x16, 0x17, 0x19
	okPacket, eofPacket, errPacket             = 0x00, 0xfe, 0xff
	inTransaction, moreResults                 = 1, 8

	// The proxy hides the capabilities that change the format of packets: TLS, the removal of EOF
	// packets, and query attributes.
	hiddenCapabilities = 1<<11 | 1<<24 | 1<<27

	mysqlFailure = "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1317, MESSAGE_TEXT = 'injected failure'"
	mysqlState   = `SELECT CONCAT_WS(' ', 'lock timeouts', @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@transaction_isolation,
		'read only', @@transaction_read_only, 'autocommit', @@autocommit, @@completion_type)`
	mysqlLocks = `SELECT COUNT(*) FROM performance_schema.metadata_locks WHERE owner_thread_id = PS_THREAD_ID(%d)`
)

func mysqlQuery(text string) []message {
	return []message{append(append(binary.LittleEndian.AppendUint32(nil, uint32(1+len(text))), comQuery), text...)}
}

func hideCapabilities(low, high []byte) {
	binary.LittleEndian.PutUint16(low, binary.LittleEndian.Uint16(low)&^(hiddenCapabilities&0xffff))
	binary.LittleEndian.PutUint16(high, binary.LittleEndian.Uint16(high)&^(hiddenCapabilities>>16))
}

func (s *mysqlSession) login() error {
	s.startReading(mysqlHeader, func(header []byte) int { return int(binary.LittleEndian.Uint32(header) & 0xffffff) })
	for {
		var m arrival
		to := s.client
		select {
		case m = <-s.fromServer:
		case m = <-s.fromClient:
			to = s.server
		}
		if m.message == nil {
			return io.EOF
		}
		sequence, body := m.message[mysqlHeader-1], m.message[mysqlHeader:]
		if sequence == 0 && body[0] != errPacket {
			_, afterVersion, _ := bytes.Cut(body, []byte{0})
			s.id = binary.LittleEndian.Uint32(afterVersion)
			hideCapabilities(afterVersion[13:], afterVersion[18:])
		} else if sequence == 1 {
			hideCapabilities(body, body[2:])
		}
		if err := write(to, m.message); err != nil || to == s.client && body[0] == okPacket {
			return err
		}
	}
}

func (s *mysqlSession) statements(request []message) ([]string, bool) {
	body := request[len(request)-1][mysqlHeader:]
	switch body[0] {
	case comQuery:
		return splitSQL(body[1:]), true
	case comPrepare:
		s.prepared = string(body[1:])
	case comExecute:
		return []string{s.prepared}, true
	}
	return nil, body[0] != comClose // This has no response, so it is sent with the next command.
}

func (s *mysqlSession) execute(request []message, fail int) ([]message, error) {
	last := len(request) - 1
	if fail == 0 {
		return s.roundTrip(request, s.endOfResponse(request[last][mysqlHeader]))
	}
	statements, _ := s.statements(request)
	changed := mysqlQuery(strings.Join(slices.Concat(statements[:fail-1], []string{mysqlFailure}), ";"))
	response, err := s.execute(slices.Concat(request[:last], changed), 0)
	if err == nil && endsTransaction.MatchString(statements[fail-1]) {
		_, err = s.execute(mysqlQuery("ROLLBACK"), 0)
	}
	return response, err
}

// endOfResponse returns a function that takes each packet of a response and recognizes the last.
func (s *mysqlSession) endOfResponse(command byte) func(message) bool {
	lists := 0 // the remaining lists of parameters, columns or rows, each of which ends with EOF
	return func(m message) bool {
		switch body := m[mysqlHeader:]; {
		case body[0] == errPacket:
			return true
		case lists > 0:
			if body[0] == eofPacket {
				lists, s.status = lists-1, binary.LittleEndian.Uint16(body[3:])
			}
		case command == comPrepare:
			lists = int(min(1, binary.LittleEndian.Uint16(body[5:])) + min(1, binary.LittleEndian.Uint16(body[7:])))
			return lists == 0
		case body[0] == okPacket: // The row count and the insert ID take one byte each in these tests.
			s.status = binary.LittleEndian.Uint16(body[3:])
		default:
			lists = 2
		}
		return lists == 0 && s.status&moreResults == 0
	}
}

func (s *mysqlSession) state() (string, error) {
	const row = 3 // It follows the number of columns, the column, and an EOF packet.
	response, err := s.execute(mysqlQuery(mysqlState), 0)
	if err != nil || len(response) <= row {
		return fmt.Sprintf("%q", response), err
	}
	if s.status&inTransaction != 0 {
		return "in a transaction", nil
	}
	var locks int
	if err := s.admin.QueryRowContext(s.ctx, fmt.Sprintf(mysqlLocks, s.id)).Scan(&locks); err != nil {
		return err.Error(), nil // Returning it would close the session, which counts as clean.
	}
	return fmt.Sprintf("%s%s, %d locks", idle, response[row][mysqlHeader+1:], locks), nil
}

// cachePassword logs in once. MySQL's C library can then log in without TLS.
func (d *database) cachePassword() error {
	db, err := sql.Open("mysql", "app:secret@tcp("+d.address+")/")
	if err != nil {
		return err
	}
	return errors.Join(db.Ping(), db.Close())
}
