package client

import (
	"cmp"
	"context"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// DefaultMaxPause is the longest that [Client.ExportForDump] pauses writers, if maxPause is zero.
const DefaultMaxPause = 2 * time.Second

// ExportForDump is [Client.ExportSnapshots] that also accepts the participants of one MySQL or MariaDB
// server. If there are any, the result has a PauseID: their writers are paused, and the server has no
// prepared branch. Start the dump at once, and call [Client.EndPause] when it has opened its snapshot.
//
// After maxPause, which may be up to 5 seconds, the writers continue and the export fails. An attempt that
// reaches this limit returns [ErrReadRejected] and is not repeated, because that would pause them again.
func (c *Client) ExportForDump(ctx context.Context, names []string, timeout, maxPause time.Duration) (*Snapshots, error) {
	return c.export(ctx, names, &decreev1.ExportRequest{Timeout: durationProto(timeout), MaxPause: durationProto(cmp.Or(maxPause, DefaultMaxPause))})
}

// EndPause lets the writers continue. It returns nil only if the server has had no prepared branch since
// [Client.ExportForDump] returned. After any error, discard the dump.
func (c *Client) EndPause(ctx context.Context, pauseID string) error {
	req := &decreev1.EndPauseRequest{PauseId: pauseID}
	_, err := doRead(ctx, c, rpc(decreev1.NewDumpsClient, decreev1.DumpsClient.EndPause, req))
	return err
}
