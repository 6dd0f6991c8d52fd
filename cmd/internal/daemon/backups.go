package daemon

import (
	"context"
	"fmt"
	"io"
	"os"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/health"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// scheduleBackups prepares the scheduler if backups are configured. It does not contact the store,
// so a node starts even if the store is down.
func (d *Daemon) scheduleBackups(version string) error {
	if d.cfg.BackupTo == (backup.Location{}) {
		return nil
	}
	m := d.node.Machine
	source := backup.Source{
		Leads: func() (backup.Series, bool) {
			leads := d.node.Coordinator.Leads() // first, because only a leader is sure to have the ID
			return backup.Series{Cluster: m.ClusterID(), Restored: m.Cluster().Restored.Epoch}, leads
		},
		Copy: func(ctx context.Context) (backup.Header, func(io.Writer) error, error) {
			if err := d.node.Cluster.Barrier(ctx); err != nil {
				return backup.Header{}, nil, err
			}
			state, err := m.Copy()
			return backup.Header{
				Cluster: state.Cluster, Index: state.Index, Epoch: state.Epoch, Time: state.Time.Std().UTC(),
				Node: d.cfg.NodeID, Version: version, Level: uint32(state.Level),
			}, state.WriteSnapshot, err
		},
		Verify: verifyState,
	}
	d.backups = &backup.Scheduler{
		Source: source, Store: backup.NewStore(d.cfg.BackupTo, os.Getenv),
		Interval: d.cfg.BackupInterval, Keep: d.cfg.BackupKeep, Logger: d.logger,
	}
	return d.metrics.ObserveBackups(d.backups)
}

func verifyState(from io.Reader) error {
	found, err := fsm.InspectBackup(from)
	if n := found.History.Missing; n > 0 {
		return fmt.Errorf("the backup lacks about %d finished transactions, so this node has a damaged history: replace the node", n)
	}
	return err
}

// assess returns the monitor's assessment. A leader adds the state of the backups.
func (d *Daemon) assess() *decreev1.Health {
	h := d.health.Health()
	if d.backups == nil || !d.node.Coordinator.Leads() {
		return h
	}
	status := d.backups.Status()
	h.Backups = &decreev1.Backups{Overdue: status.Overdue}
	if !status.Last.IsZero() {
		h.Backups.LastVerified = timestamppb.New(status.Last)
	}
	if status.Err != nil {
		h.Backups.Error = health.OneLine(status.Err.Error())
	}
	return h
}
