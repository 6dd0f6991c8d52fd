package bank

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/bbolt"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/branch"
)

// wallet is a typical user-written service. It keeps accounts in a bbolt file and participates
// through transport/branch. It also keeps its own journal, so that the audit does not depend on the
// package under test.
type wallet struct{}

// walletMoves is the wallet's payload: the change to each account.
type walletMoves struct {
	Moves []walletMove `json:"moves"`
}

type walletMove struct {
	Account string `json:"account"`
	Amount  int64  `json:"amount"`
}

// The wallet's buckets. The file also has the SDK's "decree" bucket.
var (
	walletAccounts = []byte("accounts")
	walletJournal  = []byte("journal")  // branches that were committed, by name
	walletReserved = []byte("reserved") // branches that are prepared, by name
)

// fileWait bounds the wait for another process's lock on the file.
const fileWait = 5 * time.Second

// ServeWallet serves a wallet whose file is at path, until ctx ends. opts add to the
// server's options, credentials for example.
func ServeWallet(ctx context.Context, l net.Listener, path string, opts ...grpc.ServerOption) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: fileWait})
	if err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", path, err), l.Close())
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		var errs []error
		for _, name := range [][]byte{walletAccounts, walletJournal, walletReserved} {
			_, err := tx.CreateBucketIfNotExists(name)
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
	if err != nil {
		return errors.Join(err, l.Close(), db.Close())
	}
	server, err := branch.NewLocal(db, wallet{}, branch.Config{})
	if err != nil {
		return errors.Join(err, l.Close(), db.Close())
	}
	return errors.Join(server.Serve(ctx, l, opts...), db.Close())
}

// Prepare locks the accounts and checks their balances.
func (wallet) Prepare(tx *branch.Tx, b branch.Branch) (branch.Vote, error) {
	var p walletMoves
	if err := json.Unmarshal(b.Payload, &p); err != nil {
		return branch.No("payload: %v", err), nil
	}
	for _, m := range p.Moves {
		if err := tx.Hold(m.Account); err != nil {
			return branch.Conflict("%v", err), nil
		}
		have, err := walletBalance(tx.Tx, m.Account)
		switch {
		case err != nil:
			return branch.Vote{}, err
		case have+m.Amount < 0:
			return branch.No("%s has %d", m.Account, have), nil
		}
	}
	return branch.Yes(), tx.Bucket(walletReserved).Put([]byte(b.Name()), nil)
}

// Commit updates the balances and the journal.
func (wallet) Commit(tx *branch.Tx, b branch.Branch) error {
	var p walletMoves
	if err := json.Unmarshal(b.Payload, &p); err != nil {
		return err
	}
	for _, m := range p.Moves {
		have, err := walletBalance(tx.Tx, m.Account)
		if err != nil {
			return err
		}
		if err := tx.Bucket(walletAccounts).Put([]byte(m.Account), strconv.AppendInt(nil, have+m.Amount, 10)); err != nil {
			return err
		}
	}
	name := []byte(b.Name())
	return errors.Join(tx.Bucket(walletReserved).Delete(name), tx.Bucket(walletJournal).Put(name, nil))
}

// Abort only deletes the reservation. The locks are released automatically.
func (wallet) Abort(tx *branch.Tx, b branch.Branch) error {
	return tx.Bucket(walletReserved).Delete([]byte(b.Name()))
}

func walletBalance(tx *bbolt.Tx, account string) (int64, error) {
	value := tx.Bucket(walletAccounts).Get([]byte(account))
	if value == nil {
		return 0, nil
	}
	return strconv.ParseInt(string(value), 10, 64)
}

// walletStore is the account store for the service that ServeWallet runs.
type walletStore struct{ *service }

// NewWallet returns the account store for a wallet whose file is at path.
func NewWallet(p *localcluster.Participant, path string) AccountStore {
	return &walletStore{&service{p, path}}
}

// StartWallet starts a wallet service from the decree-lab binary at lab, and returns its account store.
func StartWallet(c *localcluster.Cluster, lab, name, path string) (AccountStore, error) {
	p, err := c.StartParticipantFrom(lab, name, "bank", "wallet", "--path", path)
	return NewWallet(p, path), err
}

// Payload returns a wallet payload. A missing account has a balance of 0.
func (o *walletStore) Payload(moves []Move, _ bool) any {
	var p walletMoves
	for _, m := range moves {
		p.Moves = append(p.Moves, walletMove{m.Account.Name, m.Amount})
	}
	return p
}

// Read reads a copy of the wallet's own file, with its journal.
func (o *walletStore) Read(_ context.Context, cluster string) (Contents, error) {
	path, err := o.copyFile()
	if err != nil {
		return Contents{}, err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: fileWait, ReadOnly: true})
	if err != nil {
		return Contents{}, fmt.Errorf("open %s: %w", path, err)
	}
	defer db.Close()
	c := newContents(o.Name())
	err = db.View(func(tx *bbolt.Tx) error {
		err := tx.Bucket(walletAccounts).ForEach(func(name, value []byte) (err error) {
			c.Balances[string(name)], err = strconv.ParseInt(string(value), 10, 64)
			return err
		})
		if err != nil {
			return err
		}
		for bucket, status := range map[string]participants.Status{
			string(walletJournal): participants.StatusCommitted, string(walletReserved): participants.StatusPrepared,
		} {
			_ = tx.Bucket([]byte(bucket)).ForEach(func(name, _ []byte) error { // the function never fails
				c.enter(string(name), cluster, status)
				return nil
			})
		}
		return nil
	})
	return c, err
}

// enter records a branch whose name is in transport/branch's format, cluster/txid/number.
func (c *Contents) enter(name, cluster string, status participants.Status) {
	parts := strings.Split(name, "/")
	if len(parts) == 3 && parts[0] == cluster {
		if number, err := strconv.Atoi(parts[2]); err == nil {
			c.Branches[Branch{parts[1], number}] = status
			return
		}
	}
	c.Foreign = append(c.Foreign, name)
}
