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
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// A Group identifies one of several clusters across which an application shards its
// transactions. The zero Group represents a cluster that accepts every txid.
type Group = group.Group

// ErrMisplaced is wrapped in the error returned when a cluster's group does not match its
// position in [GroupsConfig.Clusters]. The request was not sent.
var ErrMisplaced = errors.New("decree: the cluster's group does not match the client's configuration")

// A GroupsConfig describes how to connect to every group.
type GroupsConfig struct {
	// Clusters lists all groups in order, starting with group 1. The number of groups can
	// never change.
	Clusters []Config
	// Near lists the groups, numbered from 1, that should receive new transactions, for
	// example those whose leaders are in the client's region. Empty means all groups. The
	// client generates txids until one belongs to a listed group, which takes
	// microseconds. It can still look up existing transactions in any group.
	Near []int
}

// Validate returns an error that lists every problem in c, or nil if there are none.
func (c GroupsConfig) Validate() error {
	var errs []error
	if n := len(c.Clusters); n < 1 || n > group.Slots {
		errs = append(errs, fmt.Errorf("decree: got %d clusters, expected 1 to %d", n, group.Slots))
	}
	for i, cluster := range c.Clusters {
		if err := cluster.Validate(); err != nil {
			errs = append(errs, fmt.Errorf("decree: group %d: %w", i+1, err))
		}
	}
	for _, n := range c.Near {
		if n < 1 || n > len(c.Clusters) {
			errs = append(errs, fmt.Errorf("decree: Near group %d is not between 1 and %d", n, len(c.Clusters)))
		}
	}
	return errors.Join(errs...)
}

// Groups shards transactions across several independent clusters, either to handle more
// load than one leader can or to run a cluster in each region. A transaction's key or txid
// determines its cluster, so retries, inquiries and restarted applications all reach the
// same one. It is safe for concurrent use.
//
// Each cluster must be assigned its group with "decree cluster group K --of N". Groups
// checks this before its first call to a cluster, and returns [ErrMisplaced] if the
// cluster has a different group or none. If a txid reaches the wrong cluster some other
// way, that cluster rejects it with [ErrOtherGroup].
type Groups struct {
	clusters []*groupCluster // set once by NewGroups, in the order of the groups
	near     []int
}

// groupCluster is one group's cluster.
type groupCluster struct {
	group   Group
	client  *Client
	checked atomic.Bool // the cluster has confirmed its group
}

// NewGroups returns a client for all groups. It does not wait for a connection. The caller
// should call Close when finished.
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

// Close closes all connections. Calls in progress fail.
func (g *Groups) Close() error {
	var errs []error
	for _, p := range g.clusters {
		errs = append(errs, p.client.Close())
	}
	return errors.Join(errs...)
}

// NewTxID returns a new txid that belongs to one of the Near groups, or to any group if
// Near is empty.
func (g *Groups) NewTxID() (string, error) {
	for {
		id, err := uuid.NewV7()
		if err != nil {
			return "", fmt.Errorf("decree: generate a txid: %w", err)
		}
		if len(g.near) == 0 || slices.Contains(g.near, group.Number(id, len(g.clusters))) {
			return id.String(), nil
		}
	}
}

// Of returns the client for the cluster that owns txid. Use it for calls that Groups has
// no method for. On first use, it verifies the cluster's group. It can return
// [ErrMalformedTxID], [ErrMisplaced] or an error from [Client.Status].
func (g *Groups) Of(ctx context.Context, txid string) (*Client, error) {
	id, err := uuid.Parse(txid)
	if err != nil || len(txid) != len(uuid.UUID{}.String()) {
		return nil, fmt.Errorf("decree: %w: %q", ErrMalformedTxID, txid)
	}
	return g.clientFor(ctx, id)
}

// OfKey is like [Groups.Of], but for an idempotency key. It ignores Near.
func (g *Groups) OfKey(ctx context.Context, key string) (*Client, error) {
	return g.clientFor(ctx, txn.KeyedID(txn.Owner{}, key, 0))
}

func (g *Groups) clientFor(ctx context.Context, id [16]byte) (*Client, error) {
	p := g.clusters[group.Number(id, len(g.clusters))-1]
	return p.client, p.check(ctx)
}

// All returns the clients for all clusters, in group order. Use it for calls that must go
// to every cluster, such as [Client.List] and [Client.PutParticipant].
func (g *Groups) All() []*Client {
	clients := make([]*Client, len(g.clusters))
	for i, p := range g.clusters {
		clients[i] = p.client
	}
	return clients
}

// Submit calls [Client.Submit] on the cluster that owns the transaction's key or, if it
// has no key, its txid.
func (g *Groups) Submit(ctx context.Context, t Transaction) (Result, error) {
	c, err := g.route(ctx, t.Key, t.TxID)
	if err != nil {
		return Result{TxID: t.TxID}, err
	}
	return c.Submit(ctx, t)
}

