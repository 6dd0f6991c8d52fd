package commands

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests check the requests that client commands send, and their text output, JSON output and
// exit codes.

const someTxID = "01890a5d-ac96-774b-bcce-b302099a8057"

var (
	committed = &decreev1.Result{Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Delivered: true}
	aborted   = &decreev1.Result{
		Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_ABORTED, Delivered: true,
		Reason: &decreev1.AbortReason{
			Code: decreev1.AbortCode_ABORT_CODE_VOTE, Branch: 1, Participant: "bank-a", Detail: "alice has 10",
		},
	}
)

func TestOutcomes(t *testing.T) {
	tier.From(t, tier.CI)
	submit := []string{"tx", "submit", "--branch", `bank-a={"a":1}`}
	tests := []struct {
		name string
		node *fakeNode
		args []string
		want ran // stderr is matched as a substring
	}{
		{
			"committed", &fakeNode{result: committed}, submit,
			ran{cli.ExitOK, "txid       " + someTxID + "\noutcome    committed\ndelivered  yes\n", ""},
		},
		{
			"committed, in JSON", &fakeNode{result: committed}, append(submit, "-o", "json"),
			ran{cli.ExitOK, `{"txid":"` + someTxID + `","outcome":"OUTCOME_COMMITTED","delivered":true,"damage":"RECEIPT_UNSPECIFIED"}` + "\n", ""},
		},
		{
			"committed, not delivered",
			&fakeNode{result: &decreev1.Result{Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_COMMITTED}}, submit,
			ran{cli.ExitOK, "txid       " + someTxID + "\noutcome    committed\ndelivered  not to every branch yet; the cluster keeps retrying\n", ""},
		},
		{
			"aborted", &fakeNode{result: aborted}, submit,
			ran{cli.ExitAborted, "txid       " + someTxID + "\noutcome    aborted\ndelivered  yes\nreason     vote by \"bank-a\": alice has 10\nretry      no\n", ""},
		},
		{
			"abort was asked for", &fakeNode{result: aborted}, []string{"tx", "abort", someTxID},
			ran{cli.ExitOK, "txid       " + someTxID + "\noutcome    aborted\ndelivered  yes\nreason     vote by \"bank-a\": alice has 10\nretry      no\n", ""},
		},
		{
			"damaged",
			&fakeNode{result: &decreev1.Result{
				Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Delivered: true,
				Damage: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT,
			}}, submit,
			ran{cli.ExitDamaged, "txid       " + someTxID + "\noutcome    committed\ndelivered  yes\ndamage     heuristic abort\n", "warning: the transaction is damaged"},
		},
		{
			"still running", &fakeNode{result: &decreev1.Result{Txid: someTxID}}, []string{"tx", "inquire", someTxID},
			ran{cli.ExitUnknown, "txid       " + someTxID + "\noutcome    undecided\ndelivered  no\n", ""},
		},
		{
			"outcome unknown", &fakeNode{refusal: refuse(codes.Unknown, "OUTCOME_UNKNOWN", "leadership was lost")},
			append(submit, "--txid", someTxID, "--patience", "500ms"),
			ran{cli.ExitUnknown, "", "to find out the outcome, run decree tx inquire " + someTxID},
		},
		{
			"no such transaction", &fakeNode{refusal: refuse(codes.NotFound, "NOT_FOUND", "no such transaction")},
			[]string{"tx", "show", someTxID},
			ran{cli.ExitNotFound, "", "decree: no such transaction (not found)"},
		},
		{
			"refused", &fakeNode{refusal: refuse(codes.FailedPrecondition, "SEALED", "it takes no more branches")},
			[]string{"tx", "enlist", someTxID, "--external", "db"},
			ran{cli.ExitFailed, "", "decree: it takes no more branches (sealed)"},
		},
		{
			"refused, in JSON", &fakeNode{refusal: refuse(codes.AlreadyExists, "TXID_REUSED", "other content")},
			append(submit, "-o", "json"),
			ran{cli.ExitFailed, "", `"reason":"TXID_REUSED","txid":"` + someTxID + `","exit":1}`},
		},
		{
			"no leader", &fakeNode{refusal: retryInAnHour(refuse(codes.Unavailable, "NOT_LEADER", "no leader"))},
			append(submit, "--patience", "500ms"),
			ran{cli.ExitUnavailable, "", "no leader"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := run(t, tt.node, "", tt.args...)
			// On a busy machine the time limit can pass before the node's first answer arrives.
			for limit := time.Second; slices.Contains(tt.args, "--patience") && !strings.Contains(got.stderr, tt.want.stderr) && limit < waitTimeout; limit *= 2 {
				got = run(t, tt.node, "", append(tt.args, "--patience", limit.String())...)
			}
			if got.exit != tt.want.exit {
				t.Errorf("exit code %d, want %d; stderr: %s", got.exit, tt.want.exit, got.stderr)
			}
			if got.stdout != tt.want.stdout {
				t.Errorf("stdout:\n%s\nwant:\n%s", got.stdout, tt.want.stdout)
			}
			if !strings.Contains(got.stderr, tt.want.stderr) || tt.want.stderr == "" && got.stderr != "" {
				t.Errorf("stderr %q, want %q in it", got.stderr, tt.want.stderr)
			}
		})
	}
}

