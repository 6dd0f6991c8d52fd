package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file delays the requests that could contradict a marker row until the scan after a restore has read it (R19).

const (
	// scanPatience is how long such a request waits before it is rejected.
	scanPatience = 5 * time.Second
	// scanPoll is how often it looks. These waits are rare, so they need no notification.
	scanPoll = 20 * time.Millisecond
)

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
	return &BusyError{What: "the restored cluster is still reading its databases' commits", RetryAfter: time.Second}
}

func busyScanning(participant string) error {
	return &BusyError{What: fmt.Sprintf("the restored cluster has not read all commits of %q yet", participant), RetryAfter: time.Second}
}

// checkRead is checkFirstPass for a transaction, which also waits for its own databases if that pass could not read
// them. mu is held.
func (s *markerScan) checkRead(cluster txn.Cluster, branches []txn.Branch) error {
	if !cluster.RetainsRestore() {
		return nil
	}
	for _, b := range branches {
		if !s.t.hasMarkers(b.Participant) {
			continue
		}
		if q := s.t.queue(b.Participant); q.awaitsScan(cluster) && !s.at(q.name, q.scope()).read {
			return busyScanning(q.name)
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
		return busyScanning(name)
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

// awaitDecisions returns nil once an operator may decide transactions. That ends a rehearsal, so the scan first fences
// all databases and adopts the remaining commits.
func (s *markerScan) awaitDecisions(ctx context.Context) error {
	t := s.t
	scan := t.recoveryState().Scan
	if t.halted || !scan.Active(t.view.Cluster()) {
		return nil
	}
	if scan.Shared {
		if err := t.cfg.Recovery.Record(ctx, t.epoch, txn.DismissOldCluster); err != nil {
			return err
		}
	}
	names := t.databaseNames()
	return s.await(ctx, func() (err error) {
		s.shared = false
		for _, name := range names {
			err = cmp.Or(err, s.requestFence(name))
		}
		return err
	})
}
