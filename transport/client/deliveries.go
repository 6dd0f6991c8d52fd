package client

import (
	"context"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Deliveries returns one page of the commits and aborts that have not succeeded.
func (c *Client) Deliveries(ctx context.Context, req *decreev1.ListDeliveriesRequest) (*decreev1.ListDeliveriesResponse, error) {
	return do(ctx, c, &call{mode: read}, rpc(decreev1.NewDeliveriesClient, decreev1.DeliveriesClient.ListDeliveries, req))
}

// Delivery returns the request and the last answer of a branch of a decided transaction.
// Branches are numbered from 1.
func (c *Client) Delivery(ctx context.Context, txid string, branch uint32) (*decreev1.GetDeliveryResponse, error) {
	req := &decreev1.GetDeliveryRequest{Txid: text(txid), Branch: branch}
	return do(ctx, c, &call{mode: read}, rpc(decreev1.NewDeliveriesClient, decreev1.DeliveriesClient.GetDelivery, req))
}

// UpdateDeliveries retries, resends or resolves up to 1000 deliveries. Resolving requires a reason;
// see [Because]. A resend is not repeated if it may have been carried out, because a service
// could then act twice; the error is [ErrOutcomeUnknown].
func (c *Client) UpdateDeliveries(ctx context.Context, action decreev1.DeliveryAction, deliveries []*decreev1.DeliveryRef) (*decreev1.UpdateDeliveriesResponse, error) {
	req := &decreev1.UpdateDeliveriesRequest{Deliveries: deliveries, Action: action, Reason: because(ctx)}
	var k call
	if action == decreev1.DeliveryAction_DELIVERY_ACTION_RESEND || action == decreev1.DeliveryAction_DELIVERY_ACTION_RESEND_WITH_NEW_KEY {
		k.mode = once
	}
	return do(ctx, c, &k, rpc(decreev1.NewDeliveriesClient, decreev1.DeliveriesClient.UpdateDeliveries, req))
}

// RedirectDeliveries publishes the waiting messages of up to 1000 branches to another destination.
// It changes those that are addressed to from, or all of them if from is empty.
func (c *Client) RedirectDeliveries(ctx context.Context, from, to string, deliveries []*decreev1.DeliveryRef) (*decreev1.UpdateDeliveriesResponse, error) {
	req := &decreev1.UpdateDeliveriesRequest{
		Deliveries: deliveries, Action: decreev1.DeliveryAction_DELIVERY_ACTION_REDIRECT, From: text(from), To: text(to), Reason: because(ctx),
	}
	return do(ctx, c, &call{}, rpc(decreev1.NewDeliveriesClient, decreev1.DeliveriesClient.UpdateDeliveries, req))
}