// Usage errors must be reported before any request is sent, so this test has no cluster.
func TestUsage(t *testing.T) {
	tier.From(t, tier.CI)
	tests := []struct {
		args []string
		want string
	}{
		{[]string{"nonsense"}, `unknown command "nonsense" for "decree"`},
		{[]string{"tx", "submti"}, "did you mean submit?"},
		{[]string{"tx", "show"}, "missing TXID"},
		{[]string{"tx", "submit", "--nonsense"}, "unknown flag"},
		{[]string{"tx", "submit", "--brnach", "x"}, "unknown flag --brnach; did you mean --branch?"},
		{[]string{"tx", "submit", "-z"}, "unknown flag -z"},
		{[]string{"tx", "submit", "--txid"}, "--txid requires a value"},
		{[]string{"tx", "list", "--limit", "many"}, `--limit "many": must be an integer`},
		{[]string{"tx", "list", "--damaged=maybe"}, `--damaged "maybe": must be true or false`},
		{[]string{"tx", "show", "a", "b"}, `too many arguments, starting at "b"`},
		{[]string{"tx", "list", "a"}, `too many arguments, starting at "a"`},
		{[]string{"tx", "show"}, "decree tx show TXID"},
		{[]string{"tx", "list", "--color", "pink"}, `--color "pink": must be auto, always or never`},
		{[]string{"tx", "submit", "-o", "xml"}, `--output "xml": must be table or json`},
		{[]string{"tx", "submit", "--branch", "bank-a"}, "--branch bank-a: expected participant=content"},
		{[]string{"tx", "submit", "--branch", "bank-a={"}, "--branch bank-a: line 1, column 2: not JSON: it ends too early"},
		{[]string{"tx", "submit", "--branch", "bank-a={} {}"}, "unexpected data after"},
		{[]string{"tx", "submit", "--branch", `bank-a={"a":1,"a":5}`}, "--branch bank-a: line 1, column 8: a: duplicate key"},
		{[]string{"tx", "submit", "--branch", `bank-a={"a":"done \ud83d"}`}, `column 12: a: \ud83d is an unpaired surrogate`},
		{[]string{"tx", "submit", "--branch", "bank-a={\"a\":\"M\xe4rz\"}"}, "column 8: not UTF-8"},
		{[]string{"tx", "submit", "--branch", "bank-a=@~bob/x.json"}, "~bob is not expanded here"},
		{[]string{"tx", "abort", someTxID, "--reason", "M\xe4rz"}, "not UTF-8"},
		{[]string{"tx", "submit", "-f", "~bob/x.json"}, "~bob is not expanded here"},
		{[]string{"tx", "submit", "--branch", "bank-a=@nowhere.json"}, "nowhere.json"},
		{[]string{"tx", "submit", "--branch", "a=x", "--branch", "b=y"}, "2 problems"},
		{[]string{"tx", "submit", "--branch", "a={}", "-f", "x"}, "cannot be used together"},
		{[]string{"tx", "submit", "--wait", "forever"}, "must be delivery or decision"},
		{[]string{"tx", "submit", "--timeout", "soon"}, `--timeout "soon": want a duration`},
		{[]string{"tx", "submit", "--timeout", "5"}, `--timeout "5": want a duration with its unit, such as 5s`},
		{[]string{"tx", "submit", "--patience", "-1s", "--branch", "a={}"}, "--patience -1s"},
		{[]string{"tx", "submit", "-f", "-"}, "-: empty: want JSON"},
		{[]string{"tx", "list", "--endpoints", "nowhere"}, `endpoint "nowhere" must have the form host:port`},
		{[]string{"tx", "list", "--state", "lost"}, `--state "lost": must be one of active, preparing`},
		{[]string{"tx", "list", "--limit", "0"}, "--limit 0"},
		{[]string{"tx", "list", "--since", "yesterday"}, `--since "yesterday": expected an age`},
		{[]string{"tx", "list", "--since", "-5m"}, "is in the future"},
		{[]string{"tx", "list", "--since", "5m", "--before", "10m"}, "nothing can match"},
		{[]string{"tx", "list", "--unfinished", "--state", "aborted"}, "cannot be used together"},
		{[]string{"tx", "enlist", someTxID}, "nothing to enlist"},
		{[]string{"tx", "commit", someTxID, "--vote", "1=maybe"}, `--vote "1=maybe": expected branch=vote`},
		{[]string{"tx", "commit", someTxID, "--vote", "0=commit"}, `--vote "0=commit": expected branch=vote`},
		{[]string{"participant", "put", "x"}, "one of --target, --url, --driver is required"},
		{[]string{"participant", "put", "x", "--driver", "sim", "--config", "[]"}, "--config: line 1, column 1: must be an object"},
		{[]string{"participant", "put", "x", "--driver", "postgres", "--dsn", "postgres://bob:hunter2@db/x"}, "not the secret itself"},
		{[]string{"participant", "put", "x", "--driver", "postgres", "--dsn", "env:X", "--config", `{"dsn":"env:Y"}`}, `"dsn" is set both in --config and by a flag`},
		{[]string{"participant", "put", "x", "--driver", "postgres", "--dsn", "env:X", "--catalogue", "[]"}, "--catalogue: line 1, column 1: must be an object"},
		{[]string{"participant", "put", "x", "--url", "https://a", "--target", "a:1"}, "cannot be used together"},
		{[]string{"cluster", "status", "--watch", "--interval", "1ms"}, "--interval 1ms: must be at least 100ms"},
		{[]string{"cluster", "status", "--watch", "-q"}, "cannot be used together"},
		{[]string{"cluster", "add", "n4"}, "missing RAFT-ADDRESS"},
	}
	for _, tt := range tests {
		t.Run(strings.Join(tt.args, " "), func(t *testing.T) {
			got := run(t, nil, "", tt.args...)
			if got.exit != cli.ExitUsage || !strings.Contains(got.stderr, tt.want) {
				t.Errorf("exit %d, want %d; stderr %q, want %q in it", got.exit, cli.ExitUsage, got.stderr, tt.want)
			}
			if got.stdout != "" {
				t.Errorf("stdout says %q", got.stdout)
			}
		})
	}
}

