package coordinator

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/xa"
)

// rig runs a coordinator with an in-memory log and fake participants, in the virtual time of a synctest
// bubble. Its log applies commands with the same txn.Step as a real node.
type rig struct {
	t     testing.TB
	log   *memLog
	fakes participanttest.Fakes
	mail  *mailbox // the participant "mail", of mode txn.Deferred
	c     *Coordinator
	// drivers is the map that the coordinator uses, so a test can add a driver to it.
	drivers participants.Drivers
	// config is the coordinator's configuration, with the documented defaults of the intervals that tests wait for.
	config Config

	epoch  uint64             // of the latest term
	cancel context.CancelFunc // ends that term without waiting
	ended  chan struct{}      // closed when its work has ended
	nextID byte               // the last byte of the latest txid

	given Config // as the test gave it
	async bool   // submit with SubmitAsync instead of Submit
}

// newRig returns a rig that has no participants and does not lead yet. It must be called in a synctest bubble,
// and the caller must stop the log.
func newRig(t testing.TB, cfg Config, drivers participants.Drivers, logger hclog.Logger) *rig {
	t.Helper()
	r := &rig{t: t, log: newMemLog(), drivers: drivers, config: cfg, given: cfg}
	r.config.DeliveryTimeout = cmp.Or(cfg.DeliveryTimeout, 5*time.Second)
	r.config.BackoffCap = cmp.Or(cfg.BackoffCap, 10*time.Second)
	r.config.ScanInterval = cmp.Or(cfg.ScanInterval, 30*time.Second)
	r.config.OrphanGrace = cmp.Or(cfg.OrphanGrace, 5*time.Second)
	r.setLogger(logger)
	return r
}

// setLogger replaces the coordinator with one that has another logger. The rig must not be leading.
func (r *rig) setLogger(logger hclog.Logger) {
	r.t.Helper()
	var err error
	if r.c, err = New(r.given, r.log, r.log, r.drivers, logger); err != nil {
		r.t.Fatal(err)
	}
}

// run runs a scenario with the participants a, b and c, and then checks that every call followed the
// participant contract. It runs the scenario three times: with blocking calls, with asynchronous calls and
// clients, and with a mix of both kinds of call.
func run(t *testing.T, cfg Config, scenario func(r *rig)) {
	t.Helper()
	variants := map[string]func(participants.Driver) participants.Driver{
		"calls":  func(d participants.Driver) participants.Driver { return d },
		"starts": func(d participants.Driver) participants.Driver { return participanttest.Starting{Driver: d} },
		"sometimes": func(d participants.Driver) participants.Driver {
			return participanttest.Starting{Driver: d, Sometimes: true}
		},
	}
	for name, wrap := range variants {
		t.Run(name, func(t *testing.T) { runWithDriver(t, cfg, name == "starts", wrap, scenario) })
	}
}

func runWithDriver(t *testing.T, cfg Config, async bool, wrap func(participants.Driver) participants.Driver, scenario func(r *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		fakes, mail := participanttest.Fakes{}, &mailbox{}
		logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: testWriter{t}})
		for _, name := range []string{"a", "b", "c"} {
			fakes[name] = participanttest.NewFake()
		}
		r := newRig(t, cfg, participants.Drivers{"fake": wrap(fakes), "mailbox": mail, "xa": xa.Driver{}}, logger)
		r.fakes, r.mail, r.async = fakes, mail, async
		for name := range fakes {
			r.register(name, 1)
		}
		r.log.participants["mail"] = participants.Registration{Name: "mail", Driver: "mailbox", Mode: txn.Deferred, Revision: 1}
		r.lead()
		scenario(r)
		r.depose()
		r.log.stop()
		for name, f := range r.fakes {
			f.Verify(t)
			if err := f.Close(); err != nil {
				t.Errorf("closing fake %s: %v", name, err)
			}
		}
	})
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", p)
	return len(p), nil
}

