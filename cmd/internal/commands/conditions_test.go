package commands

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests run every command that uses a cluster with only a follower's address, with a misspelled
// name, without a majority, without any node, and against a node that never responds.

// commandKind says what a command does when the cluster is not available.
type commandKind int

const (
	needsLeader commandKind = iota // it begins with a read, and exits with 6 without a leader
	changes                        // it begins with a change, so it exits with 4 if that gets no response
	local                          // any node can answer it
)

// commandCase is a command line and its expected results. In the line, $NAME is a participant and $NODE a
// member. $DONE, $OPEN and $STUCK are a finished, an open and an undeliverable transaction.
type commandCase struct {
	line string
	kind commandKind
	// exit and says are the result at a follower. If a command needs a database, a restore or another
	// node, a rejection that only the leader can give shows that the request was forwarded.
	exit int
	says string
	// misspelled is the exit code when the variables name nothing. It is checked if the line has any.
	misspelled int
}

var commandCases = []commandCase{
	{line: "audit", kind: local, says: "put participant"},
	{line: "bench --participant $NAME={} --rate 10 --duration 100ms --warmup 0s -o json", says: `"failed":0`, misspelled: 5},
	{line: "cluster accept-keys", kind: changes, says: "now accepted"},
	{line: "cluster add n1 127.0.0.1:1", kind: changes, exit: 1, says: "add node n1"},
	{line: "cluster dismiss lost-log --reason test", says: "nothing to dismiss"},
	{line: "cluster dismiss reconcile --reason test", kind: changes, says: "nothing to dismiss"},
	{line: "cluster group 1 --of 2", kind: changes, exit: 1, says: "group too late"},
	{line: "cluster recovery-report", says: "never been restored"},
	{line: "cluster remove n9", kind: changes, exit: 5, says: "remove node n9"},
	{line: "cluster status", says: "follower"},
	{line: "health", kind: local, says: "is serving"},
	{line: "participant accept-server $NAME --reason test", kind: changes, exit: 1, says: "database", misspelled: 5},
	{line: "participant apply -f participants.yaml", says: "spare"},
	{line: "participant check $NAME", says: "yes", misspelled: 5},
	{line: "participant delete $NAME", kind: changes, says: "is removed", misspelled: 5},
	{line: "participant list", kind: local, says: "failing"},
	{line: "participant pause $NAME", kind: changes, says: "paused", misspelled: 5},
	{line: "participant put other --driver service --config @service.json", kind: changes, says: "is registered"},
	{line: "participant resume $NAME", kind: changes, says: "is not paused", misspelled: 5},
	{line: "participant show $NAME", kind: local, says: "service", misspelled: 5},
	{line: "participant verify $NAME", exit: 1, says: "can be verified", misspelled: 5},
	{line: "snapshot save --force state.snap", says: "as of entry"},
	{line: "snapshot save --force --local local.snap", kind: local, says: "as of entry"},
	{line: "status", says: "All is well"},
	{line: "tx abort $OPEN", kind: changes, says: "aborted", misspelled: 0}, // It makes sure that the txid never runs.
	{line: "tx begin", kind: changes, says: "deadline"},
	{line: "tx commit $OPEN", kind: changes, says: "committed", misspelled: 5},
	{line: "tx decide $OPEN --as aborted --reason test --yes", kind: changes, exit: 1, says: "not lost", misspelled: 1},
	{line: "tx decide $OPEN --as evident --reason test --yes", exit: 1, says: "not lost", misspelled: 1},
	{line: "tx decide --all --as aborted --reason test --yes", says: "no transactions"},
	{line: "tx enlist $OPEN --branch other={}", kind: changes, says: "enlisted", misspelled: 5},
	{line: "tx export-snapshots $NAME -- true", exit: 1, says: "read rejected", misspelled: 5},
	{line: "tx inquire $DONE", kind: changes, says: "committed", misspelled: 3},
	{line: "tx list --participant $NAME", kind: local, says: "committed", misspelled: 0}, // It warns.
	{line: "tx lost-commits --participant $NAME", kind: local, says: "no lost commits", misspelled: 5},
	{line: "tx read --branch $NAME={}", exit: 1, says: "read rejected", misspelled: 5},
	{line: "tx show $DONE", kind: local, says: "committed", misspelled: 5},
	{line: "tx submit --branch $NAME={}", kind: changes, says: "committed", misspelled: 5},
	{line: "tx unresolved"},
	{line: "tx watch $DONE", kind: local, says: "committed", misspelled: keepsWaiting},
	{line: "version", kind: local, says: "ENDPOINT"},

	// These come after status, because they leave deliveries failing.
	{line: "delivery list --participant $NAME", says: "No deliveries match", misspelled: 0}, // It warns.
	{line: "delivery redirect --participant $NAME --from a --to b", says: "0 of 0", misspelled: 5},
	{line: "delivery redirect $STUCK/1 --to b", kind: changes, says: "only messages", misspelled: 5},
	{line: "delivery resend --participant $NAME --yes", says: "0 of 0", misspelled: 5},
	{line: "delivery resend $STUCK/1 --yes", kind: changes, says: "1 of 1", misspelled: 1},
	{line: "delivery resolve --participant $NAME --as decided --reason test --yes", says: "0 of 0", misspelled: 5},
	{line: "delivery resolve $STUCK/1 --as decided --reason test --yes", kind: changes, says: "1 of 1", misspelled: 5},
	{line: "delivery resolve $OPEN/1 --as decided --reason test --yes", kind: changes, exit: 1, says: "not decided", misspelled: 5},
	{line: "delivery retry --participant $NAME", says: "0 of 0", misspelled: 5},
	{line: "delivery retry $STUCK/1", kind: changes, says: "1 of 1", misspelled: 5},
	{line: "delivery retry $DONE/1", kind: changes, says: "already applied", misspelled: 5},
	{line: "delivery retry $DONE/9", kind: changes, exit: 1, says: "no such branch", misspelled: 5},
	{line: "delivery show $STUCK/1", says: "/fail", misspelled: 5},
	{line: "tx resolve $STUCK --branch 1 --as committed --reason test --yes", says: "is resolved", misspelled: 5},
	{line: "cluster transfer-leader $NODE", kind: changes, says: "transferred", misspelled: 5},
}

