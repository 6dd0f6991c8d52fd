package transport

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/limits"
)

// metadataSubscribed is the response header of a watch that has been accepted. It lets a client
// distinguish that from a rejection, whose headers are empty.
const metadataSubscribed = "decree-subscribed"

// confirmSubscription sends a watch's response headers without waiting for its first event. Call
// it only once the watch can no longer be rejected and will see every later change.
func confirmSubscription(ctx context.Context) {
	_ = grpc.SendHeader(ctx, metadata.Pairs(metadataSubscribed, "true")) // If the client is gone, ctx ends too.
}

// Watch implements the RPC from this node's applied state. If the txid is unknown, it waits for the
// transaction to appear.
func (s *transactions) Watch(req *decreev1.WatchRequest, stream grpc.ServerStreamingServer[decreev1.WatchResponse]) error {
	var one *txn.TxID
	if req.GetTxid() != "" {
		id, err := txidOf(req.GetTxid())
		if err != nil {
			return apierr.Status(err, req.GetTxid())
		}
		one = &id
	}
	select {
	case s.watches <- struct{}{}:
		defer func() { <-s.watches }()
	default:
		return apierr.Status(&coordinator.BusyError{What: "too many watches on this node", RetryAfter: limits.BusyDelay}, req.GetTxid())
	}
	err := s.follow(stream.Context(), one, func(t *txn.Transaction) error {
		return stream.Send(&decreev1.WatchResponse{Transaction: transactionMessage(t, nil)})
	})
	if err != nil && s.stopping.Err() != nil {
		err = apierr.ErrStopping
	}
	return apierr.Status(err, req.GetTxid())
}

// follow sends one transaction's current state and its changes until it finishes. If one is nil, it
// sends the changes of all transactions indefinitely. It subscribes before it reads the current
// state, so that no change is missed, and skips the events that this state already includes.
func (s *transactions) follow(ctx context.Context, one *txn.TxID, send func(*txn.Transaction) error) error {
	caller := coordinator.CallerOf(ctx)
	w := s.cfg.Machine.Watch(one)
	defer w.Close()
	if err := w.Err(); err != nil {
		return fmt.Errorf("watch: %w", err)
	}
	confirmSubscription(ctx)
	var last *txn.Transaction
	if one != nil {
		if t, ok := s.visible(ctx, *one); ok && s.guard.ScopeOf(ctx).Sees(t) {
			last = t
		}
	}
	if last != nil {
		if err := send(last); err != nil {
			return err
		}
	}
	for one == nil || last == nil || !last.State.Finished() {
		t, err := w.Next(ctx)
		if err != nil {
			return fmt.Errorf("watch: %w", err)
		}
		if t.Placeholder() || !caller.Sees(t) || !s.guard.ScopeOf(ctx).Sees(t) || one != nil && last != nil && !later(t, last) {
			continue
		}
		if err := send(t); err != nil {
			return err
		}
		last = t
	}
	return nil
}

// later reports whether t is a newer version of the transaction than last. Branches and receipts
// are never removed, and the state only advances. The exception is an abort that adopts branches:
// it returns from Aborted to Aborting, so the branches are compared first.
func later(t, last *txn.Transaction) bool {
	if len(t.Branches) != len(last.Branches) {
		return len(t.Branches) > len(last.Branches)
	}
	if t.State != last.State {
		return t.State > last.State
	}
	return receipts(t) > receipts(last)
}

func receipts(t *txn.Transaction) int {
	n := 0
	for _, b := range t.Branches {
		if b.Receipt != txn.ReceiptNone {
			n++
		}
	}
	return n
}
