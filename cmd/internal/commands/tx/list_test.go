package tx

import (
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// The log can still show a transaction as committing after its client has seen it delivered.
func TestListedState(t *testing.T) {
	for _, tt := range []struct {
		state  decreev1.State
		branch *decreev1.Branch
		want   string
	}{
		{decreev1.State_STATE_COMMITTING, &decreev1.Branch{}, "committed"},
		{decreev1.State_STATE_ABORTING, &decreev1.Branch{}, "aborted"},
		{decreev1.State_STATE_COMMITTING, &decreev1.Branch{LastError: "refused"}, "committing"},
		{decreev1.State_STATE_ABORTING, &decreev1.Branch{Attempts: 2}, "aborting"},
		{decreev1.State_STATE_PREPARING, &decreev1.Branch{}, "preparing"},
	} {
		got := listedState(&decreev1.Transaction{State: tt.state, Decided: &decreev1.Stamp{Time: timestamppb.Now()}, Branches: []*decreev1.Branch{tt.branch}})
		if got != tt.want {
			t.Errorf("%v with %v: %s, want %s", tt.state, tt.branch, got, tt.want)
		}
	}
}
