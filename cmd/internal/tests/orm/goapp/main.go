// Command goapp is the Go application that the ORM scenario suite drives. Its argument is the
// stack: sql (with pgx), pq (with lib/pq), gorm or pgx. It reads one JSON request per line, runs it
// through the public packages, and writes one JSON response per line.
package main

import (
	"bufio"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

type request struct {
	Key           string
	TimeoutMS     int `json:"timeout_ms"`
	Join          string
	Databases     []string
	Plain         bool
	Repeat        int
	Clients       int
	Attempts      int
	Isolation     string
	LockTimeoutMS int `json:"lock_timeout_ms"`
	Value         json.RawMessage
	Steps         []step
	After         []step
}

type step struct {
	Op          string
	DB          string
	ID          int64
	Note        string
	NoteFrom    string `json:"note_from"`
	Participant string
	JSON        json.RawMessage
	SQL         string
	Catch       bool
	Run         int
	Route       string
	Outside     bool
}

type response struct {
	Outcome  string            `json:"outcome"`
	Ran      bool              `json:"ran"`
	Runs     int               `json:"runs"`
	Replayed bool              `json:"replayed"`
	TxID     string            `json:"txid,omitempty"`
	Value    json.RawMessage   `json:"value,omitempty"`
	Error    string            `json:"error,omitempty"`
	Values   json.RawMessage   `json:"values,omitempty"`
	Reads    []*string         `json:"reads"`
	Hooks    []*string         `json:"hooks"`
	Prepared []json.RawMessage `json:"prepared"`
	Late     string            `json:"late,omitempty"`
	Seconds  float64           `json:"seconds,omitempty"`
}

var errUser = errors.New("the application raised its own error")

// An app handles one request at a time.
type app struct {
	decree *client.Client
	stack  stack
	in     *bufio.Scanner

	mu     sync.Mutex
	out    *json.Encoder      // guarded by mu
	cancel context.CancelFunc // guarded by mu; interrupts the blocks of the latest request

	// beforeCommit runs when the library is about to send Commit, after the branches are prepared.
	beforeCommit atomic.Pointer[func()]
}

func (a *app) write(line any) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.out.Encode(line)
}

// watchSignals interrupts the current block on each SIGUSR2, until stop is called.
func (a *app) watchSignals() (stop func()) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for range signals {
			a.mu.Lock() // The block's response must follow this line.
			a.cancel()
			_ = a.out.Encode(map[string]bool{"interrupted": true}) // The next write reports a failure.
			a.mu.Unlock()
		}
	})
	return func() {
		signal.Stop(signals)
		close(signals)
		watcher.Wait()
	}
}

func main() {
	if err := serve(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func serve(ctx context.Context) error {
	if len(os.Args) != 2 {
		return errors.New("usage: goapp sql|pq|gorm|pgx")
	}
	a := &app{in: bufio.NewScanner(os.Stdin), out: json.NewEncoder(os.Stdout), cancel: func() {}}
	defer a.watchSignals()()
	config := client.ConfigFromEnv()
	config.DialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(a.intercept)}
	decree, err := client.New(config)
	if err != nil {
		return err
	}
	defer decree.Close()
	a.decree = decree
	a.stack, err = openStack(os.Args[1], decree, map[string]string{"orders": os.Getenv("ORDERS_URL"), "billing": os.Getenv("BILLING_URL")})
	if err != nil {
		return err
	}
	if err := a.write(map[string]any{"ready": true, "routes": routes(a.stack)}); err != nil {
		return err
	}
	for a.in.Scan() {
		var req request
		if err := json.Unmarshal(a.in.Bytes(), &req); err != nil {
			return fmt.Errorf("read a request: %w", err)
		}
		if err := a.write(a.handle(ctx, req)); err != nil {
			return err
		}
	}
	return a.in.Err()
}

func (a *app) intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if method == decreev1.Transactions_Commit_FullMethodName {
		if f := a.beforeCommit.Swap(nil); f != nil {
			(*f)()
		}
	}
	return invoke(ctx, method, req, reply, conn, options...)
}

