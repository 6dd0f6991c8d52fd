package prepare_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare"
	"github.com/decree-tx/decree/coordinator/internal/prepare/batching"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// logTime is how long a decision takes to replicate.
const logTime = 2 * ms

var epoch = time.Unix(1e9, 0)

type mechanisms struct{ admission, batches bool }

var allOn, withoutBatches = mechanisms{true, true}, mechanisms{admission: true}

// world plays the coordinator's part between the real scheduler, drives and contention order, and modelled databases.
type world struct {
	load
	mechanisms
	s           prepare.Scheduler
	contention  drive.Contention
	databases   map[string]*database
	noise       *rand.Rand
	events      events
	elapsed     time.Duration
	serial      int
	cpuFreeAt   time.Duration
	wakeAt      time.Time
	outcomes    outcomes
	live        map[*drive.Drive]*run
	batched     int
	suspensions int
	term        int    // counts the leaders that have failed
	runs        []*run // those that the next leader may inherit, if the load has a change of leader
	watched     []int  // the load ends early when one of these tenants has a failure
}

// run is one transaction of a request, or a batch.
type run struct {
	prepare.Transaction
	*request
	stage    txn.Stage
	sessions []*session
	deciding bool
	why      txn.Reason // of an abort
	openedAt time.Duration
	finished bool
	answer   func(served bool)
}

func newWorld(l load, m mechanisms) *world {
	w := &world{
		load: l, mechanisms: m, databases: map[string]*database{}, noise: rand.New(rand.NewPCG(l.seed, 1+l.rerun<<40)),
		outcomes: make(outcomes, len(l.tenants)),
	}
	for _, name := range databaseNames {
		d := &database{w: w, disturbed: name == l.tenants[0].hotAt[0], connected: l.connections}
		d.pool.size, d.row.size, w.databases[name] = l.connections, 1, d
		if outsider := (&session{database: d}); d.disturbed && l.disturbance == lockedRow {
			w.after(disturbAt, func() { d.row.acquire(outsider, func() {}) })
			w.after(disturbAt+l.lasts, outsider.end)
		}
	}
	if w.lead(); l.interruption == coldStart || l.interruption == leaderChange {
		w.after(l.breakAt, w.changeLeader)
	}
	return w
}

func (w *world) now() time.Time        { return epoch.Add(w.elapsed) }
func (w *world) clusterTime() txn.Time { return txn.Time(0).Add(w.elapsed) }

func simulate(l load, m mechanisms, watched ...int) outcomes {
	w := newWorld(l, m)
	w.watched = watched
	return w.withClients().finish()
}

func (w *world) withClients() *world {
	for i, t := range w.tenants {
		random := rand.New(rand.NewPCG(w.seed, uint64(2+i)))
		next := func() *request { return w.newRequest(i, random, w.elapsed) }
		think := t.thinkTime()
		if w.bursty {
			think = ms
		}
		for range t.workers {
			w.work(next, think)
		}
		if t.rate > 0 {
			w.arrive(i, random)
		}
	}
	return w
}

func (w *world) arrive(from int, random *rand.Rand) {
	gap := float64(time.Second) / w.tenantAt(from, w.elapsed).rate
	if w.bursty {
		gap *= random.ExpFloat64()
	}
	if w.elapsed < w.length {
		w.after(0, func() { w.submit(w.newRequest(from, random, w.elapsed), func(bool) {}) })
		w.after(time.Duration(gap), func() { w.arrive(from, random) })
	}
}

func (w *world) work(next func() *request, think time.Duration) {
	w.after(time.Duration(2*w.noise.Float64()*float64(think)), func() {
		if w.elapsed < w.length {
			w.submit(next(), func(served bool) {
				if served {
					w.work(next, think)
				} else {
					w.after(time.Second, func() { w.work(next, think) })
				}
			})
		}
	})
}

// finish runs all events, and panics if the scheduler has lost or kept anything.
func (w *world) finish() outcomes {
	for len(w.events) > 0 {
		e := w.events.pop()
		w.elapsed = e.at
		for e.do(); w.s.Due(); {
			w.carryOut(w.s.Next(w.now()))
		}
		if at := w.s.WakeAt(); !at.IsZero() && !at.Equal(w.wakeAt) {
			w.wakeAt = at
			w.later(at.Sub(w.now()), func() {
				if w.wakeAt.Equal(at) {
					w.wakeAt = time.Time{}
					w.s.Wake(w.now())
				}
			})
		}
	}
	for name, d := range w.databases {
		if w.s.Stats(d.Participant, w.now()).Used != 0 || d.Prepares.InFlight() != 0 || w.s.ServerStats(name, w.now()).Used != 0 || len(w.live) > 0 || d.RowCount() > 0 {
			panic(fmt.Sprintf("database %s is not idle after %s", name, w.load))
		}
	}
	return w.outcomes
}

