package commands

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// fakeReads answers every read at position 7.
type fakeReads struct {
	decreev1.UnimplementedReadsServer
	*fakeNode
	damaged  []string
	lose     chan struct{} // closing it ends the export with an error
	released chan struct{} // is closed when the client ends the export
}

func newFakeReads() *fakeReads {
	f := &fakeReads{fakeNode: &fakeNode{}, lose: make(chan struct{}), released: make(chan struct{})}
	f.reads = f
	return f
}

func (f *fakeReads) Read(_ context.Context, r *decreev1.ReadRequest) (*decreev1.ReadResponse, error) {
	results := map[string][]byte{}
	for _, b := range r.GetBranches() {
		results[b.GetParticipant()] = []byte(`{"sum":[{"total":12}]}`)
	}
	return &decreev1.ReadResponse{Position: 7, Results: results, Damaged: f.damaged}, f.heard(r)
}

func (f *fakeReads) Export(r *decreev1.ExportRequest, s grpc.ServerStreamingServer[decreev1.ExportResponse]) error {
	if err := f.heard(r); err != nil {
		return err
	}
	ids := map[string]string{}
	for _, name := range r.GetParticipants() {
		ids[name] = "id-of-" + name
	}
	if err := s.Send(&decreev1.ExportResponse{Position: 7, Snapshots: ids, Damaged: f.damaged}); err != nil {
		return err
	}
	select {
	case <-f.lose:
		return refuse(codes.Unavailable, "READ_UNAVAILABLE", "the exported snapshots were closed")
	case <-s.Context().Done():
		close(f.released)
		return nil
	}
}

