package transport_test

import (
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// verbatimFakes are fakes that get JSON as it was written.
type verbatimFakes struct{ participanttest.Fakes }

func (verbatimFakes) Traits() participants.Traits { return participants.Traits{Verbatim: true} }

func TestJSONReachesAVerbatimDriverAsWritten(t *testing.T) {
	const (
		written   = `{"z": 10.50, "a": "<1>"}`
		canonical = `{"a":"<1>","z":10.5}`
	)
	x := newEmptyTestCluster(t)
	var mu sync.Mutex
	got := map[string][]string{}
	for name, driver := range map[string]string{"a": "fake", "b": "verbatim"} {
		x.fakes[name].OnCommit(func(b participants.Branch) {
			mu.Lock()
			defer mu.Unlock()
			got[name] = append(got[name], string(b.Payload))
		})
		if _, err := x.client.PutParticipant(x.ctx(), &decreev1.Participant{Name: name, Driver: driver}); err != nil {
			t.Fatal(err)
		}
	}
	follower := x.follower()
	post := func(path, body string, want int) map[string]any {
		t.Helper()
		code, answer, err := follower.curl(x.ctx(), "/v1/transactions"+path, body)
		if err != nil || code != want {
			t.Fatalf("%s %s: %d %v, %v; want %d", path, body, code, answer, err, want)
		}
		return answer
	}
	submit := func(txid string, branches ...client.Branch) {
		t.Helper()
		if _, err := x.client.Submit(x.ctx(), client.Transaction{TxID: txid, Branches: branches}); err != nil {
			t.Fatal(err)
		}
	}

	first := post("", `{"branches": [{"participant": "a", "json": `+written+`}, {"participant": "b", "json": `+written+`}]}`, http.StatusOK)
	// These are retries, one in another spelling and one in its canonical form.
	txid := first["txid"].(string)
	submit(txid, client.JSONText("a", []byte(written)), client.JSONText("b", []byte(`{"a":"<1>", "z":1.05e1}`)))
	submit(txid, client.Bytes("a", []byte(canonical)), client.Bytes("b", []byte(canonical)))

	submit("", client.JSONText("a", []byte(written)), client.JSONText("b", []byte(written)))
	submit("", client.JSON("b", json.RawMessage(written)))

	open := "/" + post(":begin", `{"timeout": "10m"}`, http.StatusOK)["txid"].(string)
	post(open+":enlist", `{"branch": {"participant": "b", "json": `+written+`}}`, http.StatusOK)
	post(open+":enlist", `{"branch": {"participant": "b", "json": `+canonical+`}}`, http.StatusOK)
	post(open+":commit", `{}`, http.StatusOK)

	// The payload is 1, and written_json claims 2.
	post("", `{"branches": [{"participant": "b", "payload": "MQ==", "written_json": "Mg=="}]}`, http.StatusBadRequest)

	poll.Until(t, "all commits", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(got["a"]) >= 2 && len(got["b"]) >= 4
	})
	mu.Lock()
	defer mu.Unlock()
	if !slices.Equal(got["a"], slices.Repeat([]string{canonical}, 2)) || !slices.Equal(got["b"], slices.Repeat([]string{written}, 4)) {
		t.Errorf("the participants got %q", got)
	}
}
