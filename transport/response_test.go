package transport

// These tests check that responses about a transaction start with the same summary on every route,
// and still contain the fields that existing clients read.

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This test compares complete responses. The result and transaction objects must match the output
// of the first release, apart from newer fields that are not empty.
func TestResponsesStartWithASummary(t *testing.T) {
	for _, tt := range []struct {
		what   string
		answer interface{ GetResult() *decreev1.Result }
		want   string
	}{
		{"a commit", &decreev1.SubmitResponse{Result: &decreev1.Result{Txid: "t", Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Delivered: true}},
			`{"outcome":"committed","txid":"t",` +
				`"result":{"txid":"t","outcome":"OUTCOME_COMMITTED","delivered":true,"damage":"RECEIPT_UNSPECIFIED"}}`},
		{"results", &decreev1.SubmitResponse{Result: &decreev1.Result{Txid: "t", Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Delivered: true,
			Results: map[string][]byte{"bank-b": []byte("\x00\xff"), "bank-a": []byte("{\n \"cents\": 12345678901234567890.10,\n \"to\": \"<Zo\u00eb>\"}")}}},
			`{"outcome":"committed","txid":"t","results":{"bank-a":{"cents":12345678901234567890.10,"to":"<Zoë>"},"bank-b":"AP8="},` +
				`"result":{"txid":"t","outcome":"OUTCOME_COMMITTED","delivered":true,"damage":"RECEIPT_UNSPECIFIED",` +
				`"results":{"bank-a":{"cents":12345678901234567890.10,"to":"<Zoë>"},"bank-b":"AP8="}}}`},
		{"a no vote", &decreev1.CommitResponse{Result: &decreev1.Result{Txid: "t", Outcome: decreev1.Outcome_OUTCOME_ABORTED, Delivered: true,
			Reason: &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Branch: 1, Participant: "bank-a", Detail: "alice has 5"}}},
			`{"outcome":"aborted","txid":"t","reason":{"code":"vote","participant":"bank-a","detail":"alice has 5","retry":false},` +
				`"result":{"txid":"t","outcome":"OUTCOME_ABORTED","delivered":true,` +
				`"reason":{"code":"ABORT_CODE_VOTE","branch":1,"participant":"bank-a","detail":"alice has 5"},"damage":"RECEIPT_UNSPECIFIED"}}`},
		{"a timeout, not delivered", &decreev1.AbortResponse{Result: &decreev1.Result{Txid: "t", Outcome: decreev1.Outcome_OUTCOME_ABORTED,
			Reason: &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_TIMEOUT, Retry: true}, Owed: &decreev1.Owed{Participants: []string{"bank-b"}}}},
			`{"outcome":"aborted","txid":"t","reason":{"code":"timeout","retry":true},"owed":["bank-b"],` +
				`"result":{"txid":"t","outcome":"OUTCOME_ABORTED","delivered":false,` +
				`"reason":{"code":"ABORT_CODE_TIMEOUT","branch":0,"participant":"","detail":"","retry":true},"damage":"RECEIPT_UNSPECIFIED","owed":{"participants":["bank-b"]}}}`},
		{"damage", &decreev1.SubmitResponse{Result: &decreev1.Result{Txid: "t", Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Damage: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT}},
			`{"outcome":"committed","txid":"t","damage":"heuristic-abort",` +
				`"result":{"txid":"t","outcome":"OUTCOME_COMMITTED","delivered":false,"damage":"RECEIPT_HEURISTIC_ABORT"}}`},
		{"no outcome yet", &decreev1.InquireResponse{Result: &decreev1.Result{Txid: "t"}},
			`{"outcome":"undecided","txid":"t",` +
				`"result":{"txid":"t","outcome":"OUTCOME_UNSPECIFIED","delivered":false,"damage":"RECEIPT_UNSPECIFIED"}}`},
	} {
		got, err := WriteJSON(tt.answer.(proto.Message))
		if err != nil || string(got) != tt.want+"\n" {
			t.Errorf("%s:\n got %s%v\nwant %s", tt.what, got, err, tt.want)
		}
	}
}

