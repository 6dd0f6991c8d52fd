package bank

import (
	"context"
	"strconv"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/kv"
)

// kvStore keeps its accounts in package kv's store, served over gRPC.
type kvStore struct{ *service }

// NewKV returns the account store for a `decree participant kv` whose file is at path.
func NewKV(p *localcluster.Participant, path string) AccountStore { return &kvStore{&service{p, path}} }

// StartKV starts a kv participant and returns its account store.
func StartKV(c *localcluster.Cluster, name, path string) (AccountStore, error) {
	p, err := c.StartParticipant(name, "participant", "kv", "--path", path)
	return NewKV(p, path), err
}

// operation is one operation in a kv payload.
type operation struct {
	Op     string `json:"op"`
	Key    string `json:"key"`
	Amount int64  `json:"amount"`
	Min    *int64 `json:"min,omitempty"`
}

// Payload adds to keys; a key that is not there counts as 0.
func (o *kvStore) Payload(moves []Move, _ bool) any {
	var operations []operation
	for _, m := range moves {
		op := operation{Op: "add", Key: m.Account.Name, Amount: m.Amount}
		if m.Amount < 0 {
			op.Min = new(int64) // never below zero
		}
		operations = append(operations, op)
	}
	return map[string]any{"ops": operations}
}

// Read reads a copy of the service's file.
func (o *kvStore) Read(ctx context.Context, cluster string) (Contents, error) {
	path, err := o.copyFile()
	if err != nil {
		return Contents{}, err
	}
	store, err := kv.Open(ctx, path, hclog.NewNullLogger())
	if err != nil {
		return Contents{}, err
	}
	defer store.Close()
	c := newContents(o.Name())
	var malformed error
	err = store.Read(ctx, func(at kv.Snapshot) error {
		at.Range("", func(key, value string) bool {
			c.Balances[key], malformed = strconv.ParseInt(value, 10, 64)
			return malformed == nil
		})
		if malformed != nil {
			return malformed
		}
		return at.Outcomes(func(outcome kv.Outcome) bool {
			if b := outcome.Branch; b.Cluster == cluster {
				c.Branches[Branch{b.TxID.String(), b.Number}] = outcome.Status
			} else {
				c.Foreign = append(c.Foreign, b.Cluster+"/"+b.Name())
			}
			return true
		})
	})
	return c, err
}