// handle runs a request as often as it asks, stopping at the first failure.
func (a *app) handle(ctx context.Context, req request) response {
	blockCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.mu.Lock()
	a.cancel = cancel
	a.mu.Unlock()
	a.beforeCommit.Store(nil)
	a.stack.resize(max(poolSize, req.Clients))

	var next atomic.Int64
	var last, failed atomic.Pointer[run]
	var clients sync.WaitGroup
	start := time.Now()
	for range max(req.Clients, 1) {
		clients.Go(func() {
			for n := next.Add(1); n <= int64(max(req.Repeat, 1)) && failed.Load() == nil; n = next.Add(1) {
				r := &run{app: a, req: req, offset: n - 1, response: response{Reads: []*string{}, Hooks: []*string{}, Prepared: []json.RawMessage{}}}
				err := r.block(blockCtx)
				r.Outcome = outcome(req, err)
				if aborted, ok := errors.AsType[*client.AbortedError](err); ok {
					r.Values = json.RawMessage(aborted.Reason.Values)
				}
				if err = errors.Join(err, r.after(ctx)); err != nil {
					r.Error = err.Error()
					failed.CompareAndSwap(nil, r)
				}
				last.Store(r)
			}
		})
	}
	clients.Wait()
	r := cmp.Or(failed.Load(), last.Load())
	if req.Repeat > 0 {
		r.Seconds = time.Since(start).Seconds()
	}
	return r.response
}

func isolationLevel(name string) sql.IsolationLevel {
	level := sql.LevelDefault
	for name != "" && level < sql.LevelLinearizable && !strings.EqualFold(level.String(), name) {
		level++ // An unknown name becomes the last level, which decree rejects.
	}
	return level
}

func outcome(req request, err error) string {
	var rejected *client.Error
	switch {
	case err == nil && req.Join != "":
		return "joined"
	case err == nil:
		return "committed"
	case errors.Is(err, errUser):
		return "user_error"
	case errors.Is(err, decreesql.ErrNested):
		return "refused"
	case errors.Is(err, client.ErrDamaged):
		return "damaged"
	case errors.Is(err, client.ErrAborted):
		return "aborted"
	case errors.Is(err, client.ErrOutcomeUnknown):
		return "unknown"
	case errors.Is(err, context.Canceled):
		return "interrupted"
	case errors.As(err, &rejected):
		return "rejected"
	}
	return "database_error"
}

// A run is one repetition of a request.
type run struct {
	*app
	response
	req    request
	offset int64  // added to every id
	hooks  []step // to run after a commit

	outliving func() error // to run after the block, with its context
}

func (r *run) block(ctx context.Context) error {
	body := func(ctx context.Context, tx transaction, tables tables) (json.RawMessage, error) {
		r.Ran, r.Runs, r.hooks = true, r.Runs+1, nil
		if tx != nil {
			r.TxID = tx.ID()
		}
		return r.req.Value, r.steps(ctx, tx, tables, r.req.Steps)
	}
	options := decreesql.Options{
		Key: r.req.Key, Timeout: time.Duration(r.req.TimeoutMS) * time.Millisecond, Attempts: r.req.Attempts,
		Isolation: isolationLevel(r.req.Isolation), LockTimeout: time.Duration(r.req.LockTimeoutMS) * time.Millisecond,
	}
	switch {
	case r.req.Plain:
		return r.stack.plain(ctx, r.req.Databases, body)
	case len(r.req.Steps) == 1 && r.req.Steps[0].Op == "nested":
		return r.stack.nested(ctx, r.req.Databases, body)
	case r.req.Join != "":
		return r.stack.join(ctx, r.req.Databases, r.req.Join, decreesql.JoinOptions{Isolation: options.Isolation, LockTimeout: options.LockTimeout}, body)
	}
	value, result, err := r.stack.transact(ctx, r.req.Databases, options, body)
	r.Value, r.TxID, r.Replayed = value, result.TxID, result.Replayed
	return err
}

