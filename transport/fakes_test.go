package transport

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const someTxID = "01890a5d-ac96-774b-bcce-b302099a8057"

// fakeCoordinator answers with what a test scripts; a method that is not scripted
// commits.
type fakeCoordinator struct {
	startErr error

	mu      sync.Mutex
	leading bool
	submits []coordinator.Submission

	submit     func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error)
	begin      func(ctx context.Context, id txn.TxID, timeout time.Duration) (*txn.Transaction, error)
	enlist     func(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error)
	commit     func(ctx context.Context, id txn.TxID, votes []txn.BranchVote, w coordinator.Wait) (coordinator.Result, error)
	abort      func(ctx context.Context, id txn.TxID, reason string, w coordinator.Wait) (coordinator.Result, error)
	inquire    func(ctx context.Context, id txn.TxID) (coordinator.Result, error)
	check      func(ctx context.Context, participant string) (coordinator.Inspection, error)
	read       func(ctx context.Context, branches []txn.Branch, timeout time.Duration) (coordinator.ReadResult, error)
	export     func(ctx context.Context, names []string, timeout time.Duration, ready func(coordinator.ReadResult) error) error
	deliveries []coordinator.Delivery
	timelines  []coordinator.Timeline
	loads      []coordinator.Load

	started started
	calls   bool // SubmitAsync fails, so that Submit is used
}

// started implements SubmitAsync on top of Submit for fake coordinators.
type started struct {
	mu      sync.Mutex
	cancels map[*coordinator.Waiter]context.CancelCauseFunc // guarded by mu
}

func (s *started) start(
	submit func(context.Context, coordinator.Submission) (coordinator.Result, error),
	sub coordinator.Submission, f *coordinator.Waiter, to coordinator.Listener,
) {
	ctx, cancel := context.WithCancelCause(context.Background())
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancels == nil {
		s.cancels = make(map[*coordinator.Waiter]context.CancelCauseFunc)
	}
	s.cancels[f] = cancel
	go func() {
		to.Answered(submit(ctx, sub))
		s.leave(f, context.Canceled)
	}()
}

func (s *started) leave(f *coordinator.Waiter, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if cancel := s.cancels[f]; cancel != nil {
		cancel(cause)
		delete(s.cancels, f)
	}
}

func (c *fakeCoordinator) SubmitAsync(s coordinator.Submission, f *coordinator.Waiter, to coordinator.Listener) error {
	if c.calls {
		return coordinator.ErrNotLeader
	}
	c.started.start(c.Submit, s, f, to)
	return nil
}

func (c *fakeCoordinator) StopWaiting(f *coordinator.Waiter, cause error) { c.started.leave(f, cause) }

func (c *fakeCoordinator) Submit(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
	c.mu.Lock()
	c.submits = append(c.submits, s)
	submit := c.submit
	c.mu.Unlock()
	if submit == nil {
		return committed(s.ID), nil
	}
	return submit(ctx, s)
}

func (c *fakeCoordinator) Open(ctx context.Context, o coordinator.Opening) (coordinator.Result, error) {
	if c.begin == nil {
		tx := &txn.Transaction{ID: o.ID, State: txn.Active, Interactive: true, Timeout: o.Timeout}
		for _, name := range o.External {
			tx.Branches = append(tx.Branches, txn.Branch{Participant: name, External: true})
		}
		return coordinator.Result{Transaction: tx}, nil
	}
	tx, err := c.begin(ctx, o.ID, o.Timeout)
	return coordinator.Result{Transaction: tx}, err
}

func (*fakeCoordinator) Label(context.Context, txn.TxID, txn.Labels) {}

func (c *fakeCoordinator) EnlistPrepared(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error) {
	return c.Enlist(ctx, id, b)
}

func (c *fakeCoordinator) RefreshTemplate(_ context.Context, external []string, o participants.BranchOptions) (coordinator.Template, error) {
	return c.Template(external, o)
}

func (c *fakeCoordinator) ExportForDump(ctx context.Context, names []string, timeout, _ time.Duration, ready func(coordinator.ReadResult, string) error) error {
	return c.Export(ctx, names, timeout, func(r coordinator.ReadResult) error { return ready(r, "") })
}

func (*fakeCoordinator) EndPause(context.Context, string) error       { return nil }
func (*fakeCoordinator) Load() coordinator.LoadReport                 { return coordinator.LoadReport{} }
func (*fakeCoordinator) LogHeld(context.Context, txn.TxID)            {}
func (*fakeCoordinator) Unstaged(txn.TxID, string) []*txn.Transaction { return nil }

func (c *fakeCoordinator) BranchSQL(*txn.Transaction, int, participants.BranchOptions) (participants.BranchTemplate, error) {
	return participants.BranchTemplate{}, nil
}

