package coordinator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// markerScan carries out the passes that adopt forgotten commits after a restore (R19).
type markerScan struct {
	t *term // set once by newMarkerScan

	// guarded by term.mu
	shared         bool // see txn.Scan.Shared
	firstPassEnded bool // every database that responds has been read, by this leader or an earlier one
	unfinished     bool // the last attempt began with databases left to read
	progress       map[scannedTable]*scanProgress
	reading        bool // a pass is adopting commits

	leftHeld map[txn.TxID]bool // owned by run; see abortInterrupted
}

// scanProgress is what the passes of one term have achieved at a database.
type scanProgress struct {
	read, readToEnd bool
	fenced          bool      // that read followed the fence
	obstacle        string    // why it is not finished
	result          txn.Table // valid if readToEnd is set
}

// scannedTable includes the scope, because a registration can move to another database.
type scannedTable struct {
	participant string
	scope       uint64
}

// at returns the progress at a table. mu is held.
func (s *markerScan) at(participant string, scope uint64) *scanProgress {
	key := scannedTable{participant, scope}
	if s.progress[key] == nil {
		s.progress[key] = new(scanProgress)
	}
	return s.progress[key]
}

func newMarkerScan(t *term) *markerScan {
	scan := t.recoveryState().Scan
	active := !t.Halted && scan.Active(t.View.Cluster())
	return &markerScan{
		t: t, shared: active && scan.Shared, progress: map[scannedTable]*scanProgress{}, leftHeld: map[txn.TxID]bool{},
		unfinished:     active && !scan.Complete && len(t.DatabaseNames()) > 0,
		firstPassEnded: !active || scan.Complete || len(scan.Tables) > 0 || len(t.DatabaseNames()) == 0,
	}
}

// PendingScans returns the databases that the scan after a restore has yet to read, each with the reason, which is
// empty while it is being read. unfenced has the results of those that it will read again before their first use.
// Both are nil on a follower.
func (c *Coordinator) PendingScans() (reasons map[string]string, unfenced map[string]txn.Table) {
	t := c.current()
	if t == nil || !t.recoveryState().Scan.Active(t.View.Cluster()) {
		return nil, nil
	}
	databases := t.markers.databases()
	t.mu.Lock()
	defer t.mu.Unlock()
	reasons, unfenced = map[string]string{}, map[string]txn.Table{}
	for _, d := range databases {
		if p := t.markers.at(d.Name, d.Scope); d.Unfenced && p.readToEnd {
			unfenced[d.Name] = p.result
		} else if !d.Finished {
			reasons[d.Name] = p.obstacle
		}
	}
	return reasons, unfenced
}

// markerTable identifies a participant's marker table. It is cached, because the driver must parse the registration.
type markerTable struct{ revision, scope uint64 }