// Get, List and Watch report the same summary and results as the response to the submission.
func TestGetListAndWatchIncludeTheSummary(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	n.log.register("bank-a", "bank-b")
	id := txn.KeyedID(txn.Owner{}, "order 1", txn.Time(time.Now().UnixNano()))
	n.log.apply(txn.Stage{ID: id, Key: "order 1", Branches: []txn.Branch{txn.NewBranch("bank-a", nil), txn.NewBranch("bank-b", nil)}, Timeout: 1e9})
	n.log.apply(txn.Decide{ID: id, Decision: txn.Commit, Results: []txn.BranchResult{{Branch: 1, Result: []byte(`{"alice": "70"}`)}}})
	words := `{"outcome":"committed","txid":"` + id.String() + `","state":"committing","key":"order 1","results":{"bank-a":{"alice":"70"}},"transaction":{"txid":`
	for _, tt := range []struct{ path, accept, want string }{
		{"/v1/transactions/" + id.String(), "", words},
		{"/v1/transactions/" + id.String() + "/timeline", "", words},
		{"/v1/transactions?key=order+1", "", `{"transactions":[{"outcome":"committed","results":{"bank-a":{"alice":"70"}},"txid":"` + id.String() + `","state":"STATE_COMMITTING",`},
		{"/v1/transactions:watch?txid=" + id.String(), "", `{"result":` + words},
		{"/v1/transactions:watch?txid=" + id.String(), eventStream, `data: {"result":` + words},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, n.web+tt.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Accept", tt.accept)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		line, err := bufio.NewReader(res.Body).ReadString('\n')
		if err != nil || !strings.HasPrefix(line, tt.want) {
			t.Errorf("GET %s: %v\n got %swant %s", tt.path, err, line, tt.want)
		}
		if strings.Contains(line, `"result":""`) {
			t.Errorf("GET %s: an empty result: %s", tt.path, line)
		}
		res.Body.Close()
	}
}

// The header sets the key of Submit and Begin, with or without quotes. Abort ignores it.
func TestIdempotencyKey(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	tx, begin, other := "/v1/transactions", "/v1/transactions:begin", "/v1/transactions/"+someTxID+":abort"
	for _, tt := range []struct {
		path string
		keys []string
		body string
		want string // the key that was submitted, or a part of the refusal
	}{
		{tx, []string{"order 4711"}, twoBranches, "order 4711"},
		{tx, []string{`"order \"4711\""`}, twoBranches, `order "4711"`},
		{tx, []string{`"`}, twoBranches, `"`},
		{tx, nil, `{"key":"order 4711",` + twoBranches[1:], "order 4711"},
		{tx, []string{"a", "a"}, `{"key":"a",` + twoBranches[1:], "a"},
		{tx, []string{"a"}, `{"key":"b",` + twoBranches[1:], `Idempotency-Key: \"a\" conflicts with the key \"b\"; send only one`},
		{tx, []string{"a", "b"}, twoBranches, `Idempotency-Key: \"b\" conflicts with the key \"a\"; send only one`},
		{tx, []string{""}, twoBranches, "Idempotency-Key: a key must be 1 to 255"},
		{tx, []string{"märz"}, twoBranches, "Idempotency-Key: a key must be 1 to 255"},
		{tx, []string{"order 4711"}, `{"txid":"-",` + twoBranches[1:], "order 4711"},
		{tx, []string{"a"}, `{"key":"a","txid":"` + someTxID + `",` + twoBranches[1:], "cannot be combined with a txid"},
		{begin, []string{"a", "b"}, `{}`, "conflicts with the key"},
		{begin, []string{"a"}, `{}`, `"deadline":`},
		{begin, []string{"a"}, `{"txid":"` + someTxID + `"}`, "cannot be combined with a txid"},
		{tx, []string{"a"}, `{"txid":"` + someTxID + `",` + twoBranches[1:], "cannot be combined with a txid"},
		{other, []string{"a", "b"}, `{}`, `"txid":`},
	} {
		before := len(n.coordinator.ids())
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.web+tt.path, strings.NewReader(tt.body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header[apireq.KeyHeader] = tt.keys
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		answer, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		got := string(answer)
		if len(n.coordinator.ids()) > before {
			got = n.coordinator.submits[before].Key
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%q with %s: %s %s, want %s", tt.keys, tt.body, res.Status, got, tt.want)
		}
	}
}
