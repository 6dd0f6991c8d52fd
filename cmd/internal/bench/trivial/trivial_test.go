package trivial

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func TestVotes(t *testing.T) {
	for payload, want := range map[string]txn.Vote{
		"": txn.VoteCommit, "commit": txn.VoteCommit, "no": txn.VoteAbort, "read": txn.VoteReadOnly,
	} {
		v, err := Participant{}.Prepare(t.Context(), participants.Branch{Payload: []byte(payload)})
		if err != nil || v.Kind != want {
			t.Errorf("payload %q: %v, %v, want %v", payload, v.Kind, err, want)
		}
	}
}
