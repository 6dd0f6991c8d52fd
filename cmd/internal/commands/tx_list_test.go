package commands

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests cover the filters that tx list applies itself, using the time in a txid.

// txidAt returns a txid with the given timestamp.
func txidAt(t time.Time, n int) string {
	ms := fmt.Sprintf("%012x", t.UnixMilli())
	return fmt.Sprintf("%s-%s-7000-8000-%012x", ms[:8], ms[8:], n)
}

func TestListByTime(t *testing.T) {
	now := time.Now()
	var all []*decreev1.Transaction
	for i, age := range []time.Duration{time.Minute, 5 * time.Minute, time.Hour, 48 * time.Hour} {
		all = append(all, &decreev1.Transaction{Txid: txidAt(now.Add(-age), i)})
	}
	for _, tt := range []struct {
		flags, want string // the numbers of those listed
	}{
		{"", "0123"},
		{"--since 10m", "01"},
		{"--before 10m", "23"},
		{"--since 2h --before 2m", "12"},
		{"--since " + now.Add(-30*time.Minute).UTC().Format(time.RFC3339), "01"},
		{"--since 2s", ""},
	} {
		got := run(t, &fakeNode{list: all}, "", strings.Fields("tx list -q "+tt.flags)...)
		numbers := ""
		for line := range strings.Lines(got.stdout) {
			numbers += line[35:36]
		}
		if got.exit != cli.ExitOK || numbers != tt.want {
			t.Errorf("%q: exit %d, listed %q, want %q; %s", tt.flags, got.exit, numbers, tt.want, got.stderr)
		}
	}
}

func TestListStopsAtSinceWithoutAMatch(t *testing.T) {
	if got := run(t, &fakeNode{endlessHistory: true}, "", "tx", "list", "--state", "aborted", "--since", "5h"); got.exit != cli.ExitOK {
		t.Errorf("exit %d: %s", got.exit, got.stderr)
	}
}

func TestListUnfinished(t *testing.T) {
	node := &fakeNode{}
	run(t, node, "", "tx", "list", "--unfinished")
	if states := asked[*decreev1.ListRequest](t, node).GetStates(); len(states) != 4 {
		t.Errorf("asked for %v, want the four states that still have work", states)
	}
}

// The list comes from a follower, which knows nothing about delivery attempts.
func TestListOfAStuckTransaction(t *testing.T) {
	decided := time.Now().Add(-8 * time.Minute)
	node := &fakeNode{list: []*decreev1.Transaction{{
		Txid: txidAt(decided, 1), State: decreev1.State_STATE_COMMITTING, Decided: &decreev1.Stamp{Time: timestamppb.New(decided)},
		Branches: []*decreev1.Branch{{Participant: "billing", Vote: decreev1.Vote_VOTE_COMMIT}},
	}}}
	got := run(t, node, "", "tx", "list", "--stuck").stdout
	if !strings.Contains(got, "committing") || !strings.Contains(got, "billing has not confirmed the commit decided 8m ago") {
		t.Error(got)
	}
}

func TestListShowsOwnersOnlyIfThereAreAny(t *testing.T) {
	for owner, want := range map[string]string{
		"":            "TXID KEY STATE BRANCHES STAGED TOOK DETAIL",
		"client/shop": "TXID KEY STATE BRANCHES STAGED TOOK OWNER DETAIL",
	} {
		node := &fakeNode{list: []*decreev1.Transaction{{Txid: someTxID, Key: "order-1", Owner: owner}}}
		header, row, _ := strings.Cut(run(t, node, "", "tx", "list").stdout, "\n")
		if strings.Join(strings.Fields(header), " ") != want || owner != "" && strings.Index(row, owner) != strings.Index(header, "OWNER") {
			t.Errorf("with the owner %q:\n%s\n%s", owner, header, row)
		}
	}
}

func TestShowNamesTheOwner(t *testing.T) {
	node := &fakeNode{timeline: someTimeline()}
	node.timeline.Transaction.Owner = "client/shop"
	if got := run(t, node, "", "tx", "show", someTxID).stdout; !strings.Contains(strings.Join(strings.Fields(got), " "), "owner client/shop") {
		t.Error(got)
	}
}

func TestListByOwner(t *testing.T) {
	node := &fakeNode{list: []*decreev1.Transaction{{Txid: someTxID, Owner: "client/shop"}}}
	got := run(t, node, "", "tx", "list", "-q", "--owner", "client/shop")
	if owner := asked[*decreev1.ListRequest](t, node).GetOwner(); owner != "client/shop" || got.stdout != someTxID+"\n" {
		t.Errorf("asked for %q and printed %q; %s", owner, got.stdout, got.stderr)
	}
	for _, malformed := range []string{"", "shop", "client/", "service/shop"} {
		if got := run(t, node, "", "tx", "list", "--owner", malformed); got.exit != cli.ExitUsage || !strings.Contains(got.stderr, "such as client/shop") {
			t.Errorf("--owner %q: exit %d: %s", malformed, got.exit, got.stderr)
		}
	}
}

func TestListByLabel(t *testing.T) {
	labels := map[string]string{"order": `4711,"a"=b`, "route": "POST /a", "note": "one\n\x1b[2J"}
	node := &fakeNode{list: []*decreev1.Transaction{{Txid: someTxID, Labels: labels}}, timeline: someTimeline()}
	got := run(t, node, "", "tx", "list", "--label", `order=4711,"a"=b`).stdout
	if sent := asked[*decreev1.ListRequest](t, node).GetLabels(); fmt.Sprint(sent) != `[order=4711,"a"=b]` {
		t.Errorf("asked for %q", sent)
	}
	node.timeline.Transaction.Labels = labels
	for _, got := range []string{got, run(t, node, "", "tx", "show", someTxID).stdout} {
		if !strings.Contains(got, `note=one\n\x1b[2J`) || !strings.Contains(got, `order=4711,"a"=b`) || !strings.Contains(got, `route="POST /a"`) {
			t.Error(got)
		}
	}
	for flag, want := range map[string]string{"4711": "name=value", "a b=1": "invalid name", "order=2": "already has the value"} {
		if got := run(t, node, "", "tx", "list", "--label", "order=1", "--label", flag); got.exit != cli.ExitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("--label %s: exit %d: %s", flag, got.exit, got.stderr)
		}
	}
}

func TestSubmitTakesLabelsFromItsFileOrFlags(t *testing.T) {
	for want, flags := range map[string][]string{"map[order:1]": nil, "map[order:2]": {"--label", "order=2"}} {
		node := &fakeNode{result: committed}
		got := run(t, node, `{"labels": {"order": 1}, "branches": [{"participant": "a", "json": 1}]}`, append([]string{"tx", "submit", "-f", "-"}, flags...)...)
		if sent := asked[*decreev1.SubmitRequest](t, node).GetLabels(); fmt.Sprint(sent) != want {
			t.Errorf("sent %v, want %s: %s", sent, want, got.stderr)
		}
	}
}
