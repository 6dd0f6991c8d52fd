package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Group is one of several clusters among which an application shares out its
// transactions. The zero Group is that of a cluster which takes every txid.
type Group = group.Group

// ErrMisplaced is wrapped where a cluster is not the group that its place among
// [GroupsConfig.Clusters] says. Nothing was sent to it.
var ErrMisplaced = errors.New("decree: the cluster is not the group that it is configured as")

// GroupsConfig says where the groups are.
type GroupsConfig struct {
	// Clusters are all groups, in their order: the first is group 1. How many there are
	// never changes.
	Clusters []Config
	// Near names the groups, from 1, that new transactions go to, for example those whose
	// leaders are in the client's region; empty means all. Txids are drawn until one belongs
	// to such a group, which takes microseconds. Existing transactions of all groups are found.
	Near []int
}

// Validate reports every problem at once.
func (c GroupsConfig) Validate() error {
	var errs []error
	if n := len(c.Clusters); n < 1 || n > group.Slots {
		errs = append(errs, fmt.Errorf("decree: %d clusters, want 1 to %d", n, group.Slots))
	}
	for i, cluster := range c.Clusters {
		if err := cluster.Validate(); err != nil {
			errs = append(errs, fmt.Errorf("decree: group %d: %w", i+1, err))
		}
	}
	for _, n := range c.Near {
		if n < 1 || n > len(c.Clusters) {
			errs = append(errs, fmt.Errorf("decree: near group %d of %d", n, len(c.Clusters)))
		}
	}
	return errors.Join(errs...)
}

// Groups runs transactions on several clusters that share nothing, for more load than one
// leader takes, or for a cluster in each region. A transaction's key or txid determines its cluster,
// so that a retry, an inquiry or a restarted application reaches the same one. It is safe for
// concurrent use.
//
// Each cluster must know which group it is (decree cluster group K --of N). Groups asks a
// cluster before the first call to it, and fails with [ErrMisplaced] if it is another group or
// none. A txid that reaches the wrong cluster in another way is refused there, with
// [ErrOtherGroup].
type Groups struct {
	clusters []*groupCluster // set once by NewGroups, in the order of the groups
	near     []int
}

// groupCluster is one group's cluster.
type groupCluster struct {
	group   Group
	client  *Client
	checked atomic.Bool // it is the group that it should be
}

// NewGroups makes a client of all groups. It does not wait for a connection. Close it when
// done.
func NewGroups(cfg GroupsConfig) (*Groups, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	g := &Groups{near: slices.Clone(cfg.Near)}
	for i, cluster := range cfg.Clusters {
		c, err := New(cluster)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("decree: group %d: %w", i+1, err), g.Close())
		}
		p := &groupCluster{group: Group{Number: i + 1, Of: len(cfg.Clusters)}, client: c}
		c.group.Store(&p.group)
		g.clusters = append(g.clusters, p)
	}
	return g, nil
}

// Close ends all connections. Calls under way fail.
func (g *Groups) Close() error {
	var errs []error
	for _, p := range g.clusters {
		errs = append(errs, p.client.Close())
	}
	return errors.Join(errs...)
}

// NewTxID makes a txid of a near group, or of any where none is.
func (g *Groups) NewTxID() (string, error) {
	for {
		id, err := uuid.NewV7()
		if err != nil {
			return "", fmt.Errorf("decree: make a txid: %w", err)
		}
		if len(g.near) == 0 || slices.Contains(g.near, group.Number(id, len(g.clusters))) {
			return id.String(), nil
		}
	}
}

// Of returns the client of the cluster that a txid belongs to, for calls that Groups has no
// method for. The first time it asks that cluster which group it is. Errors are [ErrMalformedTxID], [ErrMisplaced] and those of [Client.Status].
func (g *Groups) Of(ctx context.Context, txid string) (*Client, error) {
	id, err := uuid.Parse(txid)
	if err != nil || len(txid) != len(uuid.UUID{}.String()) {
		return nil, fmt.Errorf("decree: %w: %q", ErrMalformedTxID, txid)
	}
	return g.placeOf(ctx, id)
}

// OfKey is Of for what is submitted with a key. Near is of no account for it.
func (g *Groups) OfKey(ctx context.Context, key string) (*Client, error) {
	return g.placeOf(ctx, txn.KeyedID(txn.Owner{}, key, 0))
}

func (g *Groups) placeOf(ctx context.Context, id [16]byte) (*Client, error) {
	p := g.clusters[group.Number(id, len(g.clusters))-1]
	return p.client, p.check(ctx)
}

// All returns the clients of all clusters, in the order of the groups, for calls that go to
// each, such as [Client.List] and [Client.PutParticipant].
func (g *Groups) All() []*Client {
	clients := make([]*Client, len(g.clusters))
	for i, p := range g.clusters {
		clients[i] = p.client
	}
	return clients
}