func (c *fakeCoordinator) Start(context.Context, coordinator.Opening) error { return c.startErr }

func (c *fakeCoordinator) Template([]string, participants.BranchOptions) (coordinator.Template, error) {
	return coordinator.Template{}, nil
}

func (c *fakeCoordinator) Enlist(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error) {
	if c.enlist == nil {
		return &txn.Transaction{ID: id, State: txn.Active, Branches: []txn.Branch{b}}, nil
	}
	return c.enlist(ctx, id, b)
}

func (c *fakeCoordinator) Seal(ctx context.Context, p txn.Prepare, w coordinator.Wait) (coordinator.Result, error) {
	if c.commit == nil {
		return committed(p.ID), nil
	}
	return c.commit(ctx, p.ID, p.Votes, w)
}

func (c *fakeCoordinator) Abort(ctx context.Context, id txn.TxID, reason string, w coordinator.Wait) (coordinator.Result, error) {
	if c.abort == nil {
		return aborted(id, txn.Reason{Code: txn.ReasonClient, Detail: reason}), nil
	}
	return c.abort(ctx, id, reason, w)
}

func (c *fakeCoordinator) Read(ctx context.Context, branches []txn.Branch, timeout time.Duration) (coordinator.ReadResult, error) {
	if c.read == nil {
		return coordinator.ReadResult{}, coordinator.ErrUnknownParticipant
	}
	return c.read(ctx, branches, timeout)
}

func (c *fakeCoordinator) Export(ctx context.Context, names []string, timeout time.Duration, ready func(coordinator.ReadResult) error) error {
	if c.export == nil {
		return coordinator.ErrUnknownParticipant
	}
	return c.export(ctx, names, timeout, ready)
}

func (c *fakeCoordinator) StuckDeliveries(coordinator.StuckQuery) ([]coordinator.StuckDelivery, error) {
	return nil, nil
}

func (c *fakeCoordinator) DescribeDelivery(context.Context, coordinator.BranchID) (coordinator.DeliveryRequest, error) {
	return coordinator.DeliveryRequest{}, txn.ErrUnknown
}

func (c *fakeCoordinator) RetryDeliveries(context.Context, []coordinator.BranchID) ([]error, error) {
	return nil, nil
}

func (c *fakeCoordinator) ResendDeliveries(context.Context, []coordinator.BranchID, bool) ([]error, error) {
	return nil, nil
}

func (c *fakeCoordinator) RedirectDeliveries(context.Context, []coordinator.BranchID, string, string) ([]error, error) {
	return nil, nil
}

func (c *fakeCoordinator) ResolveDeliveries(context.Context, []coordinator.BranchID, txn.Decision) ([]error, error) {
	return nil, nil
}

func (c *fakeCoordinator) Unresolved(context.Context) ([]coordinator.Unresolved, map[string]error, bool, error) {
	return nil, nil, false, nil
}

func (c *fakeCoordinator) Evidence(_ context.Context, id txn.TxID) (coordinator.Unresolved, error) {
	return coordinator.Unresolved{ID: id}, txn.ErrNotLost
}

func (c *fakeCoordinator) Arbitrate(context.Context, []txn.Command, bool) ([]*txn.Transaction, error) {
	return nil, txn.ErrNotLost
}

func (c *fakeCoordinator) Inquire(ctx context.Context, id txn.TxID) (coordinator.Result, error) {
	if c.inquire == nil {
		return aborted(id, txn.Reason{Code: txn.ReasonPresumed}), nil
	}
	return c.inquire(ctx, id)
}

func (c *fakeCoordinator) AbortKey(ctx context.Context, owner txn.Owner, key, _ string, _ coordinator.Wait) (coordinator.Result, error) {
	return c.InquireKey(ctx, owner, key)
}

func (c *fakeCoordinator) InquireKey(_ context.Context, owner txn.Owner, key string) (coordinator.Result, error) {
	return aborted(txn.KeyedID(owner, key, 0), txn.Reason{Code: txn.ReasonClient, Detail: owner.String()}), nil
}

func (c *fakeCoordinator) RunsAlone(context.Context, string) ([]participants.Unbatched, error) {
	return nil, nil
}

func (c *fakeCoordinator) Check(ctx context.Context, participant string) (coordinator.Inspection, error) {
	if c.check == nil {
		return coordinator.Inspection{Recovers: true, Prepared: 2}, nil
	}
	return c.check(ctx, participant)
}

func (c *fakeCoordinator) Examine(context.Context, txn.TxID, int) (*txn.Transaction, coordinator.Evidence, error) {
	return nil, coordinator.Evidence{}, txn.ErrUnknown
}

func (c *fakeCoordinator) Deliveries(txn.TxID) []coordinator.Delivery { return c.deliveries }