// A branch must reach the cluster as the same bytes whether it comes from a flag, a payload file or
// a transaction file. As in the HTTP API, keys are sorted and numbers are unchanged.
func TestFlagsAndFilesSendTheSamePayload(t *testing.T) {
	const messy = `{ "b": 12345678901234567890, "a": "<x>" }`
	const want = `{"a":"<x>","b":12345678901234567890}`
	dir := t.TempDir()
	branch, whole := filepath.Join(dir, "branch.json"), filepath.Join(dir, "tx.json")
	mustWrite(t, branch, messy)
	mustWrite(t, whole, `{"branches":[{"participant":"p","json":`+messy+`}],"timeout":"5s","wait":"WAIT_DECISION"}`)

	tests := []struct {
		name, stdin string
		args        []string
	}{
		{"inline", "", []string{"--branch", "p=" + messy, "--timeout", "5 s", "--wait", "decision"}},
		{"from a file", "", []string{"--branch", "p=@" + branch, "--timeout", "5s", "--wait", "decision"}},
		{"from stdin", messy, []string{"--branch", "p=@-", "--timeout", "5s", "--wait", "decision"}},
		{"as bytes", "", []string{"--branch-bytes", "p=" + want, "--timeout", "5s", "--wait", "decision"}},
		{"a transaction file", "", []string{"-f", whole}},
		{"a flag wins over the file", "", []string{"-f", whole, "--timeout", "5s", "--wait", "decision", "--txid", someTxID}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			node := &fakeNode{result: committed}
			if got := run(t, node, tt.stdin, append([]string{"tx", "submit"}, tt.args...)...); got.exit != cli.ExitOK {
				t.Fatalf("exit %d: %s", got.exit, got.stderr)
			}
			sent := asked[*decreev1.SubmitRequest](t, node)
			if got := string(sent.GetBranches()[0].GetPayload()); got != want {
				t.Errorf("sent %s, want %s", got, want)
			}
			if got := string(sent.GetBranches()[0].GetWrittenJson()); got != messy && tt.name != "as bytes" {
				t.Errorf("sent written_json %s, want %s", got, messy)
			}
			if sent.GetTimeout().AsDuration().String() != "5s" || sent.GetWait() != decreev1.Wait_WAIT_DECISION || sent.GetTxid() == "" {
				t.Errorf("sent %v", sent)
			}
		})
	}
}