func (w *world) newRun() *run {
	x := &run{}
	w.serial++
	binary.BigEndian.PutUint64(x.ID[:], uint64(w.serial))
	if x.Owner = x; w.interruption == leaderChange && w.term == 0 {
		w.runs = append(w.runs, x)
	}
	return x
}

var identities = []txn.Owner{txn.OwnerOf("first"), txn.OwnerOf("second"), txn.OwnerOf("third")}

func (w *world) submit(r *request, answer func(served bool)) {
	if left := w.interruptedFor(); left > 0 { // The timeout begins when a leader accepts the request.
		r.sent += left
		w.after(left, func() { w.submit(r, answer) })
		return
	}
	x := w.newRun()
	x.request, x.answer, x.Resumed, x.Cold = r, answer, !w.admission, !w.databases[r.databases[0]].open()
	x.RequestTimeout = r.timeout
	if x.stage = (txn.Stage{ID: x.ID, Timeout: r.sent + r.timeout - w.elapsed}); !w.anonymous {
		x.stage.Owner = identities[r.from]
	}
	for _, name := range r.databases {
		x.stage.Branches = append(x.stage.Branches, txn.Branch{Participant: name})
		if x.Rows = append(x.Rows, participants.Row{}); w.hintsAreUsed() && r.sharesRowAt(name) {
			x.Rows[len(x.Rows)-1] = participants.Row{Key: "shared", MaxWait: lockTimeout - minLockWait}
		}
	}
	if w.s.Submit(&x.Transaction, x.stage, w.batchAt(x), w.now()) != nil {
		w.respond(x, false)
		return
	}
	w.open(x)
	w.setDeadline(x)
}

func (w *world) batchAt(x *run) []string {
	if x.batch && w.batches && x.stage.Timeout >= batching.MinTimeout && w.databases[x.databases[0]].open() {
		return x.databases
	}
	return nil
}

func (w *world) setDeadline(x *run) {
	w.later(x.Deadline.Sub(w.now()), func() {
		if !x.deciding {
			w.carryOut(w.s.TimedOut(&x.Transaction, w.now()))
			w.decide(x, txn.TimeIsUp)
		}
	})
}

func (w *world) open(x *run) {
	w.contention.Advance(w.clusterTime())
	delete(w.live, x.Drive)
	var acts drive.Acts
	if policy := (drive.Policy{Contention: &w.contention}); !x.Queued() && w.s.Join(&x.Transaction, w.now()) {
		x.Drive, acts = policy.OpenMember(x.stage)
	} else {
		x.Drive, acts = policy.Open(x.stage, !x.Queued())
	}
	w.live[x.Drive], x.openedAt = x, w.elapsed
	w.s.Request(&x.Transaction, acts.Calls, w.now())
}

func (w *world) respond(x *run, served bool) {
	x.finished = true
	if w.outcomes.record(w.load, x.request, served, w.elapsed); !served && slices.Contains(w.watched, x.from) {
		w.length = 0
	}
	x.answer(served)
}

func (w *world) carryOut(a prepare.Act) {
	switch a.Kind {
	case prepare.Send:
		w.prepare(a.Tx.Owner.(*run), a.Call)
	case prepare.Start:
		w.open(a.Tx.Owner.(*run))
	case prepare.Refuse:
		w.decide(a.Tx.Owner.(*run), txn.TimeIsUp)
	case prepare.RunAlone:
		w.s.Request(a.Tx, a.Tx.Drive.RunAlone(a.First).Calls, w.now())
	case prepare.Announce:
		w.suspensions++
	case prepare.StartBatch:
		x := w.newRun()
		x.Drive = drive.Policy{}.OpenBatch(x.ID, a.Batch.Databases)
		w.s.AddBatch(&x.Transaction, a.Batch, w.now())
		w.pass(x, a.Batch)
	}
}