func (c *fakeCoordinator) Loads() []coordinator.Load { return c.loads }

func (c *fakeCoordinator) Timelines(txn.TxID) []coordinator.Timeline { return c.timelines }

func (c *fakeCoordinator) Leads() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leading
}

func (c *fakeCoordinator) lead(leads bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leading = leads
}

// ids returns the txids that were submitted to this coordinator.
func (c *fakeCoordinator) ids() []txn.TxID {
	c.mu.Lock()
	defer c.mu.Unlock()
	var ids []txn.TxID
	for _, s := range c.submits {
		ids = append(ids, s.ID)
	}
	return ids
}

func committed(id txn.TxID) coordinator.Result {
	return coordinator.Result{Transaction: &txn.Transaction{ID: id, State: txn.Committed}, Delivered: true}
}

func aborted(id txn.TxID, why txn.Reason) coordinator.Result {
	return coordinator.Result{Transaction: &txn.Transaction{ID: id, State: txn.Aborted, Reason: why}, Delivered: true}
}

// fakeNode is a Node whose view of the leader is set by the test.
type fakeNode struct {
	id      string
	network *testNetwork

	mu       sync.Mutex
	leader   cluster.Peer
	watchers map[chan struct{}]struct{}
	behind   atomic.Bool // it has not caught up

	elections atomic.Uint64 // Each one raises the term.

	addNode, removeNode, transfer func(ctx context.Context, id string) error
}

func (*fakeNode) ProcessID(member string) string { return "process of " + member }

func (n *fakeNode) Leader() (cluster.Peer, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.leader, n.leader != cluster.Peer{}
}

// believe sets this node's view of the leader. An empty id means that there is none.
func (n *fakeNode) believe(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.leader = cluster.Peer{}
	if id != "" {
		n.leader = cluster.Peer{ID: id, RaftAddress: "raft-" + id}
	}
	for w := range n.watchers {
		select {
		case w <- struct{}{}:
		default:
		}
	}
}

func (n *fakeNode) LeaderChanges() (<-chan struct{}, func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.watchers == nil {
		n.watchers = make(map[chan struct{}]struct{})
	}
	w := make(chan struct{}, 1)
	n.watchers[w] = struct{}{}
	return w, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.watchers, w)
	}
}

func (n *fakeNode) APIAddress(_ context.Context, raftAddress string) (string, error) {
	return n.network.address(raftAddress)
}

func (n *fakeNode) Status() cluster.Status {
	leader, _ := n.Leader()
	room := cluster.Disk{Free: 3 << 30, Reserve: 64 << 20, Low: true}
	return cluster.Status{ID: n.id, Leader: leader, Term: 7 + n.elections.Load(), CommitIndex: 41, LastIndex: 42, Disk: room, Members: []cluster.Member{
		{Peer: cluster.Peer{ID: n.id, RaftAddress: "raft-" + n.id}, Voter: true, Leader: leader.ID == n.id},
	}}
}

func (n *fakeNode) AddNode(ctx context.Context, p cluster.Peer) error {
	return call(n.addNode)(ctx, p.ID)
}
func (n *fakeNode) RemoveNode(ctx context.Context, id string) error {
	return call(n.removeNode)(ctx, id)
}
func (n *fakeNode) Barrier(context.Context) error { return nil }
func (n *fakeNode) Ready(context.Context) error {
	if n.behind.Load() {
		return cluster.ErrCatchingUp
	}
	return nil
}
func (n *fakeNode) TransferLeadership(ctx context.Context, id string) error {
	return call(n.transfer)(ctx, id)
}

func call(f func(context.Context, string) error) func(context.Context, string) error {
	if f == nil {
		return func(context.Context, string) error { return nil }
	}
	return f
}

// testNetwork resolves the API addresses of test nodes.
type testNetwork struct {
	mu   sync.Mutex
	apis map[string]string // by raft address

	misses atomic.Int64 // lookups that found no address
}

func (w *testNetwork) address(raft string) (string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if a := w.apis[raft]; a != "" {
		return a, nil
	}
	w.misses.Add(1)
	return "", fmt.Errorf("%w: %s", cluster.ErrUnreachable, raft)
}

func (w *testNetwork) set(raft, api string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.apis == nil {
		w.apis = make(map[string]string)
	}
	w.apis[raft] = api
}

// testNode is a running Server with its fakes.
type testNode struct {
	*Server
	coordinator *fakeCoordinator
	node        *fakeNode
	machine     *fsm.Machine
	registrar   *fakeRegistrar
	api, web    string // addresses
	log         *testLog
}