// route returns the client for a transaction with the given key or txid, or with neither.
func (g *Groups) route(ctx context.Context, key, txid string) (*Client, error) {
	if key != "" {
		return g.OfKey(ctx, key)
	}
	if txid == "" { // This txid only chooses the cluster, whose client generates the real one.
		var err error
		if txid, err = g.NewTxID(); err != nil {
			return nil, err
		}
	}
	return g.Of(ctx, txid)
}

// Begin calls [Client.Begin] on one of the Near groups, or on any group if Near is empty.
func (g *Groups) Begin(ctx context.Context, timeout time.Duration) (*Tx, error) {
	return g.BeginWith(ctx, BeginOptions{Timeout: timeout})
}

// BeginWith calls [Client.BeginWith] on the cluster that owns the key or txid. With neither,
// it chooses a cluster as [Groups.Begin] does.
func (g *Groups) BeginWith(ctx context.Context, o BeginOptions) (*Tx, error) {
	c, err := g.route(ctx, o.Key, o.TxID)
	if err != nil {
		return nil, err
	}
	return c.BeginWith(ctx, o)
}

// Join calls [Client.Join] on the cluster that owns the transaction.
func (g *Groups) Join(ctx context.Context, header string) (*Tx, error) {
	txid, _, err := parseJoinHeader(header)
	if err != nil {
		return nil, err
	}
	c, err := g.Of(ctx, txid)
	if err != nil {
		return nil, err
	}
	return c.Join(ctx, header)
}

// BeginAs calls [Client.BeginAs] on the cluster that owns txid.
func (g *Groups) BeginAs(ctx context.Context, txid string, timeout time.Duration) (*Tx, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return nil, err
	}
	return c.BeginAs(ctx, txid, timeout)
}

// Inquire calls [Client.Inquire] on the cluster that owns txid.
func (g *Groups) Inquire(ctx context.Context, txid string) (Result, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return Result{TxID: txid}, err
	}
	return c.Inquire(ctx, txid)
}

// Get calls [Client.Get] on the cluster that owns txid.
func (g *Groups) Get(ctx context.Context, txid string) (*decreev1.Transaction, error) {
	c, err := g.Of(ctx, txid)
	if err != nil {
		return nil, err
	}
	return c.Get(ctx, txid)
}

// check verifies the cluster's group, and caches a success. If there is only one cluster, it need
// not have a group.
func (p *groupCluster) check(ctx context.Context) error {
	if p.checked.Load() {
		return nil
	}
	is, err := p.askGroup(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("decree: verify the cluster for %s: %w", p.group, err)
	case is == p.group, is == Group{} && p.group.Of == 1:
		p.checked.Store(true)
		return nil
	case is == Group{}:
		return fmt.Errorf("%w: %s at %s has no group assigned (run decree cluster group %d --of %d before registering its first participant)",
			ErrMisplaced, p.group, p.client.endpoints.all[0].address, p.group.Number, p.group.Of)
	default:
		return fmt.Errorf("%w: %s at %s is %s", ErrMisplaced, p.group, p.client.endpoints.all[0].address, is)
	}
}

// askGroup returns the cluster's group. It retries while a follower reports none, because the
// follower may be lagging.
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
		if !async.Sleep(ctx, askGroupPause) {
			return is, context.Cause(ctx)
		}
	}
}

// askGroupPause is the pause before a follower that is behind is asked again.
const askGroupPause = 100 * time.Millisecond

// SetGroup permanently assigns a new cluster to group g. Call it before registering the
// first participant. Repeating the call with the same group has no effect. It can fail
// with [ErrGroupStays] or [ErrTooLateForGroup].
func (c *Client) SetGroup(ctx context.Context, g Group) error {
	_, err := do(ctx, c, &call{}, rpc(decreev1.NewGroupsClient, decreev1.GroupsClient.SetGroup, &decreev1.SetGroupRequest{
		Group:  &decreev1.Group{Number: uint32(max(g.Number, 0)), Of: uint32(max(g.Of, 0))}, // the server bounds them
		Reason: because(ctx),
	}))
	return err
}

// withNewTxID calls run with a generated txid. A new client does not know its cluster's group, and
// learns it from the first ErrOtherGroup. The rejected txid did not run, so it is safe to retry
// with another.
func withNewTxID[T any](c *Client, run func(txid string) (T, error)) (answer T, err error) {
	for {
		id, err := uuid.NewV7()
		if err != nil {
			return answer, fmt.Errorf("decree: generate a txid: %w", err)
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

// groupOf returns the group in an error's metadata, or the zero Group if there is none.
func groupOf(metadata map[string]string) Group {
	number, err1 := strconv.Atoi(metadata["group"])
	of, err2 := strconv.Atoi(metadata["groups"])
	g := Group{Number: number, Of: of}
	if errors.Join(err1, err2, g.Validate()) != nil {
		return Group{}
	}
	return g
}