// lead starts a new term and returns once the coordinator has taken over.
func (r *rig) lead() {
	r.epoch++
	r.log.lead(r.epoch)
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel, r.ended = cancel, make(chan struct{})
	go func() {
		defer close(r.ended)
		r.c.Lead(ctx, r.epoch)
	}()
	synctest.Wait()
}

// depose ends the term and waits until its work has ended.
func (r *rig) depose() {
	r.cancel()
	<-r.ended
}

// id returns a new txid with the current time.
func (r *rig) id() txn.TxID {
	r.nextID++
	return idAt(time.Now(), r.nextID)
}

func idAt(at time.Time, n byte) (id txn.TxID) {
	binary.BigEndian.PutUint64(id[:8], uint64(at.UnixMilli())<<16)
	id[6], id[8], id[15] = 0x70, 0x80, n
	return id
}

// transfer is a submission with a branch at each participant named.
func transfer(id txn.TxID, names ...string) Submission {
	s := Submission{ID: id, Timeout: 10 * time.Second}
	for _, n := range names {
		s.Branches = append(s.Branches, txn.NewBranch(n, []byte("work for "+n)))
	}
	return s
}

// quotaBranch returns a branch that uses a participant's whole MaxOwedBytes. Its digest is that of an empty
// payload, because hashing this one is slow.
func quotaBranch(participant string) txn.Branch {
	b := txn.NewBranch(participant, nil)
	b.Payload = make([]byte, MaxOwedBytes)
	return b
}

// submission is a Submit call in progress.
type submission struct {
	result Result
	err    error
	done   chan struct{}
}

func (r *rig) submit(ctx context.Context, s Submission) *submission {
	w := &submission{done: make(chan struct{})}
	go func() {
		defer close(w.done)
		w.result, w.err = r.run(ctx, s)
	}()
	return w
}

// run calls Submit or SubmitAsync, depending on r.async, and waits for the result.
func (r *rig) run(ctx context.Context, s Submission) (Result, error) {
	if r.async {
		return r.submitAsync(ctx, s)
	}
	return r.c.Submit(ctx, s)
}

// submitAsync implements Submit with SubmitAsync.
func (r *rig) submitAsync(ctx context.Context, s Submission) (Result, error) {
	var w Waiter
	results := make(answerChan, 1)
	if err := r.c.SubmitAsync(s, &w, results); err != nil {
		return Result{}, err
	}
	defer context.AfterFunc(ctx, func() { r.c.StopWaiting(&w, context.Cause(ctx)) })()
	a := <-results
	return a.result, a.err
}

// answerChan is a coordinator.Listener that sends each answer to a channel.
type answerChan chan answer

// answer is the response to a submission.
type answer struct {
	result Result
	err    error
}

// Answered implements coordinator.Listener.
func (c answerChan) Answered(r Result, err error) { c <- answer{r, err} }

func (w *submission) answered() bool {
	synctest.Wait()
	return async.IsClosed(w.done)
}

// stored waits until all goroutines are idle, and returns a transaction's state in the log, or nil.
func (r *rig) stored(id txn.TxID) *txn.Transaction {
	synctest.Wait()
	tx, _ := r.log.Transaction(id)
	return tx
}

// written counts the commands of a type in the log.
func (r *rig) written(command string) int {
	synctest.Wait()
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return r.log.entries[command]
}

func (r *rig) register(name string, revision uint64) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Revision: revision}
}

// mustRun submits a transaction and checks its decision.
func (r *rig) mustRun(s Submission, want txn.Decision) Result {
	r.t.Helper()
	res, err := r.run(context.Background(), s)
	r.mustDecide(res, err, want)
	return res
}

// mustEnd waits for a submission and checks its decision.
func (r *rig) mustEnd(w *submission, want txn.Decision) {
	r.t.Helper()
	<-w.done
	r.mustDecide(w.result, w.err, want)
}

func (r *rig) mustDecide(res Result, err error, want txn.Decision) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("got error %v, want %s", err, want)
	}
	if res.Decision() != want {
		r.t.Fatalf("got %s (%s), want %s", res.Decision(), res.Transaction.Reason, want)
	}
}