// after runs the hooks and the steps that follow the block.
func (r *run) after(ctx context.Context) error {
	if r.outliving != nil {
		return r.outliving()
	}
	if r.Outcome != "committed" {
		r.hooks = nil
	}
	// No stack has after-commit hooks. Applications put such code after the block.
	for _, hook := range r.hooks {
		note, err := r.stack.table(hook.DB).read(ctx, hook.ID)
		if err != nil {
			return err
		}
		r.Hooks = append(r.Hooks, note)
	}
	for _, s := range r.req.After {
		s.ID += r.offset
		err := r.stack.plain(ctx, []string{s.DB}, func(ctx context.Context, _ transaction, tables tables) (json.RawMessage, error) {
			return nil, r.step(ctx, nil, tables, s)
		})
		if err != nil && !s.Catch {
			return err
		}
	}
	return nil
}

func (r *run) steps(ctx context.Context, tx transaction, tables tables, steps []step) error {
	for _, s := range steps {
		s.ID += r.offset
		if s.Run != 0 && s.Run != r.Runs {
			continue
		}
		if err := r.step(ctx, tx, tables, s); err != nil && !s.Catch {
			return err
		}
	}
	return nil
}

func (r *run) step(ctx context.Context, tx transaction, tables tables, s step) error {
	switch s.Op {
	case "insert":
		note, err := r.note(s)
		if err != nil {
			return err
		}
		return tables(s.DB).insert(ctx, s.ID, note)
	case "read":
		note, err := tables(s.DB).read(ctx, s.ID)
		r.Reads = append(r.Reads, note)
		return err
	case "sql":
		return tables(s.DB).exec(ctx, s.SQL)
	case "query":
		value, err := tables(s.DB).query(ctx, s.SQL)
		if err != nil {
			return err
		}
		r.Reads = append(r.Reads, value)
	case "swallow":
		_ = tables(s.DB).insert(ctx, s.ID, "duplicate")
	case "escape":
		return r.escape(ctx, tables, s)
	case "raise":
		return errUser
	case "abort":
		return tx.Abort("")
	case "add":
		return tx.Add(ctx, s.Participant, s.JSON)
	case "prepare":
		var result json.RawMessage
		if err := tx.Prepare(ctx, s.Participant, s.JSON, &result); err != nil {
			return err
		}
		r.Prepared = append(r.Prepared, result)
	case "hook":
		r.hooks = append(r.hooks, s)
	case "late_write":
		branch := tables(s.DB)
		r.beforeCommit.Store(new(func() {
			r.Late = "accepted"
			if branch.insert(ctx, s.ID, "late") != nil {
				r.Late = "rejected"
			}
		}))
	case "pause":
		if err := r.write(map[string]string{"paused": tx.Header(), "txid": tx.ID()}); err != nil {
			return err
		}
		if !r.in.Scan() {
			return errors.New("the input ended during a pause")
		}
	default:
		return fmt.Errorf("unknown op %q", s.Op)
	}
	return nil
}

// firstValue returns the first column of the first row, or nil if there is no row.
func firstValue(rows *sql.Rows, err error) (*string, error) {
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil || !rows.Next() {
		return nil, cmp.Or(err, rows.Err())
	}
	var value *string
	targets := []any{&value}
	for len(targets) < len(columns) {
		targets = append(targets, new(any))
	}
	err = rows.Scan(targets...)
	return value, err
}

// note returns the text to insert, which may be a field of the last prepared branch's result.
func (r *run) note(s step) (string, error) {
	if s.NoteFrom == "" {
		return s.Note, nil
	}
	var fields map[string]json.RawMessage
	if len(r.Prepared) == 0 || json.Unmarshal(r.Prepared[len(r.Prepared)-1], &fields) != nil || fields[s.NoteFrom] == nil {
		return "", fmt.Errorf("no prepared result has the field %q", s.NoteFrom)
	}
	note := string(fields[s.NoteFrom])
	_ = json.Unmarshal(fields[s.NoteFrom], &note) // A value that is not a string stays JSON text.
	return note, nil
}