func (w *world) prepare(x *run, c prepare.Call) {
	s, sent := &session{database: w.databases[x.databases[c.Branch-1]], run: x, call: c}, w.elapsed
	if i := slices.IndexFunc(x.sessions, func(old *session) bool { return old.database == s.database }); i >= 0 {
		s = x.sessions[i] // An earlier leader has prepared it.
		s.call, s.voted = c, false
	} else {
		x.sessions = append(x.sessions, s)
	}
	onVote := func(v participants.Vote) {
		if s.voted {
			return
		}
		s.voted = true
		s.pool.release(s)
		if w.s.Returned(c, v, time.Minute, w.now()); v.Retry {
			w.contention.OnConflict(w.clusterTime(), x.Drive, c.Branch, w.elapsed-sent)
		}
		if v.Kind == txn.VoteAbort {
			s.end()
			w.decide(x, txn.Reason{Code: txn.ReasonVote, Retry: v.Retry})
		} else if acts := x.Drive.OnVote(c.Branch, v.Kind, nil, txn.Reason{}); acts.Propose != nil {
			w.decide(x, txn.Reason{})
		} else {
			w.s.Request(&x.Transaction, acts.Calls, w.now())
		}
	}
	vote := func(v participants.Vote) { w.atLeader(func() { onVote(v) }) }
	s.connect(func() {
		if s.prepared {
			s.after(roundTrip, func() { vote(participants.Yes()) })
			return
		}
		s.execute(x.request, max(lockTimeout-c.LockWaited, minLockWait), func() {
			if x.rejectedAt(s.Name) {
				vote(participants.Vote{Kind: txn.VoteAbort})
			} else {
				s.after(s.syncTime(), func() {
					s.prepared = true
					vote(participants.Yes())
				})
			}
		}, func() { vote(participants.Vote{Kind: txn.VoteAbort, Retry: true}) })
	})
}

// decide aborts a run for a reason, or commits it if there is none.
func (w *world) decide(x *run, why txn.Reason) {
	if x.deciding {
		return
	}
	x.deciding, x.why = true, why
	x.Drive.RequestAbort(why)
	w.later(logTime, func() { w.deliver(x, why.Code == txn.ReasonNone, func() { w.conclude(x) }) })
}

// conclude answers the client of a run that has ended, or runs its request again.
func (w *world) conclude(x *run) {
	if pause := time.Duration(w.noise.Int64N(int64(100 * ms))); x.why.Retry && w.elapsed+pause < x.sent+x.timeout {
		x.finished = true
		w.after(pause, func() { w.submit(x.request, x.answer) })
	} else {
		w.respond(x, !x.why.Retry && x.why.Code != txn.ReasonTimeout)
	}
}

func (w *world) deliver(x *run, commit bool, then func()) {
	w.s.Stop(&x.Transaction, commit, w.now())
	delete(w.live, x.Drive)
	var longest time.Duration
	for _, s := range x.sessions {
		if !s.voted {
			s.end()
			s.voted = true
			w.s.Returned(s.call, participants.Vote{}, time.Minute, w.now())
		}
		took := s.syncTime()
		w.after(took, s.end)
		longest = max(longest, took)
	}
	w.later(longest, func() {
		for i := range x.Drive.Branches() {
			w.s.Ended(&x.Transaction, i+1, w.now())
		}
		w.s.Remove(&x.Transaction, w.now())
		then()
	})
}

// watchLocks reports lock waits for as long as there are any that matter, and aborts the victims of deadlocks.
func (w *world) watchLocks(d *database) {
	elsewhere := func(t tenant) bool { return t.hot > 0 && (len(t.hotAt) > 1 || t.hotAt[0] != d.Name) }
	if d.polling || !w.contention.AnySequential() && !slices.ContainsFunc(w.tenants, elsewhere) && !slices.ContainsFunc(w.phases, elsewhere) {
		return
	}
	d.polling = true
	w.later(3*drive.PollInterval, func() {
		var reported []prepare.Call
		for _, s := range d.row.sessions {
			if s.run != nil && !s.hasRow && !s.voted {
				reported = append(reported, s.call)
			}
		}
		var waits []drive.LockWait
		for _, c := range prepare.WithRowWaiters(reported) {
			waits = append(waits, c.LockWait())
		}
		if d.polling = false; len(waits) > 0 {
			w.watchLocks(d)
		}
		for _, victim := range w.contention.Report(w.clusterTime(), d.Name, waits) {
			w.decide(w.live[victim.Drive], victim.Reason)
		}
	})
}

func memberRun(m *batching.Member) *run { return prepare.TransactionOf(m).Owner.(*run) }