// keepsWaiting stands for the exit code of a command that warns and waits for the name to appear.
const keepsWaiting = -1

// exemptCommands lists the commands that have no case, by reason.
var exemptCommands = map[string][]string{
	"it uses only local files or a backup store": {
		"cert ca", "cert issue", "cluster recover", "config check", "config print", "context delete", "context list",
		"context put", "context show", "context use", "man", "snapshot inspect", "snapshot restore", "token create", "token show",
	},
	"it only prints text":                        {"help", "completion bash", "completion fish", "completion powershell", "completion zsh"},
	"it is a server":                             {"server", "participant kv", "participant sim", "participant trivial"},
	"it starts its own cluster":                  {"dev"},
	"it is about one node, whichever node leads": {"doctor", "log-level"},
	"it calls a participant or Kubernetes":       {"participant test", "rollout"},
}

func TestEveryCommandHasACaseOrAnExemption(t *testing.T) {
	root, covered := NewRoot(), map[string]bool{}
	for _, c := range commandCases {
		cmd, _, err := root.Find(strings.Fields(c.line))
		if err != nil {
			t.Fatal(err)
		}
		covered[cmd.CommandPath()] = true
	}
	for _, names := range exemptCommands {
		for _, name := range names {
			covered["decree "+name] = true
		}
	}
	var walk func(*cobra.Command)
	walk = func(parent *cobra.Command) {
		for _, cmd := range parent.Commands() {
			isGroup := cmd.HasSubCommands() && !cmd.LocalNonPersistentFlags().HasFlags()
			if cmd.Runnable() && !isGroup && !covered[cmd.CommandPath()] {
				t.Errorf("%s: add it to commandCases, or to exemptCommands if it does not use a cluster", cmd.CommandPath())
			}
			walk(cmd)
		}
	}
	walk(root)
}

