package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that "decree participant test" passes a conforming service, names the rule that
// a faulty one violates, and reports usage errors immediately.

// testedShop is an HTTP service backed by a kv store, with endpoints to read a counter and to
// simulate a crash.
type testedShop struct {
	t     *testing.T
	path  string
	fault string
	url   string

	payloads sync.Map // by branch

	mu     sync.RWMutex // held while the store is in use
	store  *kv.Store
	latest map[string]participants.Branch // of each cluster
}

func newTestedShop(t *testing.T, fault string) *testedShop {
	s := &testedShop{
		t: t, path: filepath.Join(t.TempDir(), "shop.db"), fault: fault,
		latest: map[string]participants.Branch{},
	}
	s.open()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /counters/{name}", s.count)
	mux.HandleFunc("GET /crash", s.crash)
	mux.Handle("/", httpparticipant.Handler(s, httpparticipant.Options{}))
	server := httptest.NewServer(mux)
	t.Cleanup(func() {
		server.Close()
		if err := s.store.Close(); err != nil {
			t.Error(err)
		}
	})
	s.url = server.URL
	return s
}

func (s *testedShop) open() {
	store, err := kv.Open(context.Background(), s.path, hclog.NewNullLogger())
	if err != nil {
		s.t.Fatal(err)
	}
	s.store = store
}

func (s *testedShop) count(w http.ResponseWriter, r *http.Request) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	value, _, err := s.store.Get(r.Context(), r.PathValue("name"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprintf(w, `{"counter": %q, "value": %s}`, r.PathValue("name"), cmp.Or(value, "0"))
}

// crash simulates a crash of the store. With one of the faults, it also loses all prepared
// branches.
func (s *testedShop) crash(http.ResponseWriter, *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fault == "loses prepared branches" {
		for cluster, latest := range s.latest {
			prepared, err := s.store.Recover(s.t.Context(), cluster)
			for _, b := range prepared {
				b.Cluster, b.Epoch = cluster, latest.Epoch
				err = s.store.Abort(s.t.Context(), b)
			}
			if err != nil {
				s.t.Error(err)
			}
		}
	}
	if err := s.store.Close(); err != nil {
		s.t.Error(err)
	}
	s.open()
}

// use starts a call for a branch. The caller must unlock mu.
func (s *testedShop) use(b participants.Branch) {
	s.mu.Lock()
	if b.Epoch >= s.latest[b.Cluster].Epoch {
		s.latest[b.Cluster] = b
	}
	s.mu.Unlock()
	s.mu.RLock()
}

func (s *testedShop) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	s.use(b)
	defer s.mu.RUnlock()
	v, err := s.store.Prepare(ctx, b)
	if err == nil && v.Kind == txn.VoteCommit {
		s.payloads.LoadOrStore(b.Name(), b.Payload)
	}
	return v, err
}

func (s *testedShop) Commit(ctx context.Context, b participants.Branch) error {
	s.use(b)
	defer s.mu.RUnlock()
	before, err := s.store.Status(ctx, b)
	if err == nil {
		err = s.store.Commit(ctx, b)
	}
	if s.fault == "commits twice" && before == participants.StatusCommitted && err == nil {
		err = s.again(ctx, b)
	}
	return err
}

// again does the work of a branch once more, under another name.
func (s *testedShop) again(ctx context.Context, b participants.Branch) error {
	payload, _ := s.payloads.Load(b.Name())
	copied := participants.Branch{Cluster: "again", TxID: participanttest.NewTxID(b.TxID.Time()), Number: 1, Epoch: 1, Payload: payload.([]byte)}
	copied.Digest = txn.NewBranch("shop", copied.Payload).Digest
	if _, err := s.store.Prepare(ctx, copied); err != nil {
		return err
	}
	return s.store.Commit(ctx, copied)
}

func (s *testedShop) Abort(ctx context.Context, b participants.Branch) error {
	s.use(b)
	defer s.mu.RUnlock()
	if s.fault == "forgets an abort" {
		if known, err := s.store.Status(ctx, b); err != nil || known == participants.StatusUnknown {
			return err
		}
	}
	return s.store.Abort(ctx, b)
}

func (s *testedShop) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.store.Recover(ctx, cluster)
}

func (s *testedShop) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.store.Status(ctx, b)
}

func (s *testedShop) Recovers() bool { return true }
func (s *testedShop) Close() error   { return nil }

