package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// markerScan carries out the passes that adopt forgotten commits after a restore (R19).
type markerScan struct {
	// set once by newMarkerScan
	t *term
	// firstPass is closed once every database that responds has been read, by this leader or an earlier one.
	firstPass chan struct{}

	tried map[string]bool // the databases that a pass has read, finished or not; only run writes it, with term.mu held

	// guarded by term.mu
	unfinished bool              // the last attempt began with databases left to scan
	obstacles  map[string]string // why it did not finish a database
}

func newMarkerScan(t *term) *markerScan {
	s := &markerScan{t: t, firstPass: make(chan struct{}), tried: map[string]bool{}}
	if scan := t.recoveryState().Scan; t.halted || !scan.Active(t.view.Cluster()) || len(scan.Tables) > 0 || len(t.databaseNames()) == 0 {
		s.endFirstPass()
	}
	return s
}

func (s *markerScan) endFirstPass() {
	if !async.IsClosed(s.firstPass) {
		close(s.firstPass)
	}
}

// checkFirstPass delays what would overrule the marker rows, such as an operator's decision, until they have been read.
func (s *markerScan) checkFirstPass() error {
	if async.IsClosed(s.firstPass) {
		return nil
	}
	return &BusyError{What: "the restored cluster is still reading its databases' commits", RetryAfter: time.Second}
}

// checkRead is checkFirstPass for a transaction, which also waits for its own databases if that pass could not read
// them. mu is held.
func (s *markerScan) checkRead(cluster txn.Cluster, branches []txn.Branch) error {
	if !cluster.RetainsRestore() {
		return nil
	}
	for _, b := range branches {
		if name := b.Participant; !s.tried[name] && s.t.hasMarkers(name) && s.t.queue(name).awaitsScan(cluster) {
			return &BusyError{What: fmt.Sprintf("the restored cluster has not read the commits of %q yet", name), RetryAfter: time.Second}
		}
	}
	return s.checkFirstPass()
}

// firstPassPatience is how long an operator's request waits for the first pass.
const firstPassPatience = 5 * time.Second

func (s *markerScan) awaitFirstPass(ctx context.Context) {
	async.SleepOrWake(ctx, firstPassPatience, s.firstPass)
}

// PendingScans returns the databases that the scan after a restore has not finished, each with the reason, which is
// empty while it is being read. It returns nil on a follower.
func (c *Coordinator) PendingScans() map[string]string {
	t := c.current()
	if t == nil || !t.recoveryState().Scan.Active(t.view.Cluster()) {
		return nil
	}
	names := t.markers.pending()
	t.mu.Lock()
	defer t.mu.Unlock()
	reasons := map[string]string{}
	for _, name := range names {
		reasons[name] = t.markers.obstacles[name]
	}
	return reasons
}

// markerTable identifies a participant's marker table. It is cached, because the driver must parse the registration.
type markerTable struct{ revision, scope uint64 }

// scope returns 0 unless the participant is a database. mu is held.
func (q *participantQueue) scope() uint64 {
	if r, _ := q.t.view.Participant(q.name); r.Revision != q.table.revision {
		if q.table = (markerTable{revision: r.Revision}); q.t.drivers.Traits(r.Driver).Markers {
			q.table.scope = commitcheck.ScopeOf(q.t.drivers.Scope(r))
		}
	}
	return q.table.scope
}

// awaitsScan reports whether the participant is a database that may have forgotten commits. mu is held.
func (q *participantQueue) awaitsScan(cluster txn.Cluster) bool {
	if !cluster.RetainsRestore() {
		return false
	}
	scan, scope := q.t.recoveryState().Scan, q.scope()
	return scan.Required && scope != 0 && !recovery.Scanned(scan, q.name, scope)
}

func (s *markerScan) pending() []string {
	return slices.DeleteFunc(s.t.databaseNames(), func(name string) bool {
		s.t.mu.Lock()
		defer s.t.mu.Unlock()
		return !s.t.queue(name).awaitsScan(s.t.view.Cluster())
	})
}

