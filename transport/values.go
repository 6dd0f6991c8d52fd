package transport

import (
	"context"
	"errors"
	"strings"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file adds the values of a no vote to the responses that may have them. They can hold
// secrets, so messages omit them by default, and lists and watches never have them. See also
// restrictToParticipant and restrictToJoiner.

// reasonWithValues is reasonMessage with the values. A tombstone has none, because every caller
// can see it.
func reasonWithValues(t *txn.Transaction) *decreev1.AbortReason {
	m := reasonMessage(t)
	if m != nil && t.Reason.Values != "" && !t.Tombstone() {
		m.Values = []byte(t.Reason.Values)
	}
	return m
}

// transactionWithValues describes a transaction that the caller has asked for by its txid.
func (s *Server) transactionWithValues(t *txn.Transaction) *decreev1.Transaction {
	m := transactionMessage(t, s.cfg.Coordinator.Deliveries(t.ID))
	m.Reason = reasonWithValues(t)
	return m
}

// errorWithValues adds the values to the error of an early prepare if b is the branch that voted
// no. As for a result, the caller must have sent the same content.
func (s *Server) errorWithValues(ctx context.Context, id txn.TxID, b txn.Branch, err error) error {
	t, ok := s.visible(ctx, id)
	if !ok || !errors.Is(err, coordinator.ErrAborted) || t.Reason.Values == "" || t.Tombstone() {
		return err
	}
	if n := t.Branch(b.Participant); n == 0 || n != t.Reason.Branch || t.Branches[n-1].Digest != b.Digest {
		return err
	}
	return apierr.WithMetadata(err, apierr.MetadataValues, strings.ToValidUTF8(t.Reason.Values, "\uFFFD"))
}
