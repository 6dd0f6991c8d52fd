package transport_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// call posts JSON, and requires a status and a text in the response.
func (m *member) call(x *testCluster, path, body string, wantStatus int, wantText string) map[string]any {
	x.t.Helper()
	status, answer, err := m.curl(x.ctx(), "/v1/transactions"+path, body)
	if err != nil || status != wantStatus || !strings.Contains(fmt.Sprint(answer), wantText) {
		x.t.Fatalf("%s with %.200s: %d %v, %v; want %d with %q", path, body, status, answer, err, wantStatus, wantText)
	}
	return answer
}

// listed returns the sorted labels of the transactions that a query finds, or the error's text.
func (m *member) listed(x *testCluster, query string) string {
	x.t.Helper()
	response, err := http.Get(m.web + "/v1/transactions?" + query)
	if err != nil {
		x.t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	var page struct {
		Transactions []struct{ Labels map[string]string }
	}
	if err != nil || response.StatusCode != http.StatusOK || json.Unmarshal(body, &page) != nil {
		return string(body)
	}
	var found []string
	for _, t := range page.Transactions {
		found = append(found, strings.TrimPrefix(fmt.Sprint(t.Labels), "map"))
	}
	slices.Sort(found)
	return strings.Join(found, "")
}

func (x *testCluster) failOver() {
	leader := x.leader(nil)
	for id := range x.members {
		if id != leader.id {
			x.net.Network.CutBoth(leader.id, id)
		}
	}
	x.leader(leader)
}

func TestLabelsFindTransactionsAfterAFailover(t *testing.T) {
	tier.From(t, tier.CI)
	x := newFailoverCluster(t)
	via := x.follower()
	branch := fmt.Sprintf(`{"participant": %q, "json": {}}`, transferRequest(newID(t)).GetBranches()[0].GetParticipant())
	begin := func(labels string) string {
		return fmt.Sprint("/", via.call(x, ":begin", `{"secret": "0123456789abcdef", "labels": `+labels+`}`, 200, "")["txid"])
	}
	via.call(x, "", `{"key": "k", "labels": {"app": "shop", "order": 1}, "branches": [`+branch+`]}`, 200, "committed")
	via.call(x, "", `{"key": "k", "labels": {"order": "other"}, "branches": [`+branch+`]}`, 200, "replayed:true")
	aborted, open := begin(`{"app": "shop"}`), begin(`{"app": "shop", "step": "a"}`)
	via.call(x, aborted+":abort", `{"labels": {"order": "a=b&<c>", "not valid": "x"}}`, 200, "aborted")
	via.call(x, open+":enlist", `{"labels": {"order": 3}, "branch": `+branch+`}`, 200, "")
	via.call(x, open+":enlist", `{"labels": {"app": "joined"}, "secret": "0123456789abcdef", "branch": `+branch+`}`, 200, "")
	via.call(x, begin(`{"app": "admin"}`)+":abort", `{"labels": {"app": "joined"}, "secret": "0123456789abcdef"}`, 200, "aborted")
	x.failOver()
	via.call(x, open+":commit", `{"labels": {"not valid": "x"}}`, 400, "invalid name")
	via.call(x, open+":commit", `{"labels": {"step": "b"}}`, 200, "committed")

	const first, second, third = "[app:shop order:1]", "[app:shop order:a=b&<c>]", "[app:shop order:3 step:b]"
	future := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	for query, want := range map[string]string{
		"labels=order=1": first,
		"labels=" + url.QueryEscape("order=a=b&<c>"): second,
		"labels=app=shop":                           first + third + second,
		"labels=app=shop&labels=step=b":             third,
		"labels=app=admin&labels=order=1":           "",
		"labels=order=other":                        "",
		"labels=app=joined":                         "",
		"labels=order=1&until=" + future:            first,
		"labels=order=1&since=" + future:            "",
		"labels=order=1&since=0001-01-01T00:00:00Z": first,
		"labels=order=1&until=9999-01-01T00:00:00Z": first,
		"labels=order=1&until=1960-01-01T00:00:00Z": "",
		"key=k&since=" + future:                     "",
	} {
		if got := via.listed(x, query); got != want {
			t.Errorf("%s finds %s, want %s", query, got, want)
		}
	}
	for query, want := range map[string]string{
		"labels=4711": "name=value", "labels=a=1&labels=a=2": "two values", "labels=a+b=1": "invalid name", "since=yesterday": "must be a time",
	} {
		if got := via.listed(x, query); !strings.Contains(got, want) {
			t.Errorf("%s gives %s, want %q", query, got, want)
		}
	}
	for labels, want := range map[string]string{`["a"]`: "must be an object", `{"a": {}}`: "must be a string", `{"a": "` + strings.Repeat("x", 257) + `"}`: "limit is 256"} {
		via.call(x, "", `{"labels": `+labels+`, "branches": [`+branch+`]}`, 400, want)
	}
}

func TestMessagesForOneBrokerAreAppendedOnceAndInOrder(t *testing.T) {
	tier.From(t, tier.CI)
	x := newFailoverCluster(t)
	x.startBroker()
	via := x.follower()
	txid := fmt.Sprint(via.call(x, ":begin", `{"secret": "0123456789abcdef"}`, 200, "")["txid"])
	message := func(n int) string { return fmt.Sprintf(`{"participant": "events", "json": %d}`, n) }
	enlist := func() {
		via.call(x, "/"+txid+":enlist", `{"call_id": "a", "branch": `+message(1)+`}`, 200, "branch:1")
		via.call(x, "/"+txid+":enlist", `{"append": true, "call_id": "b", "branch": `+message(1)+`}`, 200, "branch:1")
		via.call(x, "/"+txid+":enlist", `{"append": true, "call_id": "c", "secret": "0123456789abcdef", "branch": `+message(2)+`}`, 200, "branch:1")
		via.call(x, "/"+txid+":enlist", `{"branch": `+message(1)+`}`, 409, "set append")
		via.call(x, "/"+txid+":enlist", `{"call_id": "d", "secret": "0123456789abcdef", "branch": `+message(2)+`}`, 409, "publish twice")
		via.call(x, "/"+txid+":enlist", `{"append": true, "branch": `+message(1)+`}`, 400, "requires call_id")
	}
	enlist()
	x.failOver()
	enlist() // These are retries.
	commit := func(status int, text string, messages ...string) {
		via.call(x, "/"+txid+":commit", `{"wait": "decision", "branches": [`+strings.Join(messages, ",")+`]}`, status, text)
	}
	commit(400, "too many messages", message(3), message(3), message(4), message(5))
	commit(200, "committed", message(3), message(3), message(4))
	commit(200, "committed", message(3), message(3), message(4))
	commit(409, "without this branch", message(3), message(9))
	ref := []*decreev1.DeliveryRef{{Txid: txid, Branch: 1}}
	poll.Until(t, "the messages", func() bool {
		x.client.RedirectDeliveries(x.ctx(), "old", "new", ref)
		x.broker.mu.Lock()
		defer x.broker.mu.Unlock()
		return len(x.broker.published) == 1
	})
	if got := strings.ReplaceAll(string(x.broker.published[txid].Payload), txn.PartSeparator, " "); got != "1 1 2 3 3 4" {
		t.Errorf("the broker got %q", got)
	}
}
