package commands

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

type fakeHalt struct {
	decreev1.UnimplementedRecoveryServer
	dismissed atomic.Bool
}

func (*fakeHalt) GetRecovery(context.Context, *decreev1.GetRecoveryRequest) (*decreev1.GetRecoveryResponse, error) {
	return &decreev1.GetRecoveryResponse{LostLog: &decreev1.LostLog{Halted: true}}, nil
}

func (f *fakeHalt) Dismiss(context.Context, *decreev1.DismissRequest) (*decreev1.DismissResponse, error) {
	return &decreev1.DismissResponse{Dismissed: !f.dismissed.Swap(true)}, nil
}

func TestAHaltIsReportedAndEndsOnlyWithConfirmation(t *testing.T) {
	const dismiss = "cluster dismiss lost-log --reason clone"
	for _, c := range []struct {
		line, typed, says string
		exit              int
	}{
		{"status -o json", "", `"problems":[{"kind":"lost-log","subject":"halted"`, cli.ExitUnavailable},
		{"cluster status", "", "its log has lost commits", cli.ExitOK},
		{dismiss, "no\n", "nothing was changed", cli.ExitUsage},
		{dismiss, "resume\n", "is dismissed", cli.ExitOK},
		{dismiss + " --yes", "", "is dismissed", cli.ExitOK},
	} {
		halt := &fakeHalt{}
		node := &fakeNode{recovery: halt, status: &decreev1.StatusResponse{Node: "n1", Leader: "n1", LostLog: &decreev1.LostLog{Halted: true}}}
		err := runContext(t.Context(), c.typed, argsAt(node.serve(t), c.line)...).expect(c.says, c.exit)
		if err != nil || halt.dismissed.Load() != (c.says == "is dismissed") {
			t.Errorf("%s: dismissed is %t; %v", c.line, halt.dismissed.Load(), err)
		}
	}
}