// pass runs a batch's members at every database, and then takes the next step.
func (w *world) pass(x *run, b *batching.Batch) {
	inOrder := b.InOrder(w.now()) || slices.ContainsFunc(b.Databases, w.contention.Sequential)
	passes, running, over := make([]participants.Pass, len(b.Databases)), 0, false
	var visit func()
	visit = func() {
		i := len(x.sessions)
		s := &session{database: w.databases[b.Databases[i]], voted: true}
		x.sessions, running = append(x.sessions, s), running+1
		s.connect(func() {
			s.runMembers(b, &passes[i], func() {
				if over {
					return
				}
				if running--; len(x.sessions) < len(passes) && len(passes[i].Blocked) == 0 {
					visit()
				} else if over = running == 0; over {
					w.step(x, b, b.AfterPass(passes[:len(x.sessions)], w.now()))
				}
			})
		})
	}
	for visit(); !inOrder && len(x.sessions) < len(passes); {
		visit()
	}
	var expire func()
	expire = func() {
		if left := b.Deadline.Sub(w.now()); !over && left > 0 {
			w.later(left, expire)
		} else if !over {
			over = true
			w.step(x, b, batching.Dissolve)
		}
	}
	expire()
}

// runMembers is the driver's part of a pass, which never waits for a lock while it holds another member's. If a member
// after the first is refused a lock, the driver rolls back, runs only that member until it gets the lock, rolls
// back again, and starts over. From the first refusal, all waits share one lock timeout.
func (s *session) runMembers(b *batching.Batch, pass *participants.Pass, done func()) {
	w := s.w
	var members []*request
	for _, m := range b.Members {
		members = append(members, memberRun(m).request)
	}
	var giveUpAt time.Duration
	left := func() time.Duration {
		if giveUpAt == 0 {
			return b.LockTimeout
		}
		return giveUpAt - w.elapsed
	}
	report := func(blocked ...int) {
		pass.Blocked = blocked
		w.later(roundTrip, done)
		if !pass.Clean() {
			s.end()
		}
	}
	// retry rolls back, and continues unless the time is up.
	retry := func(refused int, then func()) {
		s.rollBack()
		s.after(roundTrip, func() {
			if left() > 0 {
				then()
			} else {
				report(refused)
			}
		})
	}
	var runFrom func(i int)
	runFrom = func(i int) {
		if i == len(members) {
			report()
			return
		}
		r := members[i]
		next := func() {
			if r.rejectedAt(s.Name) {
				pass.Failed = append(pass.Failed, i)
			}
			runFrom(i + 1)
		}
		if i == 0 {
			pass.Failed = nil
			s.execute(r, left(), next, func() { report(0) })
			return
		}
		s.execute(r, noWait, next, func() {
			giveUpAt = w.elapsed + left()
			retry(i, func() {
				s.execute(r, left(), func() { retry(i, func() { runFrom(0) }) }, func() { report(i) })
			})
		})
	}
	runFrom(0)
}

func (w *world) step(x *run, b *batching.Batch, next batching.Step) {
	var longest time.Duration
	for _, s := range x.sessions {
		if longest = max(longest, s.syncTime()); next != batching.Prepare {
			s.end()
		}
	}
	switch next {
	case batching.Prepare:
		for _, s := range x.sessions {
			s.prepared = true
		}
		w.later(longest, func() { w.decideBatch(x, b) })
	case batching.Repeat:
		x.sessions = nil
		w.pass(x, b)
	case batching.Dissolve:
		w.s.Stop(&x.Transaction, false, w.now())
		w.s.Remove(&x.Transaction, w.now())
		b.End(w.now())
		b.Dissolve(w.now())
	}
}

func (w *world) decideBatch(x *run, b *batching.Batch) {
	for i, s := range x.sessions {
		s.pool.release(s)
		w.s.Voted(&x.Transaction, i+1, participants.Yes(), w.now())
	}
	var members []*run
	if slices.ContainsFunc(b.Members, func(m *batching.Member) bool { return memberRun(m).deciding }) {
		b.Dissolve(w.now())
	} else {
		for _, m := range b.Members {
			memberRun(m).deciding, members = true, append(members, memberRun(m))
		}
		b.Prepared()
	}
	w.batched += len(members)
	w.later(logTime, func() {
		for _, m := range members {
			w.deliver(m, true, func() {})
		}
		w.deliver(x, len(members) > 0, func() {
			b.End(w.now())
			for _, m := range members {
				w.respond(m, true)
			}
		})
	})
}
