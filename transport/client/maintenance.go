package client

import (
	"context"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// PauseParticipant stops new work at a participant and at the other names of its database, and returns once nothing is
// prepared or in progress there. If ctx is about to end first, it returns [ErrParticipantInUse]. New work stays
// stopped then, and the call can be repeated. Give a reason for the audit trail with [Because].
func (c *Client) PauseParticipant(ctx context.Context, participant string) (*decreev1.PauseResponse, error) {
	return do(ctx, c, &call{}, rpc(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Pause,
		&decreev1.PauseRequest{Name: text(participant), Reason: because(ctx)}))
}

// ResumeParticipant opens new connections to a paused participant, checks a database for lost commits, and ends the
// pause. Lost commits are counted in the response, and are not an error. If the check fails, it returns
// [ErrParticipantUnfit] and the pause continues. skipCheck ends the pause at once.
func (c *Client) ResumeParticipant(ctx context.Context, participant string, skipCheck bool) (*decreev1.ResumeResponse, error) {
	return do(ctx, c, &call{}, rpc(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Resume,
		&decreev1.ResumeRequest{Name: text(participant), Reason: because(ctx), SkipCheck: skipCheck}))
}

// ResumeWithNewContents is like [Client.ResumeParticipant], for a database that was refreshed on purpose, such as a staging
// database. decree no longer checks the earlier commits there, and resolves their damage.
func (c *Client) ResumeWithNewContents(ctx context.Context, participant string) (*decreev1.ResumeResponse, error) {
	return do(ctx, c, &call{}, rpc(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Resume,
		&decreev1.ResumeRequest{Name: text(participant), Reason: because(ctx), AcceptContents: true}))
}
