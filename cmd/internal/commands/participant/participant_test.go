package participant

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestListWarnsOfPausedParticipants(t *testing.T) {
	var stdout, stderr strings.Builder
	all := []*decreev1.Participant{{Name: "orders"}, {Name: "stock", PausedSince: timestamppb.Now()}}
	if err := participantTable(cli.NewEnv(nil, nil, &stdout, &stderr), all); err != nil {
		t.Fatal(err)
	}
	if got := stderr.String(); !strings.Contains(got, "stock is paused") || strings.Contains(got, "orders") {
		t.Errorf("the warnings are %q", got)
	}
}
