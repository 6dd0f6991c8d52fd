package clustertest

import (
	"errors"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/internal/storage"
)

// Export copies a disk that no process has open to an empty data directory, so that it can be recovered.
// It leaves out the node's vote and records, which a recovery discards.
func (d *Disk) Export(dir string) error {
	if err := copyStorage(d, storage.NewDir(dir, "")); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	_, err := vfs.Clone(d.files, vfs.Default, cluster.HistoryDir, filepath.Join(dir, cluster.HistoryDir))
	return err
}

// Import fills an empty disk from a data directory that was just restored or recovered.
func (d *Disk) Import(dir string) error {
	from := storage.NewDir(dir, "")
	if err := copyStorage(from, d); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	roster := from.ReadRecord(storage.RosterRecord)
	d.durable.records[storage.RosterRecord], d.cached.records[storage.RosterRecord] = roster, roster
	d.files = vfs.NewCrashableMem()
	_, err := vfs.Clone(vfs.Default, d.files, filepath.Join(dir, cluster.HistoryDir), cluster.HistoryDir, vfs.CloneSync)
	return err
}

func copyStorage(source, target cluster.Storage) (err error) {
	found, err := source.Inspect()
	if err != nil {
		return err
	}
	from, err := source.Open(hclog.NewNullLogger())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, from.Close()) }()
	to, err := target.Open(hclog.NewNullLogger())
	if err != nil {
		return err
	}
	term, err := from.GetUint64(storage.KeyCurrentTerm)
	return errors.Join(err, to.SetUint64(storage.KeyCurrentTerm, term), copySnapshot(from.Snapshots(), to.Snapshots()),
		copyLog(from, to), to.PutIdentity(found.Identity), to.Close())
}

// copyLog copies the entries after the last gap.
func copyLog(from, to raft.LogStore) error {
	index, err := from.LastIndex()
	var entries []*raft.Log
	for entry := new(raft.Log); from.GetLog(index, entry) == nil; index, entry = index-1, new(raft.Log) {
		entries = append([]*raft.Log{entry}, entries...)
	}
	if err != nil || len(entries) == 0 {
		return err
	}
	return to.StoreLogs(entries)
}

func copySnapshot(from, to raft.SnapshotStore) error {
	list, err := from.List()
	if err != nil || len(list) == 0 {
		return err
	}
	meta, state, err := from.Open(list[0].ID)
	if err != nil {
		return err
	}
	defer state.Close()
	_, peers := raft.NewInmemTransport("") // It only encodes the legacy list of peers.
	sink, err := to.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, peers)
	if err != nil {
		return err
	}
	_, err = io.Copy(sink, state)
	return errors.Join(err, sink.Close())
}
