package transport

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
)

func TestLocationsAreLoggedWithTheVote(t *testing.T) {
	n, records := (&testNetwork{}).leader(t, "n1"), make(chan string, 1)
	n.coordinator.commit = func(_ context.Context, id txn.TxID, votes []txn.BranchVote, _ coordinator.Wait) (coordinator.Result, error) {
		records <- votes[0].Record
		return committed(id), nil
	}
	body := strings.NewReader(`{"votes": [{"branch": 1, "vote": "commit", "locations": ["a", "b"]}]}`)
	res, err := http.Post(n.web+"/v1/transactions/"+someTxID+":commit", "application/json", body)
	if err != nil {
		t.Fatal(err)
	}
	if res.Body.Close(); res.StatusCode != http.StatusOK {
		t.Fatalf("the commit returned %s", res.Status)
	}
	if got := <-records; got != "a b" {
		t.Errorf("the vote has the record %q", got)
	}
}
