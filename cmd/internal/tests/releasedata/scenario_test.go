package releasedata

// This file has what the writer and the reader of a release's data share.

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	repositoryRoot = "../../../.."
	// century is a retention that the data will not outlive.
	century = 100 * 365 * 24 * time.Hour
)

// engines has the SQL participants, which are named after their drivers.
var engines = map[string]databases.Engine{"postgres": databases.Postgres, "mysql": databases.MariaDB}

// kinds has the kinds of order, with their states when the release is killed and once they are finished.
// An order is named after its kind, as in "owed-1". Those that end in 1 begin before the snapshot, and
// those that end in 2 after it.
var kinds = map[string]struct{ left, final decreev1.State }{
	"committed": {decreev1.State_STATE_COMMITTED, decreev1.State_STATE_COMMITTED},
	"rejected":  {decreev1.State_STATE_ABORTED, decreev1.State_STATE_ABORTED},
	"owed":      {decreev1.State_STATE_COMMITTING, decreev1.State_STATE_COMMITTED},
	"refused":   {decreev1.State_STATE_ABORTING, decreev1.State_STATE_ABORTED},
	"undecided": {decreev1.State_STATE_PREPARING, decreev1.State_STATE_COMMITTED},
	"open":      {decreev1.State_STATE_ACTIVE, decreev1.State_STATE_COMMITTED},
}

func kindOf(order string) string { return order[:strings.LastIndex(order, "-")] }

// dataset is the data of one release with one log store.
type dataset struct{ version, store string }

func (d dataset) path(file string) string { return filepath.Join("testdata", d.version, d.store, file) }

func (d dataset) database() string {
	return "shop_" + strings.ReplaceAll(d.version, ".", "_") + "_" + d.store
}

// before reports whether the release is older than another.
func (d dataset) before(version string) bool {
	parse := func(text string) []int {
		numbers := make([]int, 3)
		_, _ = fmt.Sscanf(text, "%d.%d.%d", &numbers[0], &numbers[1], &numbers[2]) // Package releases has checked the form.
		return numbers
	}
	return slices.Compare(parse(d.version), parse(version)) < 0
}

// hasKeys reports whether the release has idempotency keys. Services and messages came with them.
func (d dataset) hasKeys() bool { return !d.before("0.2.0") }

// order returns a transaction that leaves its name at every participant.
func (d dataset) order(name string) client.Transaction {
	tx := client.Transaction{Timeout: time.Hour, Branches: []client.Branch{
		client.JSON("postgres", map[string]any{"sql": "INSERT INTO orders VALUES ($1)", "args": []string{name}}),
		client.JSON("mysql", map[string]any{"sql": "INSERT INTO orders VALUES (?)", "args": []string{name}}),
		kvBranch(map[string]any{"op": "add", "key": name, "amount": 1}),
		client.JSON("voter", map[string]any{"order": name}),
	}}
	if d.hasKeys() {
		tx.Key = name
		tx.Branches = append(tx.Branches,
			client.JSON("payments", map[string]any{"order": name}),
			client.JSON("events", map[string]any{"destination": "orders." + d.database(), "key": name, "body": name}))
	}
	return tx
}

func kvBranch(ops ...map[string]any) client.Branch {
	return client.JSON("kv", map[string]any{"ops": ops})
}

// kvCheck returns a transaction that commits only if each key has its value. Zero stands for no value.
func kvCheck(values map[string]int) client.Transaction {
	var ops []map[string]any
	for key, value := range values {
		if value == 0 {
			ops = append(ops, map[string]any{"op": "check", "key": key, "absent": true})
		} else {
			ops = append(ops, map[string]any{"op": "check", "key": key, "min": value, "max": value})
		}
	}
	return client.Transaction{Branches: []client.Branch{kvBranch(ops...)}}
}

// records is the content of records.json.
type records struct {
	Killed    time.Time
	Cluster   string
	Addresses struct{ Services, NATS string } // as they appear in the registrations
	Orders    map[string]string               // the txid of each order
	KV        map[string]int                  // the values that the release confirmed
	Requests  map[string]string               // see services.requests
	state
}

// state is the replicated state, as a node reports it.
type state struct {
	Participants []record[decreev1.Participant]
	Audit        []record[decreev1.AuditRecord]
	Transactions []record[decreev1.Transaction]
}

// record is a message of the API in its JSON form.
type record[M any] struct{ m *M }

func (r record[M]) MarshalJSON() ([]byte, error) { return protojson.Marshal(any(r.m).(proto.Message)) }

func (r *record[M]) UnmarshalJSON(text []byte) error {
	r.m = new(M)
	return protojson.Unmarshal(text, any(r.m).(proto.Message))
}

// readState returns every record of a node, without the fields that only describe its leader's progress.
func readState(t *testing.T, c *client.Client) (s state) {
	t.Helper()
	registered, err := c.Participants(t.Context())
	must(t, err)
	for _, p := range registered {
		p.Unfinished = 0
		s.Participants = append(s.Participants, record[decreev1.Participant]{p})
	}
	audit, err := c.Audit(t.Context(), 0, 0, 100)
	must(t, err)
	for _, r := range audit.Records {
		s.Audit = append(s.Audit, record[decreev1.AuditRecord]{r})
	}
	for tx, err := range c.List(t.Context(), client.Filter{}) {
		must(t, err)
		for _, b := range tx.GetBranches() {
			b.Attempts, b.LastError, b.NextAttempt, b.WaitsForDatabase, b.WaitsFor = 0, "", nil, false, ""
			if b.Vote == decreev1.Vote_VOTE_COMMIT && (tx.GetDecided() == nil || tx.GetState() == decreev1.State_STATE_ABORTING) {
				b.Vote = 0 // Only a decision to commit logs these votes.
			}
		}
		s.Transactions = append(s.Transactions, record[decreev1.Transaction]{tx})
	}
	return s
}

