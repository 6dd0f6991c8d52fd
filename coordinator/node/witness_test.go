package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// witnessCluster has the databases "orders" and "billing" besides the services "a" and "b". It is their driver.
type witnessCluster struct {
	*testCluster
	participanttest.Fakes
	dir       string
	warn      bool
	rehearses bool // restores are without --down-for

	tablesMu sync.Mutex
	tables   map[string]markerTable
}

// markerTable changes how a database answers a query for its rows.
type markerTable struct {
	delay       time.Duration
	failsOnce   bool
	stray       txn.TxID
	strayNumber int                 // 1 by default
	strayStatus participants.Status // committed by default
	others      []participants.Marker
	retained    txn.Time
	fenced      bool
	epoch       uint64 // of its fence
}

func newWitnessCluster(t *testing.T) *witnessCluster {
	x := &witnessCluster{dir: t.TempDir(), tables: map[string]markerTable{}, Fakes: participanttest.Fakes{
		"orders": participanttest.NewFake(), "billing": participanttest.NewFake(), "later": participanttest.NewFake(),
	}}
	x.testCluster = newTestCluster(t, func(c *testCluster) {
		c.extraDriver = x
		c.adjust = func(id string, cfg *Config) {
			cfg.Cluster.Storage, cfg.Cluster.Dir, cfg.Coordinator.WarnOfLostLog = nil, filepath.Join(x.dir, id), x.warn
			cfg.Coordinator.DeliveryTimeout = 5 * time.Second
		}
	})
	x.register("orders")
	x.register("billing")
	return x
}

func (x *witnessCluster) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *witnessCluster) register(name string) {
	_, err := x.leader(nil).put(x.ctx(), fsm.Operator{}, participants.Registration{Name: name, Driver: "probed", Identity: name}, "")
	x.must(err)
}

func (x *witnessCluster) setTable(name string, table markerTable) {
	x.tablesMu.Lock()
	defer x.tablesMu.Unlock()
	x.tables[name] = table
}

func (*witnessCluster) Traits() participants.Traits { return participants.Traits{Markers: true} }

func (x *witnessCluster) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := x.Fakes.Open(ctx, r, log)
	return witness{p, x, r.Name}, err
}

type witness struct {
	participants.Participant
	x    *witnessCluster
	name string
}

func (w witness) RaiseFence(context.Context, participants.Branch) error {
	w.x.tablesMu.Lock()
	defer w.x.tablesMu.Unlock()
	table := w.x.tables[w.name]
	table.fenced = true
	w.x.tables[w.name] = table
	return nil
}

func (w witness) CheckCommits(_ context.Context, branches []participants.Branch) (statuses []participants.Status, _ error) {
	for _, b := range branches {
		statuses = append(statuses, w.x.Fakes[w.name].State(b))
	}
	return statuses, nil
}

func (w witness) Markers(ctx context.Context, q participants.MarkerQuery) (participants.MarkerPage, error) {
	w.x.tablesMu.Lock()
	table := w.x.tables[w.name]
	w.x.tablesMu.Unlock()
	if table.failsOnce {
		table.failsOnce = false
		w.x.setTable(w.name, table)
		return participants.MarkerPage{}, io.EOF
	}
	async.Sleep(ctx, table.delay)
	rows := append(w.x.rows(w.name), participants.Marker{TxID: table.stray, Number: cmp.Or(table.strayNumber, 1), Status: cmp.Or(table.strayStatus, participants.StatusCommitted)})
	rows = slices.DeleteFunc(append(rows, table.others...), func(m participants.Marker) bool {
		return m.TxID.Time() < max(q.From, table.retained) || m.TxID.Time() > q.Until || q.Cursor != "" && m.TxID.String() >= q.Cursor
	})
	slices.SortFunc(rows, func(a, b participants.Marker) int { return bytes.Compare(b.TxID[:], a.TxID[:]) })
	page := participants.MarkerPage{Rows: rows[:min(len(rows), q.Limit)], Retained: table.retained, Epoch: table.epoch}
	if len(rows) > q.Limit {
		page.Next = rows[q.Limit-1].TxID.String()
	}
	return page, ctx.Err()
}

// rows returns a database's commits.
func (x *witnessCluster) rows(name string) (rows []participants.Marker) {
	for _, c := range x.Fakes[name].Calls() {
		row := participants.Marker{TxID: c.Branch.TxID, Number: c.Branch.Number, Status: participants.StatusCommitted}
		if c.Op == participanttest.Commit && x.Fakes[name].State(c.Branch) == row.Status && !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}
	return rows
}

func (x *witnessCluster) wantRows(name string, want int) {
	x.t.Helper()
	if got := len(x.rows(name)); got != want {
		x.t.Errorf("%s has %d commits, want %d", name, got, want)
	}
}

func (x *witnessCluster) order(key string, at ...string) (r coordinator.Result, err error) {
	s := coordinator.Submission{Key: key, Owner: txn.OwnerOf("client/shop"), Timeout: 3 * time.Second}
	for _, name := range at {
		s.Branches = append(s.Branches, txn.NewBranch(name, []byte(key)))
	}
	err = x.atLeader(func(n *Node) (err error) {
		r, err = n.Coordinator.Submit(x.ctx(), s)
		return err
	})
	return r, err
}

