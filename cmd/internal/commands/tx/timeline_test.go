package tx

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestTimelineHandlesZeroAndNegativeDurations(t *testing.T) {
	after := func(d time.Duration) *timestamppb.Timestamp {
		return timestamppb.New(time.Unix(1_700_000_000, 0).Add(d))
	}
	one := &decreev1.Recording{Begun: after(0), Staging: after(0), Branches: []*decreev1.RecordedBranch{{Number: 1, PrepareSent: after(0)}}}
	for _, told := range []*decreev1.GetTimelineResponse{
		{}, {Recordings: []*decreev1.Recording{{}}},
		{Transaction: &decreev1.Transaction{Branches: []*decreev1.Branch{{Number: 1}}}, Recordings: []*decreev1.Recording{one}},
		{Recordings: []*decreev1.Recording{{Staging: after(time.Second), Staged: after(0)}}}, // clocks that went back
	} {
		for line := range strings.Lines(newTimeline(told).picture()) {
			if cli.DisplayWidth(line) > 100 {
				t.Errorf("%v: %s", told, line)
			}
		}
	}
}
