package transport_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// followerPoster returns a function that posts to a follower and checks the response's status.
func followerPoster(t *testing.T, x *testCluster) func(path, body string, want int) map[string]any {
	follower := x.follower()
	return func(path, body string, want int) map[string]any {
		t.Helper()
		code, answer, err := follower.curl(x.ctx(), "/v1/transactions"+path, body)
		if err != nil || code != want {
			t.Fatalf("%s %s: %d %v, %v; want %d", path, body, code, answer, err, want)
		}
		return answer
	}
}

func TestCommitCarriesItsBeginAndBranches(t *testing.T) {
	post := followerPoster(t, newTestCluster(t))
	template := post(":begin", `{}`, http.StatusOK)["template"].(map[string]any)["id"]
	txid := uuid.Must(uuid.NewV7()).String()
	commit := func(begunTxID string, template any, want int) map[string]any {
		t.Helper()
		return post("/"+txid+":commit", fmt.Sprintf(`{"branches": [{"participant": "a", "json": 1}],
			"begin": {"txid": %q, "secret": "0123456789abcdef", "started": true, "template": %q}}`, begunTxID, template), want)
	}
	commit(uuid.Must(uuid.NewV7()).String(), template, http.StatusBadRequest)
	commit(txid, "", http.StatusBadRequest)
	if got := commit(txid, "another.cluster", http.StatusConflict); got["reason"] != "TEMPLATE_STALE" {
		t.Errorf("another cluster's template got %v", got)
	}
	for range 2 {
		if got := commit(txid, template, http.StatusOK); got["outcome"] != "committed" {
			t.Errorf("the commit got %v", got)
		}
	}
	for _, options := range []string{`{"isolation": "snapshot"}`, `{"lock_timeout": "-1s"}`, `{"external": ["a"], "isolation": "serializable"}`} {
		post(":begin", options, http.StatusBadRequest)
	}
}

func TestBeginWithTemplateOnlyOpensNothing(t *testing.T) {
	post := followerPoster(t, newTestCluster(t))
	const key = `"key": "order-1"`
	described := post(":begin", `{"template_only": true, `+key+`}`, http.StatusOK)
	begun := post(":begin", `{`+key+`}`, http.StatusOK) // An open attempt would hold the key.
	if described["join"] != nil || described["template"].(map[string]any)["id"] != begun["template"].(map[string]any)["id"] {
		t.Errorf("template_only returned %v, and a real call %v", described, begun)
	}
	if got := post(":begin", `{"template_only": true, "external": ["nope"]}`, http.StatusNotFound); got["reason"] != "UNKNOWN_PARTICIPANT" {
		t.Errorf("an unknown participant got %v", got)
	}
}

func TestCallIDDistinguishesARetryFromASecondBranch(t *testing.T) {
	post := followerPoster(t, newTestCluster(t))
	path := "/" + post(":begin", `{}`, http.StatusOK)["txid"].(string)
	const branch = `{"participant": "a", "json": 5}`
	post(path+":enlist", `{"call_id": "first", "branch": `+branch+`}`, http.StatusOK)
	post(path+":enlist", `{"call_id": "first", "branch": `+branch+`}`, http.StatusOK)
	post(path+":enlist", `{"call_id": "second", "branch": `+branch+`}`, http.StatusConflict)
	post(path+":commit", `{"branches": [`+branch+`]}`, http.StatusConflict)
}

func TestKeyedInteractiveTransactionOverHTTPThroughAFollower(t *testing.T) {
	x := newTestCluster(t)
	post := followerPoster(t, x)
	const begin = `{"key": "order-1", "timeout": "10m"}`
	begun := post(":begin", begin, http.StatusOK)
	txid, secret, _ := strings.Cut(begun["join"].(string), ".")
	if txid != begun["txid"] || txn.CheckSecret(secret) != nil || begun["outcome"] != nil {
		t.Fatalf("Begin returned %v", begun)
	}
	if refusal := post(":begin", begin, http.StatusConflict); refusal["reason"] != "KEY_IN_PROGRESS" {
		t.Errorf("a competing attempt got %v", refusal)
	}

	x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Yes().With(`{"id":41}`)})
	enlisted := post("/"+txid+":enlist", `{"branch": {"participant": "a"}, "prepare": true}`, http.StatusOK)
	if got := fmt.Sprint(enlisted["result"]); got != "map[id:41]" {
		t.Errorf("the early result is %s", got)
	}
	post("/"+txid+":enlist", `{"branch": {"participant": "b"}, "secret": "not-the-right-secret"}`, http.StatusNotFound)
	post("/"+txid+":enlist", `{"branch": {"participant": "b"}, "secret": "`+secret+`"}`, http.StatusOK)
	post("/"+txid+":commit", `{"value": "`+strings.Repeat("x", txn.MaxValue)+`"}`, http.StatusRequestEntityTooLarge)
	post("/"+txid+":commit", `{"value": {"order": "tea"}}`, http.StatusOK)

	replay := post(":begin", begin, http.StatusOK)
	got := fmt.Sprint(replay["outcome"], " ", replay["replayed"], " ", replay["value"], " ", replay["results"], " ", replay["join"])
	if want := "committed true map[order:tea] map[a:map[id:41]] <nil>"; got != want || replay["txid"] != txid {
		t.Errorf("the replay is %v, want %s", replay, want)
	}
}
