package httpapi

// These tests check that each mistake in an HTTP request gets a one-sentence explanation, in the
// API's terms, of how to fix it.

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestMistakesAreExplained(t *testing.T) {
	n := serveWithLimit(t, 64<<10)
	n.onSubmit = func(context.Context) { t.Error("a submission ran") }
	const tx, branch = "/v1/transactions", `{"participant":"bank-a","json":{"amount":1}}`
	for _, tt := range []struct {
		method, path, body string
		status             int
		want               string // the whole message
	}{
		{"POST", tx, `{"branchs":[` + branch + `]}`, 400, `branchs: unknown field; did you mean branches? (line 1, column 2)`},
		{"POST", tx, `{"branches":[{"to":"bank-a"}]}`, 400, `branches[0].to: unknown field; valid fields are participant, payload, json (line 1, column 15)`},
		{"POST", tx, `{"branches":[{"json":{},"payload":"Yg=="}]}`, 400, `branches[0].payload: cannot be combined with json; send only one of them (line 1, column 25)`},
		{"POST", tx, `{"branches":[{"payload":{"amount":1}}]}`, 400, `branches[0].payload: must be a base64 string; to send JSON, use the json field (line 1, column 25)`},
		{"POST", tx, `{"branches":[{"payload":"amount 1"}]}`, 400, `branches[0].payload: must be a base64 string; to send JSON, use the json field (line 1, column 25)`},
		{"POST", tx, "{\n  \"timeout\": 5}", 400, `timeout: want a duration, such as "5s" (line 2, column 14)`},
		{"POST", tx, `{"timeout":"5"}`, 400, `timeout: "5": want a duration with its unit, such as 5s (line 1, column 12)`},
		{"POST", tx, `{"wait":"commit"}`, 400, `wait: must be one of decision, delivery (line 1, column 9)`},
		{"POST", tx, `{branches:[]}`, 400, `body: not JSON: want double quotes around branches (line 1, column 2)`},
		{"POST", tx, `{'branches':[]}`, 400, `body: want plain double quotes ("), not ' (line 1, column 2)`},
		{"POST", tx, `{"branches":[{"json":{"vip":True}}]}`, 400, `branches[0].json.vip: not JSON: want true, in lower case (line 1, column 29)`},
		{"POST", tx, `{"branches":[` + branch + `,]}`, 400, `branches: trailing comma before ]: remove it (line 1, column 58)`},
		{"POST", tx, `{"timeout":"5s" "branches":[]}`, 400, `body: not JSON: want ',' or '}' here (line 1, column 17)`},
		{"POST", tx, `{"branches":[{"participant":"ban`, 400, `body: not JSON: it ends too early, without "}]} (line 1, column 33)`},
		{"POST", tx, `[` + branch + `]`, 400, `body: must be an object with txid, branches, timeout, wait, traceparent, key, tracestate, labels (line 1, column 1)`},
		{"POST", tx, `{"branches":` + branch + `}`, 400, `branches: must be an array; wrap the value in [ ] (line 1, column 13)`},
		{"POST", tx, `{"branches":["bank-a"]}`, 400, `branches[0]: must be an object with participant, payload, json (line 1, column 14)`},
		{"POST", tx, ``, 400, `body: is empty; expected JSON, such as {"branches": [...]}`},
		{"POST", tx, `participant=bank-a&amount=1`, 400, `body: want JSON, such as {"branches": [...]}`},
		{"POST", tx, "--------------------------d74496d66958873e\r\nContent-Disposition: form-data", 400, `body: want JSON, such as {"branches": [...]}`},
		{"POST", tx, "branches:\n- participant: bank-a\n", 400, `body: want JSON, such as {"branches": [...]}`},
		{"POST", tx, `checkout.json`, 400, `body: looks like a file name; use curl -d @checkout.json to send the file's contents`},
		{"POST", tx, `{"key":"` + strings.Repeat("x", 64<<10) + `"}`, 413, `body: must be at most 65536 bytes`},
		{"POST", tx + "?timeout=5s", `{}`, 400, `timeout: unknown parameter; this request takes its fields in the body`},
		{"GET", tx, `{"branches":[` + branch + `]}`, 400, `method: use POST to submit a transaction; GET only reads transactions`},
		{"GET", tx + ":begin", ``, 405, `GET is not allowed on /v1/transactions:begin, which supports POST`},
		{"GET", tx + "/" + someTxID + ":commit", ``, 405, `GET is not allowed on /v1/transactions/` + someTxID + `:commit, which supports POST`},
		{"PUT", tx, `{}`, 405, `PUT is not allowed on /v1/transactions, which supports GET and POST`},
		{"POST", tx + "/", `{}`, 404, `no such resource: POST /v1/transactions/; did you mean /v1/transactions?`},
		{"POST", tx + "/begin", `{}`, 405, `no such resource: POST /v1/transactions/begin; did you mean /v1/transactions:begin?`},
		{"GET", "/transaction", ``, 404, `no such resource: GET /transaction; did you mean /v1/transactions?`},
		{"GET", "/v1/orders", ``, 404, `no such resource: GET /v1/orders; see /v1/openapi.json for all routes`},
		{"GET", tx + "?state=committed", ``, 400, `state: unknown parameter; did you mean states?`},
		{"GET", tx + "?states=happy", ``, 400, `states: must be one of active, preparing, committing, aborting, committed, aborted`},
		{"GET", tx + "?page_size=all", ``, 400, `page_size: must be an integer`},
	} {
		status, answer := n.curl(t, tt.method, tt.path, tt.body)
		if status != tt.status || answer["message"] != tt.want {
			t.Errorf("%s %s %.80s\n got %d %v\nwant %d %s", tt.method, tt.path, tt.body, status, answer["message"], tt.status, tt.want)
		}
	}
}