func TestInvalidTransactionFileIsRejected(t *testing.T) {
	for content, want := range map[string]string{
		`{"branchs":[]}`:   "branchs: unknown field",
		`{"timeout":"5"}`:  `timeout: "5": want a duration`,
		`{"wait":"maybe"}`: "wait: must be one of decision, delivery",
		`{} {}`:            "unexpected data after",
		`{"branches":[{"participant":"p","json":{},"payload":"AA=="}]}`: "branches[0].payload: cannot be combined with json",
	} {
		got := run(t, nil, content, "tx", "submit", "-f", "-")
		if got.exit != cli.ExitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("%s: exit %d, stderr %q; want %q in it", content, got.exit, got.stderr, want)
		}
	}
}

// TestUntrustedTextIsEscaped shows a reason that tries to clear the terminal
// and to fake a line.
func TestUntrustedTextIsEscaped(t *testing.T) {
	evil := &decreev1.Result{
		Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_ABORTED, Delivered: true,
		Reason: &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Detail: "no\x1b[2J\noutcome    committed\u202e ünïcode is fine"},
	}
	got := run(t, &fakeNode{result: evil}, "", "tx", "inquire", someTxID)
	want := `no\x1b[2J\noutcome    committed\u202e ünïcode is fine`
	if !strings.Contains(got.stdout, want) || strings.Count(got.stdout, "\n") != 5 {
		t.Errorf("stdout %q, want %q in its fourth line", got.stdout, want)
	}
	refused := run(t, &fakeNode{refusal: refuse(codes.InvalidArgument, "INVALID_REQUEST", "bad\r\x00name")}, "", "tx", "inquire", someTxID)
	if !strings.Contains(refused.stderr, `bad\r\x00name`) {
		t.Errorf("stderr %q", refused.stderr)
	}
}

// SQL in a server's error must be printed so that it can be pasted, but none of its lines may look
// like decree's own output. In JSON it is one string.
func TestErrorsKeepTheirLineBreaks(t *testing.T) {
	const sql = "run this: CREATE TABLE t (\n\tn int\x1b[2J\n)"
	node := &fakeNode{refusal: refuse(codes.FailedPrecondition, "PARTICIPANT_UNFIT", sql)}
	got := run(t, node, "", "participant", "check", "money")
	if want := "decree: run this: CREATE TABLE t (\n  \tn int\\x1b[2J\n  )\n"; got.stderr != want {
		t.Errorf("stderr %q, want %q", got.stderr, want)
	}
	var told struct{ Error string }
	inJSON := run(t, node, "", "participant", "check", "money", "-o", "json")
	if err := json.Unmarshal([]byte(inJSON.stderr), &told); err != nil || told.Error != sql {
		t.Errorf("JSON %q (%v)", told.Error, err)
	}
}