func (r *rig) branch(id txn.TxID, number int) participants.Branch {
	return participants.Branch{Cluster: r.log.ClusterID(), TxID: id, Number: number}
}

// wantCalls checks the calls that a participant received for a transaction, in
// order.
func (r *rig) wantCalls(name string, id txn.TxID, want ...participanttest.Op) {
	r.t.Helper()
	var got []participanttest.Op
	for _, c := range r.fakes[name].Calls() {
		if c.Branch.TxID == id && c.Op != participanttest.Recover {
			got = append(got, c.Op)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("%s was called %v, want %v", name, got, want)
	}
}

// memLog implements Log and View with a single in-memory replica. It replicates one entry at a time, and each
// entry takes latency.
type memLog struct {
	latency time.Duration
	batches bool // commands that wait together share an index, and are all applied before any is answered
	wake    chan struct{}
	quit    chan struct{}
	stopped chan struct{}

	mu                  sync.Mutex
	queue               []queued
	state               map[txn.TxID]*txn.Transaction
	participants        map[string]participants.Registration
	cluster             txn.Cluster
	index               uint64
	entries             map[string]int // the number of commands written, by type
	onParticipantLookup func()         // if set, called by Participant
	// fault injects a failure into a command. If it is nil, all commands succeed.
	fault   func(txn.Command) fault
	barrier func() error // nil means that barriers pass
}

type queued struct {
	epoch uint64
	c     txn.Command
	done  func(*txn.Transaction, error)
}

// fault says whether a command is dropped instead of applied, and which error its proposer gets.
type fault struct {
	lost bool
	err  error
}

func newMemLog() *memLog {
	l := &memLog{
		latency:      time.Millisecond,
		wake:         make(chan struct{}, 1),
		quit:         make(chan struct{}),
		stopped:      make(chan struct{}),
		state:        map[txn.TxID]*txn.Transaction{},
		participants: map[string]participants.Registration{},
		entries:      map[string]int{},
	}
	go l.run()
	return l
}

func (l *memLog) stop() {
	close(l.quit)
	<-l.stopped
}

func (l *memLog) lead(epoch uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next, err := l.cluster.Lead(txn.Header{Epoch: epoch, Time: txn.Time(time.Now().UnixNano())})
	if err != nil {
		panic(err)
	}
	l.cluster = next
}

func (l *memLog) Propose(epoch uint64, c txn.Command, done func(*txn.Transaction, error)) {
	l.mu.Lock()
	l.queue = append(l.queue, queued{epoch, c, done})
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *memLog) run() {
	defer close(l.stopped)
	for {
		select {
		case <-l.wake:
		case <-l.quit:
			return
		}
		const instant = time.Nanosecond
		time.Sleep(instant) // commands proposed at the same virtual time share an entry
		l.mu.Lock()
		batch := l.queue
		l.queue = nil
		latency, batches := l.latency, l.batches
		if batches && len(batch) > 0 {
			l.index++
		}
		l.mu.Unlock()
		time.Sleep(latency - instant)
		var answers []func()
		for _, q := range batch {
			tx, err := l.apply(q, batches)
			if batches {
				answers = append(answers, func() { q.done(tx, err) })
			} else {
				q.done(tx, err)
			}
		}
		for _, answer := range answers {
			answer()
		}
	}
}

func (l *memLog) apply(q queued, sameEntry bool) (*txn.Transaction, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var f fault
	if l.fault != nil {
		f = l.fault(q.c)
	}
	if f.lost {
		return nil, f.err
	}
	next, err := l.cluster.Admit(txn.Header{Epoch: q.epoch, Time: txn.Time(time.Now().UnixNano())})
	if err != nil {
		return nil, ErrNotLeader
	}
	l.cluster = next
	if !sameEntry {
		l.index++
	}
	l.entries[fmt.Sprintf("%T", q.c)]++
	if c, ok := q.c.(txn.CommitBatch); ok {
		tx, err := l.commitBatch(c)
		return tx, cmp.Or(f.err, err)
	}
	id := q.c.Transaction()
	tx, _, err := txn.Step(txn.At{Cluster: l.cluster, Index: l.index}, l.state[id], q.c)
	if _, staged := q.c.(txn.Stage); staged && err == nil && tx != l.state[id] && tx.Key() != "" {
		err = txn.CheckRun(l.lastRun(tx.Owner, tx.Key()), tx)
	}
	if err != nil {
		tx = l.state[id]
	} else {
		l.state[id] = tx
	}
	if f.err != nil {
		return nil, f.err
	}
	return tx, err
}

func (l *memLog) commitBatch(c txn.CommitBatch) (*txn.Transaction, error) {
	var members []*txn.Transaction
	for _, m := range c.Members {
		members = append(members, l.state[m.ID])
	}
	tx, members, err := txn.StepBatch(txn.At{Cluster: l.cluster, Index: l.index}, l.state[c.ID], members, c)
	if err == nil {
		for _, next := range append(members, tx) {
			l.state[next.ID] = next
		}
	}
	return tx, err
}

func (l *memLog) Now() txn.Time { return txn.Time(time.Now().UnixNano()) }

func (l *memLog) Barrier(ctx context.Context) error {
	time.Sleep(l.latency)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.barrier != nil {
		return l.barrier()
	}
	return ctx.Err()
}

func (l *memLog) Transaction(id txn.TxID) (*txn.Transaction, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	tx, ok := l.state[id]
	return tx, ok
}

func (l *memLog) DamagedBytes(participant string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, tx := range l.state {
		if i := tx.Branch(participant); i > 0 && tx.State.Finished() {
			n += len(tx.Branches[i-1].Payload)
		}
	}
	return n
}

func (l *memLog) Runs(key string) (runs []*txn.Transaction) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, tx := range l.state {
		if tx.Key() == key {
			runs = append(runs, tx)
		}
	}
	return runs
}