func (x *witnessCluster) mustCommit(key string, at ...string) txn.TxID {
	x.t.Helper()
	r, err := x.order(key, at...)
	if err != nil || r.Decision() != txn.Commit {
		x.t.Fatalf("%s: got %+v, %v; want a commit", key, r.Transaction, err)
	}
	return r.Transaction.ID
}

// wantKeyLost checks that a key is refused, and which run the error names.
func (x *witnessCluster) wantKeyLost(run txn.TxID, key string, at ...string) {
	x.t.Helper()
	r, err := x.order(key, at...)
	if named, _ := errors.AsType[txn.ForgottenRunError](err); !errors.Is(err, txn.ErrKeysLost) || named.ID != run {
		x.t.Fatalf("%s: got %+v, %v; want lost keys and the run %s", key, r.Transaction, err, run)
	}
}

func (x *witnessCluster) wantBusy(key string, at ...string) {
	x.t.Helper()
	if r, err := x.order(key, at...); !errors.As(err, new(*coordinator.BusyError)) {
		x.t.Fatalf("%s: got %+v, %v; want BUSY", key, r.Transaction, err)
	}
}

func (x *witnessCluster) openBlock(key string) txn.TxID {
	x.t.Helper()
	r, err := x.leader(nil).Coordinator.Open(x.ctx(), coordinator.Opening{Key: key, Secret: "0123456789abcdef", Timeout: time.Minute})
	x.must(err)
	return r.Transaction.ID
}

func (x *witnessCluster) inquire(id txn.TxID) (r coordinator.Result, err error) {
	err = x.atLeader(func(n *Node) (err error) {
		r, err = n.Coordinator.Inquire(x.ctx(), id)
		return err
	})
	return r, err
}

// wantDecided makes an operator's decision, and checks the outcome.
func (x *witnessCluster) wantDecided(id txn.TxID, as, want txn.Decision) {
	x.t.Helper()
	command := fsm.Audited{Who: "ann", Action: "decide", Command: txn.Arbitrate{ID: id, Decision: as}}
	if got, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{command}, false); err != nil || got[0].Decision() != want {
		x.t.Fatalf("got %+v, %v; want %s", got, err, want)
	}
}

// wantNoWait returns a function that checks that hardly any virtual time has passed.
func (x *witnessCluster) wantNoWait() (check func()) {
	x.leader(nil)
	began := time.Now()
	return func() {
		x.t.Helper()
		if took := time.Since(began); took > 100*time.Millisecond {
			x.t.Errorf("waited for %s", took)
		}
	}
}

func (x *witnessCluster) stopAll() {
	for _, id := range x.net.IDs() {
		x.stop(id)
	}
	time.Sleep(10 * time.Second)
}

func (x *witnessCluster) startAll() {
	var starts sync.WaitGroup
	for _, id := range x.net.IDs() {
		starts.Go(func() { x.start(id) })
	}
	starts.Wait()
}

// copyVolumes returns a function that starts the stopped nodes on the copies.
func (x *witnessCluster) copyVolumes() (rollBack func()) {
	x.stopAll()
	copied := x.t.TempDir()
	x.must(os.CopyFS(copied, os.DirFS(x.dir)))
	x.startAll()
	return func() {
		x.dir = copied
		x.startAll()
	}
}

// backUp returns a function that restores the backup on one node, while all are stopped.
func (x *witnessCluster) backUp() (restore func()) {
	var backup bytes.Buffer
	state, err := x.leader(nil).Machine.Copy()
	x.must(err)
	x.must(state.WriteSnapshot(&backup))
	return func() {
		id, now := x.net.IDs()[0], time.Now()
		x.dir = x.t.TempDir()
		x.must(cluster.Restore(filepath.Join(x.dir, id), func(historyDir string, write func(cluster.SingleNode) error) error {
			m, r := fsm.New(fsm.Options{}), txn.Restored{Epoch: uint64(now.UnixMilli()), Until: txn.Time(now.UnixNano())}
			x.must(cmp.Or(m.OpenHistory(fsm.HistoryOptions{Dir: historyDir}), m.Restore(io.NopCloser(&backup)), m.Reopen(r)))
			if !x.rehearses {
				m.DismissOldCluster()
			}
			return errors.Join(write(cluster.SingleNode{ID: id, RaftAddress: clustertest.Address(id), Term: r.Epoch, Index: m.AppliedIndex(), State: m}), m.CloseHistory())
		}, hclog.NewNullLogger()))
		x.start(id)
	}
}

func (x *witnessCluster) awaitScan() {
	x.t.Helper()
	poll.Until(x.t, "the scan", func() bool {
		pending, _ := x.leader(nil).Coordinator.PendingScans()
		return len(pending) == 0
	})
}

func (x *witnessCluster) wantHalted(want bool, findings int) {
	x.t.Helper()
	time.Sleep(15 * time.Second)
	if m := x.leader(nil).Machine; m.Cluster().Halted != want || len(m.Recovery().Findings) != findings {
		x.t.Fatalf("halted is %t with %+v; want %t with %d findings", m.Cluster().Halted, m.Recovery(), want, findings)
	}
}

// stallCommits keeps a database from receiving commits until resume is called.
func (x *witnessCluster) stallCommits(name string) (resume func()) {
	x.Fakes[name].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: io.EOF, Fate: participanttest.Dropped, Stay: true})
	return func() { x.Fakes[name].Unscript(participanttest.Commit, participanttest.AnyTx) }
}
