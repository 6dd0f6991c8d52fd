package reconcile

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
	// guarded by Job.mu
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

// progressAt returns the progress at a table. mu is held.
func (j *Job) progressAt(participant string, scope uint64) *scanProgress {
	key := scannedTable{participant, scope}
	if j.markers.progress[key] == nil {
		j.markers.progress[key] = new(scanProgress)
	}
	return j.markers.progress[key]
}

func (j *Job) newMarkerScan() markerScan {
	scan := j.recoveryState().Scan
	active := !j.Halted && scan.Active(j.View.Cluster())
	return markerScan{
		shared: active && scan.Shared, progress: map[scannedTable]*scanProgress{}, leftHeld: map[txn.TxID]bool{},
		unfinished:     active && !scan.Complete && len(j.DatabaseNames()) > 0,
		firstPassEnded: !active || scan.Complete || len(scan.Tables) > 0 || len(j.DatabaseNames()) == 0,
	}
}

// PendingScans returns the databases that the scan after a restore has yet to read, each with the reason, which is
// empty while it is being read. unfenced has the results of those that it will read again before their first use.
// Both are nil on a follower.
func (a API) PendingScans() (reasons map[string]string, unfenced map[string]txn.Table) {
	j := a()
	if j == nil || !j.recoveryState().Scan.Active(j.View.Cluster()) {
		return nil, nil
	}
	databases := j.scanDatabases()
	j.mu.Lock()
	defer j.mu.Unlock()
	reasons, unfenced = map[string]string{}, map[string]txn.Table{}
	for _, d := range databases {
		if p := j.progressAt(d.Name, d.Scope); d.Unfenced && p.readToEnd {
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
func (j *Job) scope(q *participant) uint64 {
	if r, _ := j.View.Participant(q.name); r.Revision != q.table.revision {
		if q.table = (markerTable{revision: r.Revision}); j.Drivers.Traits(r.Driver).Markers {
			q.table.scope = rules.ScopeOf(j.Drivers.Scope(r))
		}
	}
	return q.table.scope
}

// AwaitsScan reports whether the participant is a database that may have forgotten commits. The term calls it with
// its lock held.
func (j *Job) AwaitsScan(name string, cluster txn.Cluster) bool {
	if !cluster.RetainsRestore() {
		return false
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.awaitsScan(j.participant(name), cluster)
}

// awaitsScan is AwaitsScan with mu held.
func (j *Job) awaitsScan(q *participant, cluster txn.Cluster) bool {
	if !cluster.RetainsRestore() {
		return false
	}
	scan, scope := j.recoveryState().Scan, j.scope(q)
	return scan.Required && scope != 0 && !recovery.Scanned(scan, q.name, scope)
}

// mayFence reports whether the scan may lock the old cluster out of a database. A rehearsal must not stop production.
// mu is held.
func (j *Job) mayFence(q *participant) bool {
	return !j.markers.shared || q.requested || !j.awaitsScan(q, j.View.Cluster())
}

// scanMarkers makes a pass if that can achieve anything. It reports whether a later one may be needed, as it is when a
// database is registered.
func (j *Job) scanMarkers() (more bool) {
	active := j.recoveryState().Scan.Active(j.View.Cluster())
	var due []*recovery.Database
	if active {
		due = j.dueDatabases()
		j.fenceAndList(due)
		mayFinish := recovery.NewPass(j.View, j.View.ClusterID(), due).MayFinish()
		if err := j.makePass(due, j.noteListed(due) || mayFinish); err != nil {
			j.Logger.Warn("cannot adopt forgotten commits; will retry", "error", err)
			return true
		}
		defer j.abortInterrupted()
	}
	j.mu.Lock()
	j.markers.firstPassEnded = true
	j.mu.Unlock()
	j.askAgain()
	return active
}

// awaitFirstPass waits briefly until the databases that respond have been read. It takes mu.
func (j *Job) awaitFirstPass(ctx context.Context) {
	for began := time.Now(); ; {
		var err error
		j.mu.Lock()
		if !j.markers.firstPassEnded && !j.HasEnded() {
			err = j.WorthWaiting(errUnread)
		}
		j.mu.Unlock()
		if !leader.AwaitChange(ctx, err, began, 0) {
			return
		}
	}
}

// dueDatabases returns the unfinished databases, except for those that only wait for their fence.
func (j *Job) dueDatabases() []*recovery.Database {
	databases := j.scanDatabases()
	j.mu.Lock()
	defer j.mu.Unlock()
	due := slices.DeleteFunc(databases, func(d *recovery.Database) bool {
		return d.Finished || d.Unfenced && j.progressAt(d.Name, d.Scope).readToEnd
	})
	j.markers.unfinished = len(due) > 0
	return due
}

// makePass logs the result even if it reads nothing, because an unfinished database may have been unregistered.
func (j *Job) makePass(due []*recovery.Database, read bool) error {
	began, databases := time.Now(), j.scanDatabases()
	alone := j.onlyConfirms(due) // Otherwise the other databases are read too, for their tombstones.
	for _, d := range databases {
		d.Skipped = !read || alone && !slices.ContainsFunc(due, func(other *recovery.Database) bool { return other.Name == d.Name })
	}
	j.fenceAndList(databases)
	pass := recovery.NewPass(j.View, j.View.ClusterID(), databases)
	if err := j.readPass(pass); err != nil {
		return err
	}
	state := j.recoveryState()
	if result := pass.Result(state); !slices.Equal(result.Tables, state.Scan.Tables) || result.Complete && !state.Scan.Complete {
		if err := j.state.Record(j.Ctx, j.Epoch, result); err != nil {
			return err
		}
		j.Logger.Info("scanned the databases for forgotten commits", "adopted", state.Scan.Adopted, "complete", j.recoveryState().Scan.Complete, "took", time.Since(began))
	}
	j.noteRead(pass, databases)
	return nil
}

// onlyConfirms reports whether a pass repeats earlier reads and has no transaction to judge again. The first use of
// each of many databases then need not read all of them.
func (j *Job) onlyConfirms(due []*recovery.Database) bool {
	j.mu.Lock()
	repeats := !slices.ContainsFunc(due, func(d *recovery.Database) bool { return !j.progressAt(d.Name, d.Scope).readToEnd })
	j.mu.Unlock()
	if len(due) == 0 || !repeats || !j.recoveryState().Scan.Complete {
		return false
	}
	for tx := range j.View.Open {
		if j.View.Cluster().Held(tx) {
			return false
		}
	}
	return true
}

func (j *Job) scanDatabases() (all []*recovery.Database) {
	names := j.DatabaseNames()
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, name := range names {
		q := j.participant(name)
		all = append(all, &recovery.Database{Name: name, Scope: j.scope(q), Finished: !j.awaitsScan(q, j.View.Cluster()), Unfenced: !j.mayFence(q)})
	}
	return all
}

// fenceAndList fences the old cluster out of each database if it may, and then lists its prepared branches.
func (j *Job) fenceAndList(databases []*recovery.Database) {
	leader.ForEach(j.Ctx, databases, func(d *recovery.Database) {
		if d.Skipped {
			return
		}
		r, _ := j.View.Participant(d.Name)
		d.Batches = j.Drivers.Batches(r)
		q := j.participant(d.Name)
		if d.Unfenced || d.Finished { // An idle copy of a restored cluster must not fence that cluster out again.
			d.Err = j.checkLog(j.Ctx, q)
		} else if d.Err = j.Claim(j.Ctx, q.name); d.Err == nil {
			d.Err = j.withMarkers(j.Ctx, q, func(ctx context.Context, reader participants.MarkerReader) error {
				return reader.RaiseFence(ctx, participants.Branch{Cluster: j.View.ClusterID(), Epoch: j.Epoch})
			})
		}
		if d.Err == nil {
			d.Prepared, d.Err = j.ListPrepared(j.Ctx, q.name)
		}
	})
}

// noteListed records what listPrepared has found, and reports whether a database can be read for the first time, or for
// the first time since its fence.
func (j *Job) noteListed(databases []*recovery.Database) (unread bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, d := range databases {
		p := j.progressAt(d.Name, d.Scope)
		p.obstacle = obstacleAt(d)
		unread = unread || d.Err == nil && (!p.read || !p.fenced && !d.Unfenced)
	}
	return unread
}

func (j *Job) noteRead(pass *recovery.Pass, databases []*recovery.Database) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, d := range databases {
		if p := j.progressAt(d.Name, d.Scope); !d.Skipped {
			p.read, p.readToEnd, p.fenced = d.Err == nil, d.ReadToEnd(), !d.Unfenced
			p.obstacle, p.result = obstacleAt(d), pass.Table(d, j.recoveryState())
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

func (j *Job) readPass(pass *recovery.Pass) error {
	defer j.setReading(false)
	j.setReading(true)
	for queries := pass.Next(); len(queries) > 0 && j.Ctx.Err() == nil; queries = pass.Next() {
		leader.ForEach(j.Ctx, slices.Collect(maps.Keys(queries)), func(name string) {
			page, err := j.readMarkers(j.Ctx, j.participant(name), queries[name])
			pass.Add(name, page, err)
		})
		for commands := range slices.Chunk(pass.Decide(), recovery.PageRows) {
			if err := j.adopt(commands); err != nil {
				return err
			}
		}
	}
	return j.Ctx.Err()
}

// setReading takes mu.
func (j *Job) setReading(reading bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.markers.reading = reading
}