func TestResultNamesUnacknowledgedParticipants(t *testing.T) {
	pending := &decreev1.Result{Txid: someTxID, Outcome: decreev1.Outcome_OUTCOME_ABORTED, Owed: &decreev1.Owed{Participants: []string{"bank-a", "money"}}}
	if got := run(t, &fakeNode{result: pending}, "", "tx", "inquire", someTxID); !strings.Contains(got.stdout, "delivered  not to bank-a, money yet") {
		t.Errorf("stdout %q", got.stdout)
	}
	if got := run(t, &fakeNode{result: pending}, "", "tx", "inquire", someTxID, "-o", "json"); !strings.Contains(got.stdout, `"owed":{"participants":["bank-a","money"]}`) {
		t.Errorf("stdout %q", got.stdout)
	}
}

func someTransaction() *decreev1.Transaction {
	stamp := func(index, seconds int64) *decreev1.Stamp {
		return &decreev1.Stamp{Index: uint64(index), Epoch: 3, Time: &timestamppb.Timestamp{Seconds: 1_700_000_000 + seconds}}
	}
	return &decreev1.Transaction{
		Txid: someTxID, State: decreev1.State_STATE_COMMITTING, Timeout: durationpb.New(15e9),
		Staged: stamp(10, 0), Decided: stamp(11, 1),
		Branches: []*decreev1.Branch{
			{Number: 1, Participant: "bank-a", Vote: decreev1.Vote_VOTE_COMMIT, Receipt: decreev1.Receipt_RECEIPT_DONE},
			{Number: 2, Participant: "courier", Vote: decreev1.Vote_VOTE_READ_ONLY, Attempts: 7, LastError: "down\n"},
		},
	}
}

func TestShow(t *testing.T) {
	t.Setenv("TZ", "UTC") // of no effect once time is in use, hence the loose match
	got := run(t, &fakeNode{transaction: someTransaction()}, "", "tx", "show", someTxID)
	for _, want := range []string{
		"state    committing (committed, delivery pending)\n",
		"kind     one-shot\n", "timeout  15s\n", "(entry 11, epoch 3)\n",
		"1       bank-a       commit     done            -  -     -\n",
		"2       courier      read-only  -               7  -     down\\n\n",
	} {
		if !strings.Contains(got.stdout, want) {
			t.Errorf("%q is not in:\n%s", want, got.stdout)
		}
	}
}

func TestListAndWatch(t *testing.T) {
	one, two := someTransaction(), someTransaction()
	two.State = decreev1.State_STATE_ABORTED
	two.Reason = aborted.GetReason()
	all := []*decreev1.Transaction{one, two}

	node := &fakeNode{list: all}
	got := run(t, node, "", "tx", "list", "--state", "committing,aborted", "--participant", "bank-a", "--limit", "1")
	if got.exit != cli.ExitOK || !strings.Contains(got.stdout, "committing  bank-a,courier") || !strings.Contains(got.stdout, "... and more") {
		t.Errorf("exit %d, stdout:\n%s", got.exit, got.stdout)
	}
	sent := asked[*decreev1.ListRequest](t, node)
	if len(sent.GetStates()) != 2 || sent.GetStates()[1] != decreev1.State_STATE_ABORTED || sent.GetParticipant() != "bank-a" {
		t.Errorf("asked for %v", sent)
	}

	var page struct {
		Transactions []struct{ Txid, State string }
	}
	listed := run(t, &fakeNode{list: all}, "", "tx", "list", "-o", "json")
	if err := json.Unmarshal([]byte(listed.stdout), &page); err != nil || len(page.Transactions) != 2 || page.Transactions[1].State != "STATE_ABORTED" {
		t.Errorf("JSON %s (%v)", listed.stdout, err)
	}

	watched := run(t, &fakeNode{events: all}, "", "tx", "watch", someTxID)
	lines := strings.Split(strings.TrimSpace(watched.stdout), "\n")
	if watched.exit != cli.ExitOK || len(lines) != 2 || !strings.HasSuffix(lines[1], "aborted     vote by bank-a: alice has 10") {
		t.Errorf("exit %d, stdout:\n%s", watched.exit, watched.stdout)
	}
	inJSON := run(t, &fakeNode{events: all}, "", "tx", "watch", "-o", "json")
	if strings.Count(inJSON.stdout, "\n") != 2 {
		t.Errorf("want an object a line, got:\n%s", inJSON.stdout)
	}
}