// services serves the participant "voter", which speaks decree's HTTP protocol, and the API of "payments".
type services struct {
	*httptest.Server

	mu sync.Mutex
	// requests has the idempotency key of each path that payments was asked for. Guarded by mu.
	requests map[string]string
}

// startServices starts the services. Each request first goes to intercept, with the order of a voter's
// prepare or else "". If intercept returns false, the response is a 503.
func startServices(t *testing.T, intercept func(r *http.Request, order string) bool) *services {
	s := &services{requests: map[string]string{}}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Payload struct{ Order string } }
		text, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(text, &body) // Only a voter's prepare has an order.
		status, answer := http.StatusOK, ""
		switch order := body.Payload.Order; r.URL.Path {
		case "/voter/prepare":
			answer = `{"vote": "commit"}`
			if strings.HasPrefix(order, "rejected") || strings.HasPrefix(order, "refused") {
				status, answer = http.StatusConflict, `{"vote": "abort", "reason": "sold out"}`
			}
		case "/voter/commit":
			answer = `{"status": "committed"}`
		case "/voter/abort":
			answer = `{"status": "aborted"}`
		case "/voter/status", "/voter/recover":
			status = http.StatusNotImplemented
		default:
			answer = fmt.Sprintf(`{"id": "hold-%s"}`, path.Base(r.URL.Path))
			s.mu.Lock()
			s.requests[r.URL.Path] = r.Header.Get("Idempotency-Key")
			s.mu.Unlock()
		}
		if !intercept(r, body.Payload.Order) {
			status, answer = http.StatusServiceUnavailable, "{}"
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, answer) // The caller may have been killed.
	}))
	t.Cleanup(s.Close)
	return s
}

func (s *services) received() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.requests)
}

// pack writes a directory to an archive, without the owners and times of its files.
func pack(t *testing.T, dir, archive string) {
	var packed bytes.Buffer
	compressor, err := zstd.NewWriter(&packed, zstd.WithEncoderLevel(zstd.SpeedBestCompression))
	must(t, err)
	w := tar.NewWriter(compressor)
	must(t, filepath.WalkDir(dir, func(file string, entry os.DirEntry, err error) error {
		if err != nil || file == dir {
			return err
		}
		name := filepath.ToSlash(file[len(dir)+1:])
		if entry.IsDir() {
			return w.WriteHeader(&tar.Header{Name: name + "/", Mode: 0o700})
		}
		content, err := os.ReadFile(file)
		must(t, err, w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content))}))
		_, err = w.Write(content)
		return err
	}))
	must(t, w.Close(), compressor.Close(), os.WriteFile(archive, packed.Bytes(), 0o644))
}

// unpack extracts an archive into a new directory. The logs are mostly zeros, so it writes sparse files.
func unpack(t *testing.T, archive string) (dir string) {
	packed, err := os.ReadFile(archive)
	must(t, err)
	decompressor, err := zstd.NewReader(bytes.NewReader(packed), zstd.WithDecoderConcurrency(1))
	must(t, err)
	defer decompressor.Close()
	dir = t.TempDir()
	block, zeros := make([]byte, 64<<10), make([]byte, 64<<10)
	for r := tar.NewReader(decompressor); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		must(t, err)
		if header.Typeflag == tar.TypeDir {
			must(t, os.Mkdir(filepath.Join(dir, header.Name), 0o700))
			continue
		}
		file, err := os.Create(filepath.Join(dir, header.Name))
		must(t, err)
		for at := int64(0); at < header.Size; at += int64(len(block)) {
			n, err := io.ReadFull(r, block[:min(int64(len(block)), header.Size-at)])
			if err == nil && !bytes.Equal(block[:n], zeros[:n]) {
				_, err = file.WriteAt(block[:n], at)
			}
			must(t, err)
		}
		must(t, file.Truncate(header.Size), file.Close())
	}
}

// snapshotIndex returns the log index of the newest snapshot in a data directory, or 0 if it has none.
func snapshotIndex(t *testing.T, dataDir string) (index uint64) {
	// The directory of a finished snapshot ends in a timestamp, and that of an unfinished one in .tmp.
	files, err := filepath.Glob(filepath.Join(dataDir, "snapshots", "*[0-9]", "meta.json"))
	must(t, err)
	for _, file := range files {
		var meta struct{ Index uint64 }
		text, err := os.ReadFile(file)
		must(t, err, json.Unmarshal(text, &meta))
		index = max(index, meta.Index)
	}
	return index
}

// query returns the rows of a result, with tabs between the columns.
func query(t *testing.T, server *databases.Server, database, sql string) []string {
	t.Helper()
	out, err := server.Query(t.Context(), database, sql)
	must(t, err)
	return strings.FieldsFunc(out, func(r rune) bool { return r == '\n' })
}

// prepared returns the ID of each branch that is prepared on a server, as SQL.
func prepared(t *testing.T, server *databases.Server) (ids []string) {
	t.Helper()
	if server.Engine() == databases.Postgres {
		return query(t, server, "", "SELECT quote_literal(gid) FROM pg_prepared_xacts")
	}
	for _, row := range query(t, server, "", "XA RECOVER FORMAT='SQL'") {
		ids = append(ids, row[strings.LastIndex(row, "\t")+1:])
	}
	return ids
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
