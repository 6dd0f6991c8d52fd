package client

import (
	"context"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// AcceptServer makes a database participant use the next server that it reaches, even a former
// primary. Commits that this server lacks are reported as damage. A reason for the audit trail is
// required; give it with [Because].
func (c *Client) AcceptServer(ctx context.Context, participant string) error {
	_, err := c.ChooseServer(ctx, participant, "")
	return err
}

// ChooseServer is like [Client.AcceptServer] for the host that decree's error names. If it succeeds, that host is in
// use. If host is empty, the response says whether the participant is still waiting for a writable server.
func (c *Client) ChooseServer(ctx context.Context, participant, host string) (*decreev1.AcceptServerResponse, error) {
	return do(ctx, c, &call{}, rpc(decreev1.NewFailoversClient, decreev1.FailoversClient.AcceptServer,
		&decreev1.AcceptServerRequest{Name: participant, Reason: because(ctx), Server: text(host)}))
}

// VerifyParticipant checks that a database participant still has each commit that it acknowledged, back to
// the horizon. Missing commits are counted in the response and reported as damage; they are not an error.
// If ctx ends first, the check continues in the background.
func (c *Client) VerifyParticipant(ctx context.Context, participant string) (*decreev1.VerifyCommitsResponse, error) {
	return do(ctx, c, &call{mode: read}, rpc(decreev1.NewCommitsClient, decreev1.CommitsClient.Verify, &decreev1.VerifyCommitsRequest{Name: text(participant)}))
}
