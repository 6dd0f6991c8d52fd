package orm

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest"
)

// relay listens until the test ends, and returns its address. It calls serve with each accepted
// connection and a new one to the target, and closes both when serve returns.
func relay(t testing.TB, target string, serve func(ctx context.Context, client, server net.Conn)) string {
	p := participanttest.NewProxyFunc(t, "tcp", target, serve)
	context.AfterFunc(t.Context(), p.Close) // Other cleanups must not wait for these connections.
	return p.Addr()
}

// A message is one PostgreSQL message or MySQL packet, with its header.
type message []byte

// A dialect speaks the wire protocol of one session. Its methods block.
type dialect interface {
	// login relays the start of the session, and turns TLS off.
	login() error
	// statements returns the SQL that a request runs, and whether the request is complete.
	statements(request []message) (sql []string, complete bool)
	// execute sends a request and returns the response. If fail is not 0, it replaces the
	// statement with that number by one that fails.
	execute(request []message, fail int) ([]message, error)
	// state asks the server for the session's transaction status, settings and locks.
	state() (string, error)
}

// A wireProxy stands between one program and one database. It forwards one request at a time on
// each connection, and so can run its own queries between them.
type wireProxy struct {
	// These are set once by newWireProxy.
	address  string
	database *database
	tap      *tap

	mu       sync.Mutex
	sessions []*session // guarded by mu
}

// A session is one connection through a wireProxy. It is owned by wireProxy.serve.
type session struct {
	ctx                    context.Context // ends when the session has closed
	client, server         net.Conn
	fromClient, fromServer <-chan arrival
	probes                 chan chan string // other goroutines ask for the state here
}

type arrival struct {
	message
	at time.Time
}

func newWireProxy(t testing.TB, tap *tap, d *database, target string) *wireProxy {
	p := &wireProxy{database: d, tap: tap}
	p.address = relay(t, target, p.serve)
	return p
}

func (p *wireProxy) serve(ctx context.Context, client, server net.Conn) {
	s := &session{ctx: ctx, client: client, server: server, probes: make(chan chan string)}
	var d dialect = &mysqlSession{session: s, admin: p.database.admin}
	if p.database.isPostgres() {
		d = &postgresSession{session: s, prepared: map[string]string{}}
	}
	err := d.login()
	p.mu.Lock()
	p.sessions = append(slices.DeleteFunc(p.sessions, func(s *session) bool { return s.ctx.Err() != nil }), s)
	p.mu.Unlock()
	var request []message
	for err == nil {
		select {
		case m, open := <-s.fromClient:
			if !open {
				return
			}
			request = append(request, m.message)
			if sql, complete := d.statements(request); complete {
				err, request = s.forward(d, request, p.tap.handle(exchange{ctx, p.database.name, sql, m.at})), nil
			}
		case m, open := <-s.fromServer: // such as the reason why the server ends the session
			if !open {
				return
			}
			err = write(client, m.message)
		case reply := <-s.probes:
			var state string
			if state, err = d.state(); err == nil {
				reply <- state
			}
		}
	}
}

// states returns the state of each open connection, after the request that it is running.
func (p *wireProxy) states() []string {
	p.mu.Lock()
	sessions := slices.Clone(p.sessions)
	p.mu.Unlock()
	var states []string
	for _, s := range sessions {
		reply := make(chan string, 1)
		select {
		case s.probes <- reply:
		case <-s.ctx.Done():
		}
		select {
		case state := <-reply:
			states = append(states, p.database.name+": "+state)
		case <-s.ctx.Done():
		}
	}
	return states
}

func (s *session) forward(d dialect, request []message, a action) error {
	if a.loseRequest {
		return errLost
	}
	response, err := d.execute(request, a.fail)
	if a.responded != nil {
		a.responded()
	}
	if a.loseResponse {
		return errLost
	}
	// If the program has gone, the server still gets the requests that are on their way.
	_ = write(s.client, response...)
	return err
}

// pipelineDepth is more messages than a program sends without waiting, so arrival times are exact.
const pipelineDepth = 256

// startReading splits both directions into messages until the session ends.
func (s *session) startReading(headerSize int, bodySize func(header []byte) int) {
	read := func(conn net.Conn) <-chan arrival {
		arrivals := make(chan arrival, pipelineDepth)
		go func() {
			defer close(arrivals)
			for r := bufio.NewReader(conn); ; {
				m, err := readMessage(r, headerSize, bodySize)
				if err != nil {
					return
				}
				select {
				case arrivals <- arrival{m, time.Now()}:
				case <-s.ctx.Done():
					return
				}
			}
		}()
		return arrivals
	}
	s.fromClient, s.fromServer = read(s.client), read(s.server)
}

// roundTrip sends a request to the server, and collects messages until isLast returns true.
func (s *session) roundTrip(request []message, isLast func(message) bool) (response []message, err error) {
	if err := write(s.server, request...); err != nil {
		return nil, err
	}
	for m := range s.fromServer {
		if response = append(response, m.message); isLast(m.message) {
			return response, nil
		}
	}
	return response, io.EOF
}

func readMessage(r io.Reader, headerSize int, bodySize func(header []byte) int) (message, error) {
	m := make(message, headerSize)
	if _, err := io.ReadFull(r, m); err != nil {
		return nil, err
	}
	m = append(m, make([]byte, bodySize(m))...)
	_, err := io.ReadFull(r, m[headerSize:])
	return m, err
}

func write(conn net.Conn, messages ...message) error {
	_, err := conn.Write(slices.Concat(messages...))
	return err
}

var (
	statementPattern = regexp.MustCompile(`(?s)('[^']*'|\$\$.*?\$\$|[^;])+`)
	// These statements end the transaction even if they fail.
	endsTransaction = regexp.MustCompile(`(?i)^(COMMIT|ROLLBACK|PREPARE TRANSACTION .*)$`)
)

// splitSQL returns the statements of a query. A comment, such as pgx's ping, is not a statement.
func splitSQL(query []byte) []string {
	var statements []string
	for _, s := range statementPattern.FindAll(bytes.TrimRight(query, "\x00"), -1) {
		if s := strings.TrimSpace(string(s)); s != "" && !strings.HasPrefix(s, "--") {
			statements = append(statements, s)
		}
	}
	return statements
}