// Submit is [Client.Submit] at the transaction's cluster, which its key determines, or else its
// txid.
func (g *Groups) Submit(ctx context.Context, t Transaction) (Result, error) {
	if t.Key != "" {
		c, err := g.OfKey(ctx, t.Key)
		if err != nil {
			return Result{TxID: t.TxID}, err
		}
		return c.Submit(ctx, t)
	}
	txid := t.TxID
	if txid == "" { // this one only chooses the cluster, whose client makes the txid of each run
		var err error
		if txid, err = g.NewTxID(); err != nil {
			return Result{}, err
		}
	}
	c, err := g.Of(ctx, txid)
	if err != nil {
		return Result{TxID: t.TxID}, err
	}
	return c.Submit(ctx, t)
}

// Begin is [Client.Begin] at a near group's cluster, or at any where none is.
func (g *Groups) Begin(ctx context.Context, timeout time.Duration) (*Tx, error) {
	txid, err := g.NewTxID()
	if err != nil {
		return nil, err
	}
	return g.BeginAs(ctx, txid, timeout)
}

// BeginAs is [Client.BeginAs] at the transaction's cluster.
func (g *Groups) BeginAs(ctx context.Context, txid string, timeout time.Duration) (*Tx, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return nil, err
	}
	return c.BeginAs(ctx, txid, timeout)
}

// Inquire is [Client.Inquire] at the transaction's cluster.
func (g *Groups) Inquire(ctx context.Context, txid string) (Result, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return Result{TxID: txid}, err
	}
	return c.Inquire(ctx, txid)
}

// Get is [Client.Get] at the transaction's cluster.
func (g *Groups) Get(ctx context.Context, txid string) (*decreev1.Transaction, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return nil, err
	}
	return c.Get(ctx, txid)
}

// check asks the cluster once which group it is. One that is alone may have been told
// nothing.
func (p *groupCluster) check(ctx context.Context) error {
	if p.checked.Load() {
		return nil
	}
	is, err := p.askGroup(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("decree: ask %s which group it is: %w", p.group, err)
	case is == p.group, is == Group{} && p.group.Of == 1:
		p.checked.Store(true)
		return nil
	case is == Group{}:
		return fmt.Errorf("%w: %s at %s was told no group (decree cluster group %d --of %d, before its first participant)",
			ErrMisplaced, p.group, p.client.endpoints.all[0].address, p.group.Number, p.group.Of)
	default:
		return fmt.Errorf("%w: %s at %s is %s", ErrMisplaced, p.group, p.client.endpoints.all[0].address, is)
	}
}

// askGroup asks until the leader answers, or a node that knows the group: a follower that does
// not may be behind.
func (p *groupCluster) askGroup(ctx context.Context) (Group, error) {
	for {
		status, err := p.client.Status(ctx)
		if err != nil {
			return Group{}, err
		}
		is := Group{Number: int(status.GetGroup().GetNumber()), Of: int(status.GetGroup().GetOf())}
		if is != (Group{}) || status.GetLeader() == status.GetNode() {
			return is, nil
		}
		select {
		case <-time.After(askGroupPause):
		case <-ctx.Done():
			return is, context.Cause(ctx)
		}
	}
}

// askGroupPause is the pause before a follower that is behind is asked again.
const askGroupPause = 100 * time.Millisecond

// SetGroup tells a new cluster which group it is, of how many, once and for good: before
// its first participant is registered. The same again changes nothing; see [ErrGroupStays]
// and [ErrTooLateForGroup] for what is refused.
func (c *Client) SetGroup(ctx context.Context, g Group) error {
	_, err := do(ctx, c, &call{}, rpc(decreev1.NewGroupsClient, decreev1.GroupsClient.SetGroup, &decreev1.SetGroupRequest{
		Group:  &decreev1.Group{Number: uint32(max(g.Number, 0)), Of: uint32(max(g.Of, 0))}, //nolint:gosec // the server bounds them
		Reason: because(ctx),
	}))
	return err
}

// underNewID runs a call under a txid that the client makes. At first a client does not know
// that its cluster is one of several. A refusal says so, once, and since nothing was done under
// the refused txid, another takes its place.
func underNewID[T any](c *Client, run func(txid string) (T, error)) (answer T, err error) {
	for {
		id, err := uuid.NewV7()
		if err != nil {
			return answer, fmt.Errorf("decree: make a txid: %w", err)
		}
		if g := c.group.Load(); g != nil && !g.Takes(id) {
			continue
		}
		answer, err = run(id.String())
		if !c.learnsGroup(id, err) {
			return answer, err
		}
	}
}

// learnsGroup reports whether err names the cluster's group, to which the txid does not belong.
func (c *Client) learnsGroup(id uuid.UUID, err error) bool {
	var refusal *Error
	if !errors.As(err, &refusal) || refusal.Reason != ErrOtherGroup || refusal.Group.Takes(id) {
		return false
	}
	c.group.CompareAndSwap(nil, &refusal.Group)
	return *c.group.Load() == refusal.Group
}

// groupOf reads a refusal's metadata; it is the zero Group where they tell none.
func groupOf(metadata map[string]string) Group {
	number, err1 := strconv.Atoi(metadata["group"])
	of, err2 := strconv.Atoi(metadata["groups"])
	g := Group{Number: number, Of: of}
	if errors.Join(err1, err2, g.Validate()) != nil {
		return Group{}
	}
	return g
}