const addOne = `{"ops": [{"op": "add", "key": "{{counter}}", "amount": 1}]}`

// arguments returns a command line that describes the service completely.
func (s *testedShop) arguments(more ...string) []string {
	return append([]string{
		"participant", "test", s.url, "--effect", addOne,
		"--with-result", `{"ops": [{"op": "add", "key": "{{counter}}", "amount": 1}, {"op": "get", "key": "{{counter}}"}]}`,
		"--refused", `{"ops": [{"op": "add", "key": "broke", "amount": -1, "min": 0}]}`,
		"--read-only", `{"ops": [{"op": "check", "key": "nobody", "absent": true}]}`,
		"--count", "curl -sS --fail " + s.url + "/counters/{{counter}}",
		"--crash", "curl -sS --fail " + s.url + "/crash",
	}, more...)
}

// printedReport is the JSON that "participant test" prints.
type printedReport struct {
	Kept      int                       `json:"kept"`
	InPart    int                       `json:"kept_in_part"`
	NotTested int                       `json:"not_tested"`
	Broken    int                       `json:"broken"`
	Promises  []participanttest.Finding `json:"promises"`
}

func TestParticipantTestPassesAConformingService(t *testing.T) {
	tier.From(t, tier.CI)
	s := newTestedShop(t, "")
	// The full suite reads many counters, and bash starts much faster than curl.
	socket := "/dev/tcp/" + strings.Replace(strings.TrimPrefix(s.url, "http://"), ":", "/", 1)
	count := `exec bash -ec 'exec <>` + socket + `; printf "GET /counters/{{counter}} HTTP/1.0\r\n\r\n" >&0
		read -r _ status _; test "$status" = 200; exec tail -n 1'`
	got := run(t, nil, "", s.arguments("--count", count, "-o", "json")...)
	var report printedReport
	if err := json.Unmarshal([]byte(got.stdout), &report); err != nil {
		t.Fatalf("%v: %+v", err, got)
	}
	for _, f := range report.Promises {
		if f.State != participanttest.Kept {
			t.Errorf("%+v", f)
		}
	}
	if got.exit != cli.ExitOK || report.Kept < 50 || got.stderr != "" {
		t.Errorf("exit %d, %d promises are kept, stderr %q", got.exit, report.Kept, got.stderr)
	}
	if n := s.left(); n > 0 {
		t.Errorf("%d branches are left prepared", n)
	}
}

// left counts the branches that are still prepared.
func (s *testedShop) left() (n int) {
	for cluster := range s.latest {
		list, err := s.store.Recover(s.t.Context(), cluster)
		if err != nil {
			s.t.Error(err)
		}
		n += len(list)
	}
	return n
}

func TestParticipantTestNamesTheFault(t *testing.T) {
	tier.From(t, tier.CI)
	for _, tt := range []struct {
		fault, promise, cost string
		last                 []string // operations
	}{
		{"forgets an abort", "prepare after abort of unknown is refused", "a prepare that is overtaken by its abort would stay prepared forever and hold its locks", []string{"abort", "prepare"}},
		{"commits twice", "commit twice is one effect", "a customer would pay twice after a failover", []string{"prepare", "commit", "commit", "count"}},
		{"loses prepared branches", "prepared survives crash", "after a crash, one account would be debited and the other never credited", []string{"prepare", "crash", "recover"}},
	} {
		t.Run(tt.fault, func(t *testing.T) {
			s := newTestedShop(t, tt.fault)
			got := run(t, nil, "", s.arguments("--only", tt.promise, "-o", "json")...)
			var report printedReport
			if err := json.Unmarshal([]byte(got.stdout), &report); err != nil || report.Broken != 1 || got.exit != cli.ExitFailed {
				t.Fatalf("%v: %+v", err, got)
			}
			f := report.Promises[0]
			var last []string
			for _, e := range f.Last {
				last = append(last, e.Operation)
			}
			if f.Promise != tt.promise || f.Cost != tt.cost || len(f.Problems) == 0 || !slices.Equal(last, tt.last) {
				t.Errorf("%+v", f)
			}
			shown := run(t, nil, "", s.arguments("--only", tt.promise)...)
			if shown.exit != cli.ExitFailed || !strings.Contains(shown.stdout, tt.cost) || !strings.Contains(shown.stdout, "0 kept, 0 kept in part, 0 not tested, 1 broken") {
				t.Errorf("%+v", shown)
			}
		})
	}
}

