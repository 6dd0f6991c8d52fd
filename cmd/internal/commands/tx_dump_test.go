package commands

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// fakePause is a node that has paused writers. Its export fails when the pause ends, which must not
// matter to a dump that has no PostgreSQL snapshots.
type fakePause struct {
	decreev1.UnimplementedReadsServer
	decreev1.UnimplementedDumpsServer
	verdict error
	ended   chan struct{}
}

func (f *fakePause) Export(_ *decreev1.ExportRequest, s grpc.ServerStreamingServer[decreev1.ExportResponse]) error {
	if err := s.Send(&decreev1.ExportResponse{PauseId: "pause"}); err != nil {
		return err
	}
	select {
	case <-f.ended:
	case <-s.Context().Done():
	}
	return refuse(codes.Unavailable, "READ_UNAVAILABLE", "the leader has changed")
}

func (f *fakePause) EndPause(context.Context, *decreev1.EndPauseRequest) (*decreev1.EndPauseResponse, error) {
	close(f.ended)
	return &decreev1.EndPauseResponse{}, f.verdict
}

func TestADumpIsPassedOnOnlyAfterItsPauseIsConfirmed(t *testing.T) {
	const mariadb = "CHANGE MASTER TO MASTER_LOG_FILE='log.000001', MASTER_LOG_POS=4;\nrows\n"
	const mysql = "-- CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='log.000001', SOURCE_LOG_POS=4;\nrows\n"
	long := strings.Repeat("x", 32<<10-10) + "\n" + mysql // The position spans two reads.
	for _, tt := range []struct {
		name, dump, script string
		verdict            error
		lost               bool
		want               ran // stderr must contain the text, or be empty
	}{
		{"MariaDB", mariadb, "cat", nil, false, ran{0, mariadb, ""}},
		{"MySQL", long, "cat", nil, false, ran{0, long, ""}},
		{"failed program", "", "exit 42", nil, false, ran{42, "", ""}},
		{"no position", "rows\n", "cat", nil, false, ran{cli.ExitFailed, "rows\n", "no binary log position"}},
		{"two dumps", mysql + mysql, "cat", nil, false, ran{cli.ExitFailed, "", "only one dump"}},
		{"lost pause", "", "exec sleep 600", nil, true, ran{cli.ExitUnavailable, "", "the leader has changed"}},
		{"prepared branch", mariadb, "cat; exec sleep 600", refuse(codes.FailedPrecondition, "READ_REJECTED", "prepared branches"), false,
			ran{cli.ExitFailed, "", "prepared branches"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := &fakePause{verdict: tt.verdict, ended: make(chan struct{})}
			if tt.lost {
				close(f.ended)
			}
			got := run(t, &fakeNode{reads: f}, tt.dump, "tx", "export-snapshots", "orders", "--", "sh", "-c", tt.script)
			if got.exit != tt.want.exit || got.stdout != tt.want.stdout ||
				!strings.Contains(got.stderr, tt.want.stderr) || tt.want.stderr == "" && got.stderr != "" {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}
