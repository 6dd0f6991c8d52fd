package orm

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// A request asks a scenario program to run one transaction block.
type request struct {
	Key       string   `json:"key,omitempty"`
	TimeoutMS int64    `json:"timeout_ms,omitempty"`
	Join      string   `json:"join,omitempty"` // a Decree-Transaction header; the steps then run in a join block
	Databases []string `json:"databases"`
	Value     any      `json:"value,omitempty"` // what the user's function returns
	Steps     []step   `json:"steps"`
	After     []step   `json:"after,omitempty"`   // steps that run after the block, in ordinary transactions
	Plain     bool     `json:"plain,omitempty"`   // run the inserts in two plain transactions, without decree
	Repeat    int      `json:"repeat,omitempty"`  // run this many times, adding 1 to each ID every time
	Clients   int      `json:"clients,omitempty"` // how many concurrent workers share the repetitions

	Attempts      int    `json:"attempts,omitempty"`
	Isolation     string `json:"isolation,omitempty"`
	LockTimeoutMS int64  `json:"lock_timeout_ms,omitempty"`

	Read map[string]any `json:"read,omitempty"` // payloads for a consistent read, which replaces the block
}

// A step is one action of the user's function. The functions below describe the operations.
type step struct {
	Op          string `json:"op"`
	DB          string `json:"db,omitempty"`
	ID          int64  `json:"id,omitempty"`
	Note        string `json:"note,omitempty"`
	NoteFrom    string `json:"note_from,omitempty"` // take the note from this field of the last prepare's result
	Participant string `json:"participant,omitempty"`
	JSON        any    `json:"json,omitempty"`
	SQL         string `json:"sql,omitempty"`
	Catch       bool   `json:"catch,omitempty"`
	Run         int    `json:"run,omitempty"`
	Route       string `json:"route,omitempty"`   // of an escape; see escapes_test.go
	Outside     bool   `json:"outside,omitempty"` // take the route inside the library's explicit escape
}

// caught makes the user's code ignore the step's error.
func (s step) caught() step { s.Catch = true; return s }

// at sends an add or a prepare to another participant.
func (s step) at(participant string) step { s.Participant = participant; return s }

// once limits the step to the first run of the function.
func (s step) once() step { s.Run = 1; return s }

// The names of the participants.
const orders, billing, payments = "orders", "billing", "payments"

// lastPayments is the same provider as payments, registered with prepare_last.
const lastPayments = "last-payments"

// note is what insert writes.
const note = "tea"

// insert adds a row through the ORM, without flushing it.
func insert(db string, id int64) step { return step{Op: "insert", DB: db, ID: id, Note: note} }

// read appends the row's note, or null, to response.Reads.
func read(db string, id int64) step { return step{Op: "read", DB: db, ID: id} }

// execute runs raw SQL through the handle.
func execute(db, sql string) step { return step{Op: "sql", DB: db, SQL: sql} }

// query runs raw SQL, and appends the first column of the first row to response.Reads.
func query(db, sql string) step { return step{Op: "query", DB: db, SQL: sql} }

// swallow inserts a duplicate of the row, catches the error and continues without a savepoint.
func swallow(db string, id int64) step { return step{Op: "swallow", DB: db, ID: id} }

// hook registers an after-commit hook that reads the row on another connection, and appends its
// note, or null, to response.Hooks.
func hook(db string, id int64) step { return step{Op: "hook", DB: db, ID: id} }

// lateWrite inserts a row on the branch's connection after PREPARE and before the ORM's COMMIT.
func lateWrite(db string, id int64) step { return step{Op: "late_write", DB: db, ID: id} }

// add calls tx.add with a payment.
func add(order int64, card string) step {
	return step{Op: "add", Participant: payments, JSON: payment{order, card}}
}

// prepare calls tx.prepare with a payment, and appends the result to response.Prepared.
func prepare(order int64, card string) step {
	return step{Op: "prepare", Participant: payments, JSON: payment{order, card}}
}

// raise throws an error of the user's own.
func raise() step { return step{Op: "raise"} }

// abort calls tx.abort. The program reports "aborted", whether the block then returns or raises that error.
func abort() step { return step{Op: "abort"} }

// nested calls the library inside an ORM block that is already open.
func nested() step { return step{Op: "nested"} }

// pause writes a response that has only Paused and TxID, and waits for program.resume.
func pause() step { return step{Op: "pause"} }

// blockTimeout is longer than a test waits, so that it cannot hide a missing abort.
const blockTimeout = poll.Timeout + time.Minute

// startTimeout limits the start of a program. All stacks start at once, so Spring can need more than
// poll.Timeout on a busy machine.
const startTimeout = 3 * poll.Timeout

// inBoth returns a request that runs the steps in a transaction over both databases.
func inBoth(steps ...step) request {
	return request{Databases: []string{orders, billing}, TimeoutMS: blockTimeout.Milliseconds(), Steps: steps}
}

// order returns a request that inserts one row into each database and then runs more steps.
func order(id int64, more ...step) request {
	return inBoth(append([]step{insert(orders, id), insert(billing, id)}, more...)...)
}

// A response is one line of a scenario program's output. A null note is decoded as "".
type response struct {
	Ready  bool     // the program has started
	Routes []string // with Ready; see escapes_test.go
	Paused string   // the Decree-Transaction header of a paused transaction

	// Outcome is committed, aborted, unknown, damaged, rejected, refused, user_error,
	// database_error, interrupted, joined or read.
	Outcome  string
	Ran      bool // whether the user's function ran
	Runs     int  // how often it started
	Replayed bool
	TxID     string
	Value    any
	Error    string
	Values   map[string]string // of a no vote
	Reads    []string
	Hooks    []string
	Prepared []struct{ ID string }
	Late     string  // rejected or accepted
	Seconds  float64 // the duration of a repeated request

	Position uint64                                            // of a consistent read
	Results  map[string]struct{ Rows []struct{ Note string } } // of a consistent read
}

