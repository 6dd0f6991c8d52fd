package transport

import (
	"context"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// lookup finds transactions whoever owns them. It implements [auth.Transactions].
type lookup struct {
	machine *fsm.Machine
	router  *forward.Router
}

// Known returns a transaction from this node's state, or nil.
func (l lookup) Known(txid string) *decreev1.Transaction {
	id, err := txn.ParseTxID(txid)
	t, known := l.machine.Transaction(id)
	if err != nil || !known {
		return nil
	}
	return transactionMessage(t, nil)
}

// AtLeader returns a transaction from the leader's state, or nil.
func (l lookup) AtLeader(ctx context.Context, txid string) (*decreev1.Transaction, error) {
	if _, err := txidOf(txid); err != nil {
		return nil, err
	}
	found, err := l.router.Do(ctx, &forward.Call[*decreev1.GetResponse]{
		Budget:   forward.CallBudget,
		ReadOnly: true,
		Local: func(context.Context) (*decreev1.GetResponse, error) {
			return &decreev1.GetResponse{Transaction: l.Known(txid)}, nil
		},
		Remote: forward.RPC(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Get, &decreev1.GetRequest{Txid: txid}),
	})
	if err != nil && apierr.ReasonOf(err) != apierr.ReasonNotFound {
		return nil, err
	}
	return found.GetTransaction(), nil
}

// Missing returns the error for an unknown txid. It distinguishes one that never ran from one that
// may have been forgotten.
func (l lookup) Missing(id txn.TxID) error {
	if err := l.machine.Cluster().CheckID(id); err != nil {
		return err
	}
	return txn.ErrUnknown
}