// A check that lacks a flag is skipped, and the output names the flag.
func TestParticipantTestNamesMissingFlags(t *testing.T) {
	s := newTestedShop(t, "")
	for words, want := range map[string]string{
		"commit twice":           "kept in part  commit twice is one effect  (--count)",
		"prepared survives":      "not tested    prepared survives crash  (--crash)",
		"refused keeps":          "not tested    refused keeps nothing  (--refused)",
		"read only":              "not tested    read only keeps nothing  (--read-only)",
		"gives the same result":  "not tested    prepared again gives the same result  (--with-result)",
		"conflict may be tried ": "kept          conflict may be tried anew",
	} {
		got := run(t, nil, "", "participant", "test", s.url, "--effect", addOne, "--only", words)
		if got.exit != cli.ExitOK || !strings.HasPrefix(got.stdout, want+"\n") {
			t.Errorf("%s: %+v", words, got)
		}
	}
}

// A file can supply the flags, and the command line overrides it.
func TestParticipantTestReadsAFile(t *testing.T) {
	s := newTestedShop(t, "")
	file := `
effect: {ops: [{op: add, key: "{{counter}}", amount: 1}]}
count: curl -sS --fail ` + s.url + `/counters/{{counter}}
only: nothing has these words
`
	args := []string{"participant", "test", s.url, "--only", "commit twice", "-f", "-"}
	if got := run(t, nil, file, args...); got.exit != cli.ExitOK || !strings.HasPrefix(got.stdout, "kept          commit twice is one effect\n") {
		t.Errorf("%+v", got)
	}
	got := run(t, nil, file+"efect: {}\nfile: other.yaml\n", args...)
	if got.exit != cli.ExitUsage || !strings.Contains(got.stderr, "-: efect: unknown flag") || !strings.Contains(got.stderr, "-: file: unknown flag") {
		t.Errorf("%+v", got)
	}
}

// silentAddress returns an address that refuses connections. An open connection holds the port, so
// nothing else can listen on it.
func silentAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c.LocalAddr().String()
}

func TestParticipantTestExplainsUsageErrors(t *testing.T) {
	s, nobody := newTestedShop(t, ""), silentAddress(t)
	effect := []string{"--effect", addOne}
	for _, tt := range []struct {
		name, url string
		flags     []string
		exit      int
		want      string
	}{
		{"unreachable over HTTP", "http://" + nobody, effect, cli.ExitFailed, "connection refused"},
		{"unreachable over gRPC", "grpc://" + nobody, effect, cli.ExitFailed, "connection refused"},
		{"no service there", s.url + "/elsewhere", effect, cli.ExitUsage, "check the path"},
		{"no address", "shop", effect, cli.ExitUsage, "expected host:port"},
		{"no counter", s.url, []string{"--effect", `{"ops": []}`}, cli.ExitUsage, "--effect: write {{counter}}"},
		{"no JSON", s.url, []string{"--effect", `{{counter}}`}, cli.ExitUsage, "--effect: "},
		{"always refused", s.url, []string{"--effect", `{"ops": [{"op": "add", "key": "{{counter}}", "amount": -1, "min": 0}]}`}, cli.ExitUsage, "--effect: the service voted abort"},
		{"not refused", s.url, append(effect, "--refused", `{"ops": [{"op": "put", "key": "a", "value": "b"}]}`), cli.ExitUsage, "--refused: the service voted commit"},
		{"no result", s.url, append(effect, "--with-result", addOne), cli.ExitUsage, "--with-result: the vote on"},
		{"no such command", s.url, append(effect, "--count", "no-such-program {{counter}}"), cli.ExitUsage, "--count: no-such-program"},
		{"no number", s.url, append(effect, "--count", "echo {{counter}}"), cli.ExitUsage, "expected one integer"},
		{"count never changes", s.url, append(effect, "--count", "echo 0 # {{counter}}"), cli.ExitUsage, "either it reads the wrong place"},
		{"no such promise", s.url, append(effect, "--only", "peace"), cli.ExitUsage, `--only: no promise matches "peace"`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := run(t, nil, "", append([]string{"participant", "test", tt.url}, tt.flags...)...)
			if got.exit != tt.exit || got.stdout != "" || !strings.Contains(got.stderr, tt.want) || strings.Count(got.stderr, "\n") > 2 {
				t.Errorf("exit %d, want %d and %q\n%s%s", got.exit, tt.exit, tt.want, got.stdout, got.stderr)
			}
		})
	}
}