func TestEveryCommandOnACluster(t *testing.T) {
	tier.From(t, tier.CI)
	useScratchDirectory(t)
	nodes := startThreeNodes(t)
	// The attempts are repeated, because followers lag and a busy machine can cause an election.
	t.Run("at a follower", func(t *testing.T) {
		for _, c := range commandCases {
			poll.NoError(t, c.line, func() error {
				id, at := nodes.follower(t)
				return runAt(t, at, prepare(t, id, at, c.line)).expect(c.says, c.exit)
			})
		}
	})
	t.Run("with a misspelled name", func(t *testing.T) {
		_, at := nodes.follower(t)
		for _, c := range commandCases {
			if c.misspelled == keepsWaiting {
				start(t, argsAt(at, misspell(t, c.line))...).awaitWarning("does not know")
			} else if strings.Contains(c.line, "$") {
				says := ""
				if strings.Contains(c.line, "$NAME") {
					says = "ordres"
				}
				poll.NoError(t, c.line, func() error { return runAt(t, at, misspell(t, c.line)).expect(says, c.misspelled) })
			}
		}
	})
	t.Run("without a majority", func(t *testing.T) {
		id, at := nodes.follower(t)
		done := prepare(t, id, at, "$DONE")
		fill := strings.NewReplacer("$NAME", "orders", "$DONE", done).Replace
		mustWrite(t, "participants.yaml", "added: {driver: sim}\n")
		nodes.stopAllBut(t, id)
		start(t, argsAt(at, "tx watch")...).awaitWarning("waiting for a leader")
		eachCase(t, func(c commandCase) error {
			if c.kind == local {
				return runAt(t, at, fill(c.line)).expect(c.says, cli.ExitOK)
			}
			// The outcome is unknown if the timeout comes before the node's rejection.
			return runAt(t, at, strings.ReplaceAll(misspell(t, c.line), "ordres", "orders")+shortTimeout).expect("", cli.ExitUnavailable, cli.ExitUnknown)
		})
	})
}

func TestEveryCommandFailsWithoutANode(t *testing.T) {
	tier.From(t, tier.CI)
	useScratchDirectory(t)
	at := ports.ForTest(t)
	eachCase(t, func(c commandCase) error {
		return runAt(t, at, misspell(t, c.line)+shortTimeout).expect(at, cli.ExitUnavailable)
	})
}

func TestEveryCommandGivesUpOnASilentNode(t *testing.T) {
	tier.From(t, tier.CI)
	useScratchDirectory(t)
	eachCase(t, func(c commandCase) error {
		var received atomic.Bool
		at := serveStreams(t, func(method string, stream grpc.ServerStream) error {
			if strings.HasSuffix(method, "/SubmitMany") {
				return errDenied
			}
			if strings.HasPrefix(method, "/decree.") {
				received.Store(true)
			}
			<-stream.Context().Done()
			return stream.Context().Err()
		})
		got := runAt(t, at, misspell(t, c.line)+shortTimeout)
		switch {
		case slices.Contains([]string{"health", "version", "status", "cluster status"}, c.line): // Their check has failed.
			return got.expect("", cli.ExitFailed, cli.ExitUnavailable)
		case c.kind != changes:
			return got.expect("", cli.ExitUnavailable)
		case received.Load():
			return got.expect("", cli.ExitUnknown)
		default:
			return got.expect("", cli.ExitUnavailable, cli.ExitUnknown)
		}
	})
}

// shortTimeout is for command lines that cannot succeed, however long they wait.
const shortTimeout = " --request-timeout=400ms"

// eachCase checks all cases concurrently, so that their timeouts overlap.
func eachCase(t *testing.T, check func(commandCase) error) {
	var checks sync.WaitGroup
	for _, c := range commandCases {
		checks.Go(func() {
			if err := check(c); err != nil {
				t.Errorf("decree %s: %v", c.line, err)
			}
		})
	}
	checks.Wait()
}

// useScratchDirectory changes to a directory with the configurations of two services. Unlike sim, a service
// keeps working after an election. The one in failing.json rejects every delivery.
func useScratchDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/fail" {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	t.Cleanup(service.Close)
	settings := func(path string) string {
		return fmt.Sprintf(`"url": %q, "keeps_keys": "24h", "commit": {"post": %q}`, service.URL, path)
	}
	mustWrite(t, "service.json", "{"+settings("/send")+"}")
	mustWrite(t, "failing.json", "{"+settings("/fail")+"}")
	mustWrite(t, "participants.yaml", `{"spare": {"driver": "service", `+settings("/send")+"}}")
}

// argsAt splits a line and adds the endpoint. It moves "-- PROGRAM" behind all flags.
func argsAt(endpoint, line string) []string {
	args := append(strings.Fields(line), "--endpoints", endpoint)
	if i := slices.Index(args, "--"); i >= 0 {
		return slices.Concat(args[:i], args[i+2:], args[i:i+2])
	}
	return args
}

// runAt runs a command line against one endpoint, and fails the test if it hangs.
func runAt(t *testing.T, endpoint, line string) ran {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	got := runContext(ctx, "", argsAt(endpoint, line)...)
	if ctx.Err() != nil {
		t.Errorf("decree %s did not exit", line)
	}
	return got
}

