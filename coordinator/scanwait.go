package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file delays the requests that could contradict a marker row until the scan after a restore has read it (R19).

const (
	// scanPatience is how long such a request waits before it is rejected.
	scanPatience = 5 * time.Second
	// scanPoll is how often it looks. These waits are rare, so they need no notification.
	scanPoll = 50 * time.Millisecond
	// maxScanWaiters is the number of keys in progress above which no submission waits, because admission has not
	// counted its payloads yet.
	maxScanWaiters = 100
)

// scanBusyError is a BusyError that is worth waiting for, because the scan has met no obstacle.
type scanBusyError struct{ *BusyError }

func (e scanBusyError) Unwrap() error { return e.BusyError }

// mayAwaitScan reports whether a keyed request should try again after scanPoll instead of failing with err. It leaves
// the request at least half of its time.
func mayAwaitScan(err error, began, deadline time.Time) bool {
	_, busy := errors.AsType[scanBusyError](err)
	return busy && time.Since(began)+scanPoll < min(scanPatience, deadline.Sub(began)/2)
}

// pauseForScan schedules another attempt, and reports whether it has done so.
func (k *keyedRequest) pauseForScan(err error) bool {
	if !mayAwaitScan(err, k.began, k.until) || k.c.requests.count() > maxScanWaiters {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.stopped == nil {
		k.pause = time.AfterFunc(scanPoll, k.rerun)
	}
	return k.stopped == nil
}

// await calls check with mu held until it returns nil or the wait is over, and returns its last result.
func (s *markerScan) await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, scanPatience)
	defer cancel()
	for {
		s.t.mu.Lock()
		err := check()
		s.t.mu.Unlock()
		if err == nil || s.t.ctx.Err() != nil || !async.Sleep(ctx, scanPoll) {
			return err
		}
	}
}

// checkFirstPass returns an error until the databases that respond have been read. mu is held.
func (s *markerScan) checkFirstPass() error {
	if s.firstPassEnded {
		return nil
	}
	return scanBusyError{&BusyError{What: "the restored cluster is still reading its databases' commits", RetryAfter: time.Second}}
}

// busyAt returns the error for a request that needs a database's next pass, and starts that pass early. mu is held.
func (s *markerScan) busyAt(q *participantQueue) error {
	busy := &BusyError{What: fmt.Sprintf("the restored cluster has not read all commits of %q yet", q.name), RetryAfter: time.Second}
	if s.at(q.name, q.scope()).obstacle != "" { // Its text may have details that are not meant for clients.
		busy.What += ", because it is unreachable or has a prepared batch (see decree cluster recovery-report)"
		return busy
	}
	s.t.scans.hurry(recovery.Job{Kind: recovery.Markers})
	return scanBusyError{busy}
}

// checkRead is checkFirstPass for a transaction, which also waits for its own databases if that pass could not read
// them. It returns nil unless the scan is blocking. mu is held.
func (s *markerScan) checkRead(cluster txn.Cluster, branches []txn.Branch) error {
	if !cluster.RetainsRestore() || !s.t.recoveryState().Scan.Blocking {
		return nil
	}
	for _, b := range branches {
		if !s.t.hasMarkers(b.Participant) {
			continue
		}
		if q := s.t.queue(b.Participant); q.awaitsScan(cluster) && !s.at(q.name, q.scope()).read {
			return s.busyAt(q)
		}
	}
	return s.checkFirstPass()
}

// requestFence lets the scan fence a participant if that is a database. It returns an error until the scan has read it
// after the fence, or has failed to reach it. mu is held.
func (s *markerScan) requestFence(name string) error {
	if !s.t.hasMarkers(name) {
		return nil
	}
	q := s.t.queue(name)
	if q.requested = true; q.awaitsScan(s.t.view.Cluster()) && !s.at(name, q.scope()).fenceAttempted {
		return s.busyAt(q)
	}
	return nil
}

// requestFences is requestFence for the branches of a key that only the scan can admit. mu is held.
func (s *markerScan) requestFences(branches []txn.Branch) (err error) {
	for _, b := range branches {
		err = cmp.Or(err, s.requestFence(b.Participant))
	}
	return err
}

// awaitFences gives the scan time to finish a block's databases, before keyUnproven decides. It takes mu.
func (d *drive) awaitFences(ctx context.Context, tx *txn.Transaction, added []txn.Branch) {
	if t := d.t; tx.Key() != "" && t.view.Cluster().KeysLost() {
		_ = t.markers.await(ctx, func() error { return t.markers.requestFences(slices.Concat(tx.Branches, added)) })
	}
}