func TestCompressedBody(t *testing.T) {
	n := serve(t)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.web+"/v1/transactions", strings.NewReader("\x1f\x8b\x08"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Encoding", "gzip")
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != 400 || !strings.Contains(string(text), `"message":"body: compression is not supported; send the body without Content-Encoding"`) {
		t.Errorf("%s %s %v", res.Status, text, err)
	}
}

// A query parameter accepts the same forms as the field in a body.
func TestQueryParametersAcceptShortForms(t *testing.T) {
	n := serve(t)
	for _, query := range []string{"states=committed&states=STATE_ABORTED&states=4", "damaged=1&page_size=7&participant=bank-a", "key=a%20b"} {
		if status, answer := n.curl(t, "GET", "/v1/transactions?"+query, ""); status != 200 {
			t.Errorf("%s: %d %v", query, status, answer)
		}
	}
}

func TestBodyErrorsNameTheirFields(t *testing.T) {
	n := serve(t)
	_, answer := n.curl(t, "POST", "/v1/transactions", `{"timeout":5,"wait":"never"}`)
	list, _ := answer["violations"].([]any)
	if len(list) != 2 {
		t.Fatalf("got %v", answer)
	}
	if first, _ := list[0].(map[string]any); first["field"] != "timeout" || first["description"] != `want a duration, such as "5s" (line 1, column 12)` {
		t.Errorf("got %v", first)
	}
}

func TestCallIDHeaderFillsTheField(t *testing.T) {
	for body, want := range map[string]string{`{}`: "header", `{"call_id":"field"}`: "field"} {
		var req decreev1.EnlistRequest
		if bad := decodeBody([]byte(body), http.Header{"Decree-Call-Id": {"header"}}, &req); bad != nil || req.GetCallId() != want {
			t.Errorf("%s: got %q, %v", body, req.GetCallId(), bad)
		}
	}
	if decodeBody(nil, http.Header{"Decree-Call-Id": {"\xff"}}, &decreev1.EnlistRequest{}) == nil {
		t.Error("accepted an ID that gRPC cannot forward")
	}
}

func TestParametersMatchOpenAPI(t *testing.T) {
	var document struct {
		Paths map[string]map[string]struct{ Parameters []struct{ Name, In string } }
	}
	if err := json.Unmarshal(readOpenAPI(t), &document); err != nil {
		t.Fatal(err)
	}
	for path, operations := range document.Paths {
		for method, operation := range operations {
			var documented, taken []string
			for _, p := range operation.Parameters {
				if p.In == "query" {
					documented = append(documented, p.Name)
				}
			}
			req, err := http.NewRequestWithContext(t.Context(), strings.ToUpper(method), path, http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range parametersOf(req) {
				taken = append(taken, f.TextName())
			}
			if !slices.Equal(documented, taken) {
				t.Errorf("%s %s takes %q, and the document has %q", method, path, taken, documented)
			}
		}
	}
}
