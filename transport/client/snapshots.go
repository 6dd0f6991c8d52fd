package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// errTruncatedSnapshot means that the stream did not deliver the whole snapshot intact.
var errTruncatedSnapshot = errors.New("decree: the snapshot was truncated or corrupted in transit; save it again")

// SaveSnapshot copies a snapshot of the cluster's state, taken after the call began. It
// calls begin with the snapshot's header and writes the content to the writer that begin
// returns. If the copy restarts on another node, it calls begin again, which must discard
// anything written so far. If local is true, the first node that responds returns its own
// state, however stale.
func (c *Client) SaveSnapshot(ctx context.Context, local bool, begin func(*decreev1.SnapshotHeader) (io.Writer, error)) error {
	var own error // a local error, which a retry would not fix
	_, err := do(ctx, c, &call{mode: read}, func(ctx context.Context, conn *grpc.ClientConn) (struct{}, error) {
		err := save(ctx, conn, local, begin)
		if _, remote := status.FromError(err); err != nil && !remote {
			own, err = err, nil
		}
		return struct{}{}, err
	})
	return errors.Join(err, own)
}

func save(ctx context.Context, conn *grpc.ClientConn, local bool, begin func(*decreev1.SnapshotHeader) (io.Writer, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := decreev1.NewSnapshotsClient(conn).Save(ctx, &decreev1.SaveRequest{Local: local})
	if err != nil {
		return err
	}
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	to, err := begin(first.GetHeader())
	if err != nil {
		return err
	}
	sum, n := sha256.New(), uint64(0)
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return errTruncatedSnapshot
		}
		if err != nil {
			return err
		}
		if end := part.GetEnd(); end != nil {
			if end.GetBytes() != n || !bytes.Equal(end.GetSha256(), sum.Sum(nil)) {
				return errTruncatedSnapshot
			}
			return nil
		}
		n += uint64(len(part.GetChunk()))
		sum.Write(part.GetChunk())
		if _, err := to.Write(part.GetChunk()); err != nil {
			return fmt.Errorf("write the snapshot: %w", err)
		}
	}
}

// Unresolved lists the transactions that only an operator can decide. Either their outcome
// may have been lost in a restore, or they are older than the retained history and still
// prepared on a participant.
func (c *Client) Unresolved(ctx context.Context) (*decreev1.ListUnresolvedResponse, error) {
	return do(ctx, c, &call{mode: read}, rpc(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.ListUnresolved, &decreev1.ListUnresolvedRequest{}))
}

// Evidence asks the participants for the state of an unresolved transaction. It returns
// [ErrNotLost] for any other transaction.
func (c *Client) Evidence(ctx context.Context, txid string) (*decreev1.UnresolvedTransaction, error) {
	answer, err := do(ctx, c, &call{mode: read}, rpc(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.GetEvidence, &decreev1.GetEvidenceRequest{Txid: text(txid)}))
	return answer.GetTransaction(), err
}

// Decide permanently decides up to 1000 unresolved transactions. The reason is kept in the
// audit trail. A transaction that is already decided keeps its decision, which is
// returned. An abort fails with [ErrLost] while a database that may have committed is unread.
func (c *Client) Decide(ctx context.Context, outcome Outcome, reason string, txids ...string) ([]*decreev1.Transaction, error) {
	return c.decide(ctx, outcome, reason, txids, false)
}

// ForceDecide is Decide even if a database that may have committed is unread. If it has, the abort becomes damage.
func (c *Client) ForceDecide(ctx context.Context, outcome Outcome, reason string, txids ...string) ([]*decreev1.Transaction, error) {
	return c.decide(ctx, outcome, reason, txids, true)
}

func (c *Client) decide(ctx context.Context, outcome Outcome, reason string, txids []string, force bool) ([]*decreev1.Transaction, error) {
	req := &decreev1.DecideRequest{Outcome: decreev1.Outcome(outcome), Reason: text(reason), Force: force}
	for _, id := range txids {
		req.Txids = append(req.Txids, text(id))
	}
	answer, err := do(ctx, c, &call{}, rpc(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.Decide, req))
	return answer.GetTransactions(), err
}