// Every stream is interrupted. The command must warn once about missed changes, and give up after
// the request timeout.
func TestWatchReconnectsUntilTheTimeout(t *testing.T) {
	tier.From(t, tier.CI)
	node := &fakeNode{events: []*decreev1.Transaction{someTransaction()}, refusal: refuse(codes.Unavailable, "SHUTTING_DOWN", "the node stops")}
	// The command takes a slow attempt for a stream that worked, and then rightly warns again. Only a
	// run without such a stall shows that it warns once.
	poll.NoError(t, "a watch whose attempts all fail promptly", func() error {
		got := run(t, node, "", "tx", "watch", "--patience", "600ms")
		if got.exit != cli.ExitUnavailable || strings.Count(got.stdout, someTxID) < 2 ||
			strings.Count(got.stderr, "changes are missed until it resumes: the node stops") != 1 {
			return fmt.Errorf("%+v", got)
		}
		return nil
	})
	one := run(t, &fakeNode{refusal: refuse(codes.NotFound, "NOT_FOUND", "no such transaction")}, "", "tx", "watch")
	if one.exit != cli.ExitNotFound {
		t.Errorf("refused: %+v", one)
	}
}

func TestInteractive(t *testing.T) {
	node := &fakeNode{}
	begun := run(t, node, "", "tx", "begin", "-q", "--timeout", "2m")
	txid := strings.TrimSpace(begun.stdout)
	if len(txid) != len(someTxID) || asked[*decreev1.BeginRequest](t, node).GetTxid() != txid {
		t.Errorf("begin -q printed %q", begun.stdout)
	}
	node = &fakeNode{}
	if got := run(t, node, "", "tx", "enlist", txid, "--external", "db"); got.stdout != "branch 2 enlisted (cluster c1, epoch 3)\n" {
		t.Errorf("enlist: %+v", got)
	}
	if sent := asked[*decreev1.EnlistRequest](t, node); !sent.GetExternal() || sent.GetBranch().GetParticipant() != "db" {
		t.Errorf("enlisted %v", sent)
	}
	node = &fakeNode{result: committed}
	if got := run(t, node, "", "tx", "commit", txid, "--vote", "2=read-only"); got.exit != cli.ExitOK {
		t.Errorf("commit: %+v", got)
	}
	if votes := asked[*decreev1.CommitRequest](t, node).GetVotes(); len(votes) != 1 || votes[0].GetVote() != decreev1.Vote_VOTE_READ_ONLY {
		t.Errorf("votes %v", votes)
	}
}