// run makes a pass if that can achieve anything. It reports whether a later one may be needed, as it is when a
// database is registered.
func (s *markerScan) run() (more bool) {
	t := s.t
	defer s.endFirstPass()
	if !t.recoveryState().Scan.Active(t.view.Cluster()) {
		return false
	}
	databases := s.databases(s.pending())
	s.listPrepared(databases)
	worthwhile := recovery.NewPass(t.view, t.view.ClusterID(), databases).MayFinish() ||
		slices.ContainsFunc(databases, func(d *recovery.Database) bool { return d.Err == nil && !s.tried[d.Name] })
	s.noteObstacles(databases)

	// The finished databases are read too, for their tombstones.
	if databases = s.databases(t.databaseNames()); worthwhile {
		s.listPrepared(databases)
	}
	began, pass := time.Now(), recovery.NewPass(t.view, t.view.ClusterID(), databases)
	if worthwhile {
		if err := s.read(pass); err != nil {
			t.logger.Warn("cannot adopt forgotten commits; will retry", "error", err)
			return true
		}
		t.mu.Lock()
		for _, d := range databases {
			s.tried[d.Name] = d.Err == nil
		}
		t.mu.Unlock()
		s.noteObstacles(databases)
	}
	state := t.recoveryState()
	if result := pass.Result(state); !slices.Equal(result.Tables, state.Scan.Tables) || result.Complete && !state.Scan.Complete {
		if t.cfg.Recovery.Record(t.ctx, t.epoch, result) == nil { // After an error, the next pass repeats this one.
			t.logger.Info("scanned the databases for forgotten commits", "adopted", state.Scan.Adopted, "complete", result.Complete, "took", time.Since(began))
		}
	}
	return true
}

func (s *markerScan) databases(names []string) []*recovery.Database {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	databases := make([]*recovery.Database, len(names))
	for i, name := range names {
		q := s.t.queue(name)
		databases[i] = &recovery.Database{Name: name, Scope: q.scope(), Finished: !q.awaitsScan(s.t.view.Cluster())}
	}
	return databases
}

// listPrepared fences the old cluster out of each database, and then lists its prepared branches.
func (s *markerScan) listPrepared(databases []*recovery.Database) {
	t := s.t
	forEachParticipant(t.ctx, databases, func(d *recovery.Database) {
		r, _ := t.view.Participant(d.Name)
		d.Batches = t.drivers.Batches(r)
		q := t.queueFor(d.Name)
		if d.Err = q.checkLog(t.ctx); d.Err != nil {
			return
		}
		d.Err = q.withMarkers(t.ctx, func(ctx context.Context, reader participants.MarkerReader) error {
			return reader.RaiseFence(ctx, participants.Branch{Cluster: t.view.ClusterID(), Epoch: t.epoch})
		})
		if d.Err == nil {
			d.Prepared, d.Err = q.listPrepared(t.ctx)
		}
	})
}

func (s *markerScan) noteObstacles(databases []*recovery.Database) {
	obstacles := map[string]string{}
	for _, d := range databases {
		if batch, waits := d.WaitsFor(); d.Err != nil {
			obstacles[d.Name] = truncateDetail(d.Err.Error())
		} else if waits {
			obstacles[d.Name] = fmt.Sprintf("batch %s is still prepared", batch)
		}
	}
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.obstacles, s.unfinished = obstacles, slices.ContainsFunc(databases, func(d *recovery.Database) bool { return !d.Finished })
}

func (s *markerScan) read(pass *recovery.Pass) error {
	t := s.t
	ending := false
	for queries := pass.Next(); len(queries) > 0 && t.ctx.Err() == nil; queries = pass.Next() {
		forEachParticipant(t.ctx, slices.Collect(maps.Keys(queries)), func(name string) {
			page, err := t.queueFor(name).readMarkers(t.ctx, queries[name])
			pass.Add(name, page, err)
		})
		for commands := range slices.Chunk(pass.Decide(), recovery.PageRows) {
			if err := s.adopt(commands); err != nil {
				return err
			}
		}
		if !ending && pass.JudgedPrepared() { // Their locks need not wait for the older rows.
			ending = true
			t.work.Go(s.endAdopted)
		}
	}
	return t.ctx.Err()
}

// endAdopted commits the prepared branches of adopted transactions. The orphan scan finds those that it misses.
func (s *markerScan) endAdopted() {
	t := s.t
	t.orphans.each(participantNames(t.view), func(_ context.Context, name string) error {
		return t.orphans.endEarly(t.queueFor(name), func(id txn.TxID) bool {
			tx, known := t.view.Transaction(id)
			return known && tx.Recovered && tx.Decision() == txn.Commit
		})
	})
}

// adopt logs some commands, and starts the deliveries of the transactions whose branches are known.
func (s *markerScan) adopt(commands []txn.Adopt) (failed error) {
	t, results := s.t, make(chan error, len(commands))
	for _, c := range commands {
		t.log.Propose(t.epoch, c, func(_ *txn.Transaction, err error) { results <- err })
	}
	for range commands {
		select {
		case err := <-results:
			failed = cmp.Or(failed, err)
		case <-t.ctx.Done():
			return ErrNotLeader
		}
	}
	for attempt := 0; failed != nil && t.log.Barrier(t.ctx) != nil; attempt++ { // They may have been logged anyway (R5).
		if !async.Sleep(t.ctx, t.backoff(attempt)) {
			return failed
		}
	}
	for tx := range t.view.Open {
		if tx.Recovered && tx.State.Decided() {
			_, _, _ = t.findFor(t.ctx, tx.ID) // It starts a drive, and fails only if the term has ended.
		}
	}
	return failed
}
