package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/cluster/internal/storage"
	"github.com/decree-tx/decree/fsm/support/async"
)

// eraser is a [Storage] that can be emptied while it is closed.
type eraser interface {
	// ReadRecord is like that of a recordStore.
	ReadRecord(name string) []byte
	// Erase deletes the identity last.
	Erase() error
}

// openOrEraseDisk opens the storage. With AutoAdmit, it first erases that of a removed node. It waits for a leader
// of the same cluster before it does, because this may be the last copy of that cluster's data.
func (n *Node) openOrEraseDisk(ctx context.Context) (*disk, error) {
	d, err := openDisk(n.cfg)
	old, erasable := n.cfg.Storage.(eraser)
	peers := n.cfg.otherPeers()
	if !errors.Is(err, ErrRemoved) || !n.cfg.AutoAdmit || !erasable || len(peers) == 0 {
		return d, err
	}
	n.cfg.OnWaiting()
	me, _ := inspect(n.cfg.Storage, n.cfg.ID) // the error is ErrRemoved
	own := parseRoster(me, me.checkRecord(old.ReadRecord(storage.RosterRecord))).Cluster
	report := n.waitReporter("this node was removed, and waits for its cluster's leader before it erases its data and rejoins")
	for {
		err := n.checkClusterRuns(ctx, own, peers)
		if err == nil {
			break
		}
		report(err)
		if !async.Sleep(ctx, n.cfg.ElectionTimeout) {
			return nil, fmt.Errorf("%w, and is waiting for a leader: %w", ErrRemoved, ctx.Err())
		}
	}
	n.log.Warn("erasing the data of this removed node, so that it can rejoin", "dir", n.cfg.Storage)
	if err := old.Erase(); err != nil {
		return nil, fmt.Errorf("erase the data of a removed node: %w", err)
	}
	return openDisk(n.cfg)
}

func (n *Node) checkClusterRuns(ctx context.Context, own clusterIdentity, peers []Peer) error {
	leader, err := n.findLeader(ctx, peers)
	if err != nil {
		return err
	}
	if leader.info.Cluster == nil {
		return fmt.Errorf("the leader %s runs a release without auto_admit", leader.ID)
	}
	if _, err := own.compare(*leader.info.Cluster); err != nil {
		return fmt.Errorf("%s leads another cluster, or one that was restored: to join it, empty %s yourself", leader.ID, n.cfg.Storage)
	}
	return nil
}