func (l *memLog) LastRun(owner txn.Owner, key string) (last *txn.Transaction, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last = l.lastRun(owner, key)
	return last, last != nil
}

func (l *memLog) LastRuns(key string) (runs []*txn.Transaction) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, tx := range l.state {
		if tx.Key() == key && tx == l.lastRun(tx.Owner, key) {
			runs = append(runs, tx)
		}
	}
	return runs
}

func (l *memLog) lastRun(owner txn.Owner, key string) (last *txn.Transaction) {
	for _, tx := range l.state {
		if tx.Owner == owner && tx.Key() == key && (last == nil || last.ID.Time() < tx.ID.Time()) {
			last = tx
		}
	}
	return last
}

func (l *memLog) Open(yield func(*txn.Transaction) bool) {
	l.mu.Lock()
	var open []*txn.Transaction
	for _, tx := range l.state {
		if !tx.State.Finished() {
			open = append(open, tx)
		}
	}
	l.mu.Unlock()
	slices.SortFunc(open, func(a, b *txn.Transaction) int { return slices.Compare(a.ID[:], b.ID[:]) })
	for _, tx := range open {
		if !yield(tx) {
			return
		}
	}
}

func (l *memLog) Participant(name string) (participants.Registration, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.onParticipantLookup != nil {
		l.onParticipantLookup()
	}
	r, ok := l.participants[name]
	return r, ok
}

func (l *memLog) Participants() []participants.Registration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []participants.Registration
	for _, r := range l.participants {
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b participants.Registration) int { return slices.Compare([]byte(a.Name), []byte(b.Name)) })
	return all
}

func (l *memLog) Cluster() txn.Cluster {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cluster
}

func (l *memLog) AppliedIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.index
}

func (l *memLog) ClusterID() string { return "test-cluster" }

// injectFaults sets the function that chooses each command's fault.
func (l *memLog) injectFaults(f func(txn.Command) fault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fault = f
}