// String has the fields that explain most failures.
func (r response) String() string {
	return fmt.Sprintf("{%s, %d runs, error %q, replayed %t, value %v, txid %s}", r.Outcome, r.Runs, r.Error, r.Replayed, r.Value, r.TxID)
}

// A program is a running scenario program. One goroutine uses it at a time.
type program struct {
	stack
	env []string

	// These are nil if the program connects to the nodes and databases directly.
	tap         *tap
	proxy       *apiProxy
	wires       []*wireProxy
	cleanStates []string // of its connections after a plain transaction

	signals atomic.Int64 // how many interruptions the process has not acknowledged yet

	// These belong to the current process, and are replaced by start.
	cmd       *exec.Cmd
	routes    []string
	stdin     io.Writer
	stderr    *transcript.Buffer
	responses chan string // closed when the process has exited
}

// start starts a process and waits until it is ready. A process also exits when its input closes,
// so it does not outlive a test binary that is killed.
func (p *program) start() error {
	l, err := p.install()
	if err != nil {
		return err
	}
	cmd := exec.Command(l.args[0], slices.Concat(l.args[1:], []string{p.orm})...)
	responses := make(chan string, 1) // An unread response must not delay an acknowledgement.
	p.signals.Store(0)
	p.stderr = &transcript.Buffer{}
	cmd.Dir, cmd.Env, cmd.Stderr = installed.dir, slices.Concat(localcluster.Environment(), l.env, p.env), p.stderr
	if p.stdin, err = cmd.StdinPipe(); err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	p.cmd, p.responses = cmd, responses
	go func() {
		defer close(responses)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			if strings.HasPrefix(lines.Text(), `{"interrupted":`) {
				p.signals.Add(-1)
			} else {
				responses <- lines.Text()
			}
		}
		_ = cmd.Wait() // next reports an unexpected exit
	}()
	r, err := p.nextWithin(startTimeout)
	if err == nil && !r.Ready {
		err = fmt.Errorf("%s wrote %+v before it was ready", p, r)
	}
	p.routes = r.Routes
	return err
}

// kill ends the process with SIGKILL and waits for it.
func (p *program) kill() {
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Kill() // it may have exited
	for range p.responses {
	}
}

// interrupt sends SIGUSR2, which the program acknowledges with the line {"interrupted":true}. Python
// then raises an exception, Go cancels the context, Java interrupts the thread, and Node rejects the
// function while its steps keep running. The wait for the acknowledgement is limited, because a library may defer signals.
// A proxy may call interrupt while another goroutine waits for the response.
func (p *program) interrupt(wait bool) {
	p.signals.Add(1)
	_ = p.cmd.Process.Signal(syscall.SIGUSR2) // next reports an exit
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = poll.Wait(ctx, "the acknowledgement", func() (bool, error) { return !wait || p.signalsHandled() == nil, nil })
}

func (p *program) signalsHandled() error {
	if n := p.signals.Load(); n > 0 {
		return fmt.Errorf("%s has not acknowledged %d signals", p, n)
	}
	return nil
}

// send writes one line. If the process has exited, next reports that.
func (p *program) send(r request) { _ = json.NewEncoder(p.stdin).Encode(r) }

// resume lets a paused transaction continue.
func (p *program) resume() { _, _ = io.WriteString(p.stdin, "\n") }

// next waits for the next response.
func (p *program) next() (response, error) { return p.nextWithin(*hangTimeout) }

func (p *program) nextWithin(limit time.Duration) (r response, err error) {
	select {
	case line, ok := <-p.responses:
		if !ok {
			return r, fmt.Errorf("%s exited:\n%s", p, p.stderr)
		}
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			return r, fmt.Errorf("%s wrote %q: %w", p, line, err)
		}
		return r, nil
	case <-time.After(limit):
		return r, fmt.Errorf("%s did not respond within %s:\n%s", p, limit, p.stderr)
	}
}

// expect waits for the next response, which must have one of the outcomes.
func (p *program) expect(t testing.TB, outcomes ...string) response {
	t.Helper()
	r, err := p.next()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(outcomes, r.Outcome) {
		t.Errorf("%s responded with %+v, want the outcome %s", p, r, strings.Join(outcomes, " or "))
	}
	return r
}

// run sends a request and waits for its response, which must have one of the outcomes.
func (p *program) run(t testing.TB, r request, outcomes ...string) response {
	t.Helper()
	p.send(r)
	return p.expect(t, outcomes...)
}

// runUntilPaused sends a request that has a pause step, and waits until the program reaches it.
func (p *program) runUntilPaused(t testing.TB, r request) response {
	t.Helper()
	p.send(r)
	got, err := p.next()
	if err != nil || got.Paused == "" {
		t.Fatalf("%s did not pause: %+v, %v", p, got, err)
	}
	return got
}

// await waits until the program's transaction reaches a gate.
func (p *program) await(t testing.TB, g *gate) {
	t.Helper()
	select {
	case <-g.reached:
	case line := <-p.responses:
		t.Fatalf("%s responded with %q before it reached the step:\n%s", p, line, p.stderr)
	case <-time.After(*hangTimeout):
		t.Fatalf("%s did not reach the step within %s:\n%s", p, *hangTimeout, p.stderr)
	}
}