// scope returns 0 unless the participant is a database. mu is held.
func (q *participantQueue) scope() uint64 {
	if r, _ := q.t.View.Participant(q.name); r.Revision != q.table.revision {
		if q.table = (markerTable{revision: r.Revision}); q.t.Drivers.Traits(r.Driver).Markers {
			q.table.scope = rules.ScopeOf(q.t.Drivers.Scope(r))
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

// mayFence reports whether the scan may lock the old cluster out of a database. A rehearsal must not stop production.
// mu is held.
func (q *participantQueue) mayFence() bool {
	return !q.t.markers.shared || q.requested || !q.awaitsScan(q.t.View.Cluster())
}

// run makes a pass if that can achieve anything. It reports whether a later one may be needed, as it is when a
// database is registered.
func (s *markerScan) run() (more bool) {
	t := s.t
	active := t.recoveryState().Scan.Active(t.View.Cluster())
	var due []*recovery.Database
	if active {
		due = s.due()
		s.listPrepared(due)
		mayFinish := recovery.NewPass(t.View, t.View.ClusterID(), due).MayFinish()
		if err := s.makePass(due, s.noteListed(due) || mayFinish); err != nil {
			t.Logger.Warn("cannot adopt forgotten commits; will retry", "error", err)
			return true
		}
		defer s.abortInterrupted()
	}
	t.mu.Lock()
	s.firstPassEnded = true
	t.mu.Unlock()
	t.askAgain()
	return active
}

// awaitFirstPass waits briefly until the databases that respond have been read. It takes mu.
func (s *markerScan) awaitFirstPass(ctx context.Context) {
	for began := time.Now(); ; {
		var err error
		s.t.mu.Lock()
		if !s.firstPassEnded && !s.t.ended {
			err = s.t.WorthWaiting(errUnread)
		}
		s.t.mu.Unlock()
		if !leader.AwaitChange(ctx, err, began, 0) {
			return
		}
	}
}

// due returns the unfinished databases, except for those that only wait for their fence.
func (s *markerScan) due() []*recovery.Database {
	databases := s.databases()
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	due := slices.DeleteFunc(databases, func(d *recovery.Database) bool { return d.Finished || d.Unfenced && s.at(d.Name, d.Scope).readToEnd })
	s.unfinished = len(due) > 0
	return due
}

// makePass logs the result even if it reads nothing, because an unfinished database may have been unregistered.
func (s *markerScan) makePass(due []*recovery.Database, read bool) error {
	t, began, databases := s.t, time.Now(), s.databases()
	alone := s.onlyConfirms(due) // Otherwise the other databases are read too, for their tombstones.
	for _, d := range databases {
		d.Skipped = !read || alone && !slices.ContainsFunc(due, func(other *recovery.Database) bool { return other.Name == d.Name })
	}
	s.listPrepared(databases)
	pass := recovery.NewPass(t.View, t.View.ClusterID(), databases)
	if read && !t.allowsEvidence() { // A restored node can usually raise the level at once.
		t.cfg.Recovery.TryToAllowEvidence(t.Ctx)
	}
	pass.DropsBranches = !t.allowsEvidence()
	if err := s.read(pass); err != nil {
		return err
	}
	state := t.recoveryState()
	if result := pass.Result(state); !slices.Equal(result.Tables, state.Scan.Tables) || result.Complete && !state.Scan.Complete {
		if err := t.cfg.Recovery.Record(t.Ctx, t.Epoch, result); err != nil {
			return err
		}
		t.Logger.Info("scanned the databases for forgotten commits", "adopted", state.Scan.Adopted, "complete", t.recoveryState().Scan.Complete, "took", time.Since(began))
	}
	s.noteRead(pass, databases)
	return nil
}

// onlyConfirms reports whether a pass repeats earlier reads and has no transaction to judge again. The first use of
// each of many databases then need not read all of them.
func (s *markerScan) onlyConfirms(due []*recovery.Database) bool {
	t := s.t
	t.mu.Lock()
	repeats := !slices.ContainsFunc(due, func(d *recovery.Database) bool { return !s.at(d.Name, d.Scope).readToEnd })
	t.mu.Unlock()
	if len(due) == 0 || !repeats || !t.recoveryState().Scan.Complete {
		return false
	}
	for tx := range t.View.Open {
		if t.View.Cluster().Held(tx) {
			return false
		}
	}
	return true
}

func (s *markerScan) databases() (all []*recovery.Database) {
	names := s.t.DatabaseNames()
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for _, name := range names {
		q := s.t.queue(name)
		all = append(all, &recovery.Database{Name: name, Scope: q.scope(), Finished: !q.awaitsScan(s.t.View.Cluster()), Unfenced: !q.mayFence()})
	}
	return all
}

// listPrepared fences the old cluster out of each database if it may, and then lists its prepared branches.
func (s *markerScan) listPrepared(databases []*recovery.Database) {
	t := s.t
	leader.ForEach(t.Ctx, databases, func(d *recovery.Database) {
		if d.Skipped {
			return
		}
		r, _ := t.View.Participant(d.Name)
		d.Batches = t.Drivers.Batches(r)
		q := t.queueFor(d.Name)
		if d.Unfenced || d.Finished { // An idle copy of a restored cluster must not fence that cluster out again.
			d.Err = q.checkLog(t.Ctx)
		} else if d.Err = q.claim(t.Ctx); d.Err == nil {
			d.Err = q.withMarkers(t.Ctx, func(ctx context.Context, reader participants.MarkerReader) error {
				return reader.RaiseFence(ctx, participants.Branch{Cluster: t.View.ClusterID(), Epoch: t.Epoch})
			})
		}
		if d.Err == nil {
			d.Prepared, d.Err = q.listPrepared(t.Ctx)
		}
	})
}

// noteListed records what listPrepared has found, and reports whether a database can be read for the first time, or for
// the first time since its fence.
func (s *markerScan) noteListed(databases []*recovery.Database) (unread bool) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for _, d := range databases {
		p := s.at(d.Name, d.Scope)
		p.obstacle = obstacleAt(d)
		unread = unread || d.Err == nil && (!p.read || !p.fenced && !d.Unfenced)
	}
	return unread
}

func (s *markerScan) noteRead(pass *recovery.Pass, databases []*recovery.Database) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for _, d := range databases {
		if p := s.at(d.Name, d.Scope); !d.Skipped {
			p.read, p.readToEnd, p.fenced = d.Err == nil, d.ReadToEnd(), !d.Unfenced
			p.obstacle, p.result = obstacleAt(d), pass.Table(d, s.t.recoveryState())
		}
	}
}

func obstacleAt(d *recovery.Database) string {
	if batch, waits := d.WaitsFor(); d.Err != nil {
		return leader.TruncateDetail(d.Err.Error())
	} else if waits {
		return fmt.Sprintf("batch %s is still prepared", batch)
	}
	return ""
}

func (s *markerScan) read(pass *recovery.Pass) error {
	t := s.t
	defer s.setReading(false)
	s.setReading(true)
	for queries := pass.Next(); len(queries) > 0 && t.Ctx.Err() == nil; queries = pass.Next() {
		leader.ForEach(t.Ctx, slices.Collect(maps.Keys(queries)), func(name string) {
			page, err := t.queueFor(name).readMarkers(t.Ctx, queries[name])
			pass.Add(name, page, err)
		})
		for commands := range slices.Chunk(pass.Decide(), recovery.PageRows) {
			if err := s.adopt(commands); err != nil {
				return err
			}
		}
	}
	return t.Ctx.Err()
}

// setReading takes mu.
func (s *markerScan) setReading(reading bool) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.reading = reading
}