func TestReadAndExportOutput(t *testing.T) {
	tier.From(t, tier.CI)
	read := []string{"tx", "read", "-b", `orders={"name":"total"}`}
	export := func(args ...string) []string { return append([]string{"tx", "export-snapshots"}, args...) }
	const shown = "position  7\nresult    orders: {\"sum\":[{\"total\":12}]}\n"
	const damage = "warning: these transactions have unresolved damage and may be visible only in part: " + someTxID
	damaged := func(f *fakeReads) { f.damaged = []string{someTxID} }
	rejected := func(f *fakeReads) { f.refusal = refuse(codes.FailedPrecondition, "READ_REJECTED", "no snapshots") }
	for _, tt := range []struct {
		name  string
		setUp func(*fakeReads)
		args  []string
		want  ran // stderr must contain the text, or be empty
	}{
		{"read", nil, read, ran{0, shown, ""}},
		{"read as JSON", nil, append(read, "-o", "json"), ran{0, `{"position":7,"results":{"orders":{"sum":[{"total":12}]}}}` + "\n", ""}},
		{"read with damage", damaged, read, ran{0, shown, damage}},
		{"read rejected", rejected, read, ran{cli.ExitFailed, "", "no snapshots"}},
		{"read unavailable", func(f *fakeReads) { f.refusal = retryInAnHour(refuse(codes.Unavailable, "READ_UNAVAILABLE", "down")) },
			append(read, "--patience", "200ms"), ran{cli.ExitUnavailable, "", "decree: "}},
		{"read without branches", nil, read[:2], ran{cli.ExitUsage, "", "one of --branch, --file is required"}},

		{"variables", nil, export("orders", "eu-stock.1", "--", "sh", "-c", "echo $DECREE_POSITION $DECREE_SNAPSHOT_ORDERS $DECREE_SNAPSHOT_EU_STOCK_1"),
			ran{0, "7 id-of-orders id-of-eu-stock.1\n", ""}},
		{"no shell", nil, export("orders", "--", "echo", "$DECREE_POSITION", "*", "--help"), ran{0, "$DECREE_POSITION * --help\n", ""}},
		{"standard input", nil, export("orders", "--", "cat"), ran{0, "input", ""}},
		{"exit code", nil, export("orders", "--", "sh", "-c", "exit 42"), ran{42, "", ""}},
		{"killed program", nil, export("orders", "--", "sh", "-c", "kill -9 $$"), ran{137, "", ""}},
		{"export with damage", damaged, export("orders", "--", "echo", "ran"), ran{0, "ran\n", damage}},
		{"export rejected", rejected, export("orders", "--", "echo", "ran"), ran{cli.ExitFailed, "", "no snapshots"}},
		{"colliding names", nil, export("a-b", "a_b", "--", "true"), ran{cli.ExitUsage, "", "would share the variable DECREE_SNAPSHOT_A_B"}},
		{"repeated name", nil, export("a", "a", "--", "true"), ran{cli.ExitUsage, "", "named twice"}},
		{"no separator", nil, export("orders", "true"), ran{cli.ExitUsage, "", "then --, then a program"}},
		{"no participant", nil, export("--", "true"), ran{cli.ExitUsage, "", "then --, then a program"}},
		{"no program", nil, export("orders", "--"), ran{cli.ExitUsage, "", "then --, then a program"}},
		{"missing program", nil, export("orders", "--", "./missing"), ran{cli.ExitUsage, "", `cannot run "./missing"`}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFakeReads()
			if tt.setUp != nil {
				tt.setUp(f)
			}
			got := run(t, f.fakeNode, "input", tt.args...)
			if got.exit != tt.want.exit || got.stdout != tt.want.stdout ||
				!strings.Contains(got.stderr, tt.want.stderr) || tt.want.stderr == "" && got.stderr != "" {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}

func TestReadTakesAFileAndFlagsOverrideIt(t *testing.T) {
	const file = `{"branches": [{"participant": "orders", "json": {"name": "total"}}], "timeout": "5s"}`
	for want, flags := range map[time.Duration][]string{5 * time.Second: nil, time.Minute: {"--timeout", "1m"}} {
		f := newFakeReads()
		if got := run(t, f.fakeNode, file, append([]string{"tx", "read", "-f", "-"}, flags...)...); got.exit != cli.ExitOK {
			t.Fatalf("got %+v", got)
		}
		r := asked[*decreev1.ReadRequest](t, f.fakeNode)
		if b := r.GetBranches(); len(b) != 1 || string(b[0].GetPayload()) != `{"name":"total"}` || r.GetTimeout().AsDuration() != want {
			t.Errorf("sent %v, want the file's branch and a timeout of %s", r, want)
		}
	}
}

func TestExportedSnapshotsLastUntilTheProgramEnds(t *testing.T) {
	for _, c := range []struct {
		lost        bool
		programExit string
		exit        int
	}{{false, "0", cli.ExitOK}, {true, "0", cli.ExitUnavailable}, {true, "42", 42}} {
		f, proceed := newFakeReads(), filepath.Join(t.TempDir(), "proceed")
		r := start(t, "tx", "export-snapshots", "orders", "--endpoints", f.serve(t), "--",
			"sh", "-c", `echo started; until [ -e "$0" ]; do sleep 0.02; done; echo finished; exit $1`, proceed, c.programExit)
		r.await("the program to start", func() bool { return r.stdout.String() == "started\n" })
		released := func() bool {
			select {
			case <-f.released:
				return true
			default:
				return false
			}
		}
		if released() {
			t.Fatal("the snapshots were released while the program ran")
		}
		if c.lost {
			close(f.lose)
			r.await("the warning", func() bool { return strings.Contains(r.stderr.String(), "warning: the exported snapshots were closed") })
		}
		if err := os.WriteFile(proceed, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "the command to exit", func() bool { return len(r.ended) > 0 })
		if exit := r.end(); exit != c.exit || r.stdout.String() != "started\nfinished\n" {
			t.Errorf("%+v: exit %d, output %q", c, exit, r.stdout.String())
		}
		if !c.lost {
			poll.Until(t, "the snapshots to be released", released)
		}
	}
}
