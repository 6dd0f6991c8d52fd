package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	"github.com/decree-tx/decree/transport/client"
)

// exportFixture is one node with two PostgreSQL databases, "east" and "west". Their accounts start
// empty and may be overdrawn, so the balances always add up to zero.
type exportFixture struct {
	*testCluster
	server *databases.Server
}

const exportAccounts = 4

func TestExportSnapshots(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	f := exportFixture{startClusterOf(t, localcluster.Config{Nodes: 1}), databases.ForTest(t, databases.Postgres, databases.Options{})}
	for _, name := range []string{"east", "west"} {
		f.must(f.server.Create(t.Context(), name))
		f.must(f.server.Exec(t.Context(), name, fmt.Sprintf(
			"CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account SELECT generate_series(0, %d), 0", exportAccounts-1)))
		dsn := filepath.Join(t.TempDir(), "dsn")
		f.must(os.WriteFile(dsn, []byte(f.server.DSN(name)), 0o600))
		if got := run(t, "participant", "put", name, "--driver", "postgres", "--dsn", "file:"+dsn, "--endpoints", f.Nodes[0].Endpoint,
			"--catalogue", `{"add": {"sql": "UPDATE account SET balance = balance + $2 WHERE id = $1", "params": ["id", "amount"]}}`); got.exit != exitOK {
			t.Fatalf("cannot register %s: %+v", name, got)
		}
	}
	t.Run("DumpsUnderLoadAddUp", f.testDumps)
	t.Run("SignalsReachTheProgram", f.testSignals)
}

// export starts a script under "decree tx export-snapshots". proceed writes a line to its standard
// input, which is closed when the test ends.
func (f exportFixture) export(t *testing.T, script string, args ...string) (cmd *exec.Cmd, proceed func(), output *transcript.Buffer) {
	cmd = exec.CommandContext(t.Context(), build(t, "failpoints"), append([]string{
		"tx", "export-snapshots", "east", "west", "--endpoints", f.Nodes[0].Endpoint, "--patience", poll.Timeout.String(),
		"--", "sh", "-ec", script, "sh"}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // In the foreground of a terminal, decree would not pass on SIGINT.
	output = new(transcript.Buffer)
	cmd.Env, cmd.Stdout, cmd.Stderr = localcluster.Environment(), output, output
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stdin.Close() })
	return cmd, func() { fmt.Fprintln(stdin) }, output
}

func awaitOutput(t *testing.T, output *transcript.Buffer, text string) {
	t.Helper()
	poll.NoError(t, text, func() error {
		if got := output.String(); !strings.Contains(got, text) {
			return fmt.Errorf("the output is %q", got)
		}
		return nil
	})
}

// transfer moves money from east to west until the test ends, and counts the commits.
func (f exportFixture) transfer(t *testing.T) *atomic.Int64 {
	var commits atomic.Int64
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	for id := range exportAccounts {
		writers.Go(func() {
			for t.Context().Err() == nil {
				amount := 1 + rand.N(100)
				add := func(name string, amount int) client.Branch {
					return client.JSONText(name, fmt.Appendf(nil, `{"name": "add", "args": [%d, %d]}`, id, amount))
				}
				r, err := f.Client.Submit(t.Context(), client.Transaction{Branches: []client.Branch{add("east", -amount), add("west", amount)}})
				if err == nil && r.Outcome == client.Committed {
					commits.Add(1)
				}
			}
		})
	}
	return &commits
}

func (f exportFixture) testDumps(t *testing.T) {
	commits, dir := f.transfer(t), t.TempDir()
	awaitCommits := func() {
		want := commits.Load() + 3*exportAccounts
		poll.Until(t, "more transfers to commit", func() bool { return commits.Load() >= want })
	}
	for round := range 2 {
		awaitCommits()
		cmd, proceed, output := f.export(t, `
			pg_dump --snapshot "$DECREE_SNAPSHOT_EAST" -f "$1/east.sql" "$2"
			echo first dump done; read line
			pg_dump --snapshot "$DECREE_SNAPSHOT_WEST" -f "$1/west.sql" "$3"`, dir, f.server.DSN("east"), f.server.DSN("west"))
		awaitOutput(t, output, "first dump done")
		awaitCommits() // Without the snapshots, the second dump would contain these too.
		proceed()
		if err := cmd.Wait(); err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		east, west := f.restoredTotal(t, dir, "east", round), f.restoredTotal(t, dir, "west", round)
		if east+west != 0 || west <= 0 {
			t.Errorf("the restored totals are %d and %d, want opposite amounts other than zero", east, west)
		}
	}
}

func (f exportFixture) restoredTotal(t *testing.T, dir, name string, round int) int {
	ctx, restored := t.Context(), fmt.Sprintf("%s_%d", name, round)
	if err := f.server.Create(ctx, restored); err != nil {
		t.Fatal(err)
	}
	restore := exec.CommandContext(ctx, "psql", "-Xq1", "-v", "ON_ERROR_STOP=1", "-f", filepath.Join(dir, name+".sql"), f.server.DSN(restored))
	if out, err := restore.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	sum, err := f.server.Query(ctx, restored, "SELECT sum(balance) FROM account")
	if err != nil {
		t.Fatal(err)
	}
	total, err := strconv.Atoi(strings.TrimSpace(sum))
	if err != nil {
		t.Fatal(err)
	}
	return total
}

func (f exportFixture) testSignals(t *testing.T) {
	cmd, _, output := f.export(t, `
		n=0; trap 'n=$((n + 1)); echo got INT $n' INT; trap 'echo got TERM; exit 9' TERM
		echo ready; while kill -0 $PPID; do sleep 0.02; done`)
	awaitOutput(t, output, "ready")
	// If decree took an interrupt as other commands do, it would end the program before the next one.
	for n := 1; n <= 3; n++ {
		if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
			t.Fatal(err)
		}
		awaitOutput(t, output, fmt.Sprint("got INT ", n))
	}
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	awaitOutput(t, output, "got TERM")
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 9 {
		t.Errorf("decree ended with %v, want the program's exit code 9\n%s", err, output)
	}
	poll.NoError(t, "the snapshots to be released", func() error {
		open, err := f.server.Query(t.Context(), "east", "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'")
		if err == nil && strings.TrimSpace(open) != "0" {
			err = fmt.Errorf("%s transactions are open", open)
		}
		return err
	})
}