// serve starts a node called id; edit may be nil.
func (w *testNetwork) serve(t testing.TB, id string, edit func(*Config)) *testNode {
	t.Helper()
	n := &testNode{
		coordinator: &fakeCoordinator{},
		node:        &fakeNode{id: id, network: w},
		machine:     fsm.New(fsm.Options{}),
		registrar:   &fakeRegistrar{},
	}
	n.log = newTestLog(t, n.machine)
	cfg := Config{
		Coordinator: n.coordinator, Node: n.node, Machine: n.machine, Registrar: n.registrar,
		Drivers: participants.Drivers{"fake": fakeDriver{}}, Version: "v0.0.0-test",
		// A busy machine must not look like a lost leader. Tests of the timeout set their own.
		LeaderTimeout: poll.Timeout,
	}
	if edit != nil {
		edit(&cfg)
	}
	var err error
	if n.Server, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	g, h := listen(t), listen(t)
	n.api, n.web = g.Addr().String(), "http://"+h.Addr().String()
	w.set("raft-"+id, n.api)
	served := make(chan error, 1)
	go func() { served <- n.Serve(g, h) }()
	t.Cleanup(func() {
		n.Server.Abort()
		if err := <-served; err != nil {
			t.Errorf("serve %s: %v", id, err)
		}
	})
	return n
}

// leader starts a node that leads and knows it.
func (w *testNetwork) leader(t *testing.T, id string) *testNode {
	t.Helper()
	n := w.serve(t, id, nil)
	n.coordinator.lead(true)
	n.node.believe(id)
	return n
}

// follow sets the node's view of the leader, and waits until its server has observed it.
func (n *testNode) follow(id string) {
	n.node.believe(id)
	poll.Until(n.log.t, "the server to see the leader", func() bool { return n.router.Leader().ID == id })
}

// client is a plain gRPC client of the node.
func (n *testNode) client(t *testing.T) decreev1.TransactionsClient {
	t.Helper()
	return decreev1.NewTransactionsClient(n.dial(t))
}

func (n *testNode) dial(t *testing.T) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(n.api, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// listen avoids port 0, because tests stop a node while others still dial it, and the system
// could give that port to another test.
func listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", ports.ForTest(t))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// fakeDriver accepts any configuration without the key "wrong".
type fakeDriver struct{ participants.Driver }

func (fakeDriver) Check(config []byte) error {
	if string(config) == `{"wrong":true}` {
		return fmt.Errorf("wrong: no such setting")
	}
	return nil
}

// testLog applies entries to a machine, as a leader of epoch 1 would.
type testLog struct {
	epoch   uint64
	t       testing.TB
	machine *fsm.Machine
	index   uint64
}

func newTestLog(t testing.TB, m *fsm.Machine) *testLog {
	l := &testLog{t: t, machine: m, epoch: 1}
	l.apply(fsm.Lead{Node: "n1", Cluster: "test"})
	l.apply(fsm.RaiseLevel{Level: fsm.Newest})
	return l
}

func (l *testLog) apply(commands ...fsm.Command) {
	l.t.Helper()
	data, err := fsm.Encode(fsm.Entry{Header: txn.Header{Epoch: l.epoch, Time: txn.Time(time.Now().UnixNano())}, Commands: commands})
	if err != nil {
		l.t.Fatal(err)
	}
	l.index++
	applied := l.machine.Apply(&raft.Log{Type: raft.LogCommand, Index: l.index, Term: l.epoch, Data: data}).(fsm.Applied)
	if applied.Err != nil {
		l.t.Fatal(applied.Err)
	}
	for _, r := range applied.Results {
		if r.Err != nil {
			l.t.Fatal(r.Err)
		}
	}
}

// register makes participants known.
func (l *testLog) register(names ...string) {
	l.t.Helper()
	for _, name := range names {
		l.apply(fsm.PutParticipant{Participant: fsm.Participant{Name: name, Driver: "fake", Config: []byte("{}")}})
	}
}

func txid(t *testing.T) txn.TxID {
	t.Helper()
	id, err := newTxID(group.Group{})
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// submission is a valid request.
func submission() *decreev1.SubmitRequest {
	return &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{
		{Participant: "bank-a", Content: &decreev1.NewBranch_Payload{Payload: []byte("debit")}},
		{Participant: "bank-b", Content: &decreev1.NewBranch_Payload{Payload: []byte("credit")}},
	}}
}

func (c *fakeCoordinator) RecoverXA(context.Context, string, coordinator.XAScan) (coordinator.XAWork, error) {
	return coordinator.XAWork{}, nil
}

func (c *fakeCoordinator) AcknowledgeXA(context.Context, string, []coordinator.XAReport) ([]coordinator.XAReceipt, error) {
	return nil, nil
}

func (c *fakeCoordinator) RecentCheck(ctx context.Context, participant string) (coordinator.Inspection, error) {
	return c.Check(ctx, participant)
}