// TestClusterStatus asks two nodes, of which one is down.
func TestClusterStatus(t *testing.T) {
	tier.From(t, tier.CI)
	node := &fakeNode{status: &decreev1.StatusResponse{
		Cluster: "c1", Node: "n1", Leader: "n1", Epoch: 4, AppliedIndex: 20, Entries: 9, Version: "v1",
		Nodes: []*decreev1.Node{
			{Id: "n1", RaftAddress: "127.0.0.1:7301", Voter: true, Leader: true},
			{Id: "n2", RaftAddress: "127.0.0.1:7302", Voter: true},
		},
	}}
	down := ports.ForTest(t)
	both := "--endpoints=" + node.serve(t) + "," + down

	got := run(t, nil, "", "cluster", "status", both)
	columns := strings.Join(strings.Fields(got.stdout), " ") // Column widths depend on the ports.
	for _, want := range []string{"leader n1", "n1 leader 127.0.0.1:7301", "n2 follower 127.0.0.1:7302", down + " - - - - cannot connect"} {
		if got.exit != cli.ExitOK || !strings.Contains(columns, want) {
			t.Errorf("exit %d, %q is not in:\n%s", got.exit, want, got.stdout)
		}
	}
	if got := run(t, nil, "", "cluster", "status", "-q", both); got.stdout != "n1\n" {
		t.Errorf("status -q: %+v", got)
	}
	var report struct {
		Leader string
		Nodes  []struct{ Endpoint, Error string }
	}
	inJSON := run(t, nil, "", "cluster", "status", "-o", "json", both)
	if err := json.Unmarshal([]byte(inJSON.stdout), &report); err != nil || report.Leader != "n1" || report.Nodes[1].Error == "" {
		t.Errorf("JSON %s (%v)", inJSON.stdout, err)
	}
	late := &fakeNode{status: &decreev1.StatusResponse{Cluster: "c1", Node: "n2", Leader: "n1", Epoch: 4, AppliedIndex: 12}}
	withLate := "--endpoints=" + node.serve(t) + "," + late.serve(t)
	if got := run(t, nil, "", "cluster", "status", withLate); !strings.Contains(got.stdout, "n2    catching up  127.0.0.1:7302") {
		t.Errorf("a node that lacks eight entries:\n%s", got.stdout)
	}
	if got := run(t, nil, "", "cluster", "status", "-o", "json", withLate); !strings.Contains(got.stdout, `"behind":8`) {
		t.Errorf("the same as JSON:\n%s", got.stdout)
	}
	if got := run(t, nil, "", "cluster", "status", "--endpoints", down); got.exit != cli.ExitUnavailable || !strings.Contains(got.stderr, "is a cluster running") {
		t.Errorf("status of an unreachable cluster: %+v", got)
	}
	leaderless := &fakeNode{status: &decreev1.StatusResponse{Node: "n1"}}
	if got := run(t, leaderless, "", "cluster", "status"); got.exit != cli.ExitUnavailable || !strings.Contains(got.stdout, "leader        none\n") {
		t.Errorf("status without a leader: %+v", got)
	}
}

// The server reports several violations, and its message repeats the first.
func TestEachViolationIsPrintedOnce(t *testing.T) {
	st, err := status.New(codes.InvalidArgument, "branches: at least one").WithDetails(
		&errdetails.ErrorInfo{Domain: "decree", Reason: "EMPTY_TRANSACTION"},
		&errdetails.BadRequest{FieldViolations: []*errdetails.BadRequest_FieldViolation{
			{Field: "branches", Description: "at least one"}, {Field: "timeout", Description: "is negative"},
		}},
	)
	if err != nil {
		t.Fatal(err)
	}
	got := run(t, &fakeNode{refusal: st.Err()}, "", "tx", "submit")
	if want := "decree: 2 problems:\n  branches: at least one\n  timeout: is negative\n" +
		"  add a branch with --branch NAME='{...}' (on tx submit or tx enlist), or read the transaction from a file with --file\n"; got.stderr != want || got.exit != cli.ExitFailed {
		t.Errorf("exit %d, stderr %q, want %q", got.exit, got.stderr, want)
	}
}

func TestOutputWriteErrorFailsTheCommand(t *testing.T) {
	var stderr strings.Builder
	exit := Run(t.Context(), []string{"version"}, nil, fullDisk{}, &stderr)
	if exit != cli.ExitFailed || !strings.Contains(stderr.String(), errFull.Error()) {
		t.Errorf("exit %d, stderr %q", exit, stderr.String())
	}
}

var errFull = errors.New("no space left on device")

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errFull }

func TestHelpAndCompletion(t *testing.T) {
	for _, args := range [][]string{{"--help"}, {}, {"tx"}, {"tx", "submit", "--help"}, {"completion", "bash"}} {
		if got := run(t, nil, "", args...); got.exit != cli.ExitOK || got.stdout == "" || got.stderr != "" {
			t.Errorf("%v: exit %d, stderr %q", args, got.exit, got.stderr)
		}
	}
	if got := run(t, nil, "", "tx", "submit", "--help"); !strings.Contains(got.stdout, "4  the outcome is unknown") {
		t.Errorf("the exit codes are not in the help of submit:\n%s", got.stdout)
	}
}