// succeedAt repeats a command line until it succeeds, and returns its output.
func succeedAt(t *testing.T, endpoint, line string) string {
	t.Helper()
	var got ran
	poll.NoError(t, line, func() error {
		got = runAt(t, endpoint, line)
		return got.expect("", cli.ExitOK)
	})
	return strings.TrimSpace(got.stdout)
}

// expect checks that the output contains a text, and that the exit code is one of exits.
func (r ran) expect(text string, exits ...int) error {
	output := r.stdout + r.stderr
	if !slices.Contains(exits, r.exit) || !strings.Contains(output, text) || r.exit != cli.ExitOK && output == "" {
		return fmt.Errorf("exit %d, want %v and %q in:\n%s", r.exit, exits, text, output)
	}
	return nil
}

func (r *running) awaitWarning(text string) {
	r.t.Helper()
	r.await(text, func() bool { return strings.Contains(r.stderr.String(), text) })
}

// misspell replaces the variables of a line with names that do not exist.
func misspell(t *testing.T, line string) string {
	txid := mustTxID(t)
	return strings.NewReplacer("$NAME", "ordres", "$NODE", "n9", "$DONE", txid, "$OPEN", txid, "$STUCK", txid).Replace(line)
}

// prepare creates what the variables of a line stand for, and replaces them.
func prepare(t *testing.T, id, at, line string) string {
	t.Helper()
	if strings.Contains(line, "$") {
		succeedAt(t, at, "participant put orders --driver service --config @service.json")
	}
	txid := mustTxID(t)
	switch {
	case strings.Contains(line, "$DONE"):
		txid = submitAt(t, at, "orders")
		succeedAt(t, at, "tx watch "+txid)
	case strings.Contains(line, "$STUCK"):
		txid = submitAt(t, at, "failing")
	case strings.Contains(line, "$OPEN"):
		succeedAt(t, at, "tx begin --txid "+txid)
		runAt(t, at, "tx enlist --branch orders={} "+txid)
	}
	return strings.NewReplacer("$NAME", "orders", "$NODE", id, "$DONE", txid, "$OPEN", txid, "$STUCK", txid).Replace(line)
}

// submitAt commits a transaction at a participant and returns its txid.
func submitAt(t *testing.T, endpoint, participant string) string {
	t.Helper()
	return strings.Fields(succeedAt(t, endpoint, "tx submit --branch "+participant+"={}"))[1]
}

// threeNodes is a cluster in this process, by node ID. Its participant "failing" rejects every delivery.
type threeNodes map[string]clusterNode

type clusterNode struct {
	singleNode
	server *running
}

func startThreeNodes(t *testing.T) threeNodes {
	nodes := threeNodes{}
	var peers []string
	for _, id := range []string{"n1", "n2", "n3"} {
		nodes[id] = clusterNode{singleNode: newSingleNode(t)}
		peers = append(peers, id+"="+nodes[id].raft)
	}
	for id, n := range nodes {
		n.server = start(t, "server", "--node-id", id, "--data-dir", n.dir, "--peers", strings.Join(peers, ","), "--log-level", "error",
			"--raft-addr", n.raft, "--grpc-addr", n.grpc, "--http-addr", n.http)
		nodes[id] = n
	}
	succeedAt(t, nodes["n1"].grpc, "participant put failing --driver service --config @failing.json")
	return nodes
}

func (nodes threeNodes) follower(t *testing.T) (id, endpoint string) {
	if id = "n1"; succeedAt(t, nodes[id].grpc, "cluster status -q") == id {
		id = "n2"
	}
	return id, nodes[id].grpc
}

// stopAllBut returns when the remaining node has noticed that there is no leader.
func (nodes threeNodes) stopAllBut(t *testing.T, remaining string) {
	for id, n := range nodes {
		if id != remaining {
			n.server.end()
		}
	}
	poll.NoError(t, "the loss of the leader", func() error {
		return runAt(t, nodes[remaining].grpc, "cluster status").expect("none", cli.ExitUnavailable)
	})
}

// serveStreams runs a gRPC server with one handler for all methods until the test ends.
func serveStreams(t *testing.T, handle func(method string, stream grpc.ServerStream) error) (endpoint string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Error(err)
		return ""
	}
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		return handle(method, stream)
	}))
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(l) })
	t.Cleanup(func() {
		s.Stop()
		serving.Wait()
	})
	return l.Addr().String()
}
