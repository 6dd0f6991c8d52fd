package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// disk is a node's open storage: its identity, log, vote and snapshots. It is locked against other processes.
type disk struct {
	name      string // for error messages
	store     Store
	snapshots raft.SnapshotStore

	mu sync.Mutex
	me identity // guarded by mu
}

// openDisk opens a node's storage, and creates it on first use. Storage that fails the checks is left
// unchanged.
func openDisk(cfg Config) (*disk, error) {
	if err := cfg.Storage.Sync(); err != nil {
		return nil, err
	}
	me, err := inspect(cfg.Storage, cfg.ID)
	if err != nil {
		return nil, err
	}
	store, err := cfg.Storage.Open(cfg.Logger)
	if err != nil {
		return nil, err
	}
	d := &disk{name: cfg.Storage.String(), store: store, snapshots: store.Snapshots(), me: me}
	if err := d.prepare(cfg, me.Phase == ""); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return d, nil
}

// InspectDir checks a data directory as Open would for this node id and log store, but changes nothing. It
// returns the disk's phase, or "" if the directory was never used. Its errors are those of Open, including
// [ErrDirInUse].
func InspectDir(dir, id string, log LogStore) (phase string, err error) {
	me, err := inspect(storage.NewDir(dir, log), id)
	return string(me.Phase), err
}

// DirLineage returns the lineage of a data directory, which changes whenever its cluster is restored or recovered. member
// is false if the node has not joined a cluster, or if [InspectDir] would return an error.
func DirLineage(dir, id string, log LogStore) (lineage string, member bool) {
	me, err := inspect(storage.NewDir(dir, log), id)
	return me.Lineage, err == nil && me.Phase != "" && me.Phase != phaseEmpty
}

// inspect checks a node's storage, and returns its identity, which is zero if it was never used.
func inspect(s Storage, id string) (me identity, err error) {
	found, unreadable := s.Inspect()
	if found.Identity != nil {
		me, err = parseIdentity(found.Identity, s.String(), id)
	}
	// A removed node's files may be incomplete, because it crashed while it erased them.
	if err = cmp.Or(unreadable, err); err != nil && me.Phase != phaseRemoved {
		return identity{}, err
	}
	return me, mayOpen(me, found, s.String())
}

// mayOpen checks that the identity matches the log. It runs before anything is opened for writing, because a
// lost log must not be replaced by an empty one.
func mayOpen(me identity, found Contents, location string) error {
	isNew, used := found.Identity == nil, found.Used
	switch {
	case me.Phase == phaseRemoved:
		return fmt.Errorf("%w: node %s needs an empty data directory to be added again", ErrRemoved, me.ID)
	case isNew && used:
		return fmt.Errorf("%w: %s contains a log, but no identity file (%s)", ErrCorruptDir, location, storage.IdentityFile)
	case me.Phase == phaseEmpty && used:
		return fmt.Errorf("%w: %s contains a log, but %s marks it as never used", ErrCorruptDir, location, storage.IdentityFile)
	case me.Phase == phaseMember && !used:
		return dataLost(me.ID, location)
	}
	return found.RolledBack
}

func dataLost(id, location string) error {
	return fmt.Errorf("%w: node %s was a member, but the log in %s is empty; %s", ErrDataLost, id, location, storage.ReplaceNodeAdvice)
}

// prepare gives a new disk its identity, or finishes a phase change that a crash interrupted.
func (d *disk) prepare(cfg Config, isNew bool) (err error) {
	defer storage.ExplainPanic(d.name, &err)()
	switch {
	case isNew:
		return d.setIdentity(newIdentity(cfg.ID))
	case d.me.Phase == phaseAgreed:
		return d.finishBootstrap()
	case d.me.Phase == phaseAdmitted:
		return d.markMemberIfUsed()
	}
	return nil
}

// finishBootstrap checks how far an interrupted bootstrap got. If it stored the term but no entry, the term
// is reset so that the bootstrap can be repeated. That is safe because Raft has not run, so the node has not
// voted.
func (d *disk) finishBootstrap() error {
	last, err := d.store.LastIndex()
	switch {
	case err != nil:
		return err
	case last > 0:
		return d.advance(phaseMember)
	default:
		return d.store.SetUint64(storage.KeyCurrentTerm, 0)
	}
}

// markMemberIfUsed handles a crash between Raft's first write and the change to phaseMember.
func (d *disk) markMemberIfUsed() error {
	used, err := raft.HasExistingState(d.store, d.store, d.snapshots)
	if err != nil || !used {
		return err
	}
	return d.advance(phaseMember)
}

// identity returns the stored identity.
func (d *disk) identity() identity {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.me
}

// setIdentity makes an identity durable.
func (d *disk) setIdentity(me identity) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.putIdentity(me)
}

// advance durably moves the disk to a later phase. It does nothing if the disk has already reached that
// phase.
func (d *disk) advance(to phase) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.me.Phase.rank() >= to.rank() {
		return nil
	}
	me := d.me
	me.Phase = to
	return d.putIdentity(me)
}

// putIdentity makes an identity durable, and only then visible. d.mu must be held.
func (d *disk) putIdentity(me identity) error {
	raw, err := me.encode()
	if err != nil {
		return err
	}
	if err := d.store.PutIdentity(raw); err != nil {
		return err
	}
	d.me = me
	return nil
}

// bootstrap writes Raft's initial configuration. The founders must already be on disk, so that a restart
// after a crash uses the same ones.
func (d *disk) bootstrap(conf *raft.Config, trans raft.Transport) error {
	var configuration raft.Configuration
	for _, f := range d.identity().Founders {
		configuration.Servers = append(configuration.Servers, raft.Server{
			Suffrage: raft.Voter, ID: raft.ServerID(f.ID), Address: raft.ServerAddress(f.RaftAddress),
		})
	}
	if err := raft.BootstrapCluster(conf, d.store, d.store, d.snapshots, trans, configuration); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return d.advance(phaseMember)
}

// newestSnapshot returns the zero value if there is no snapshot or the snapshots cannot be listed.
func (d *disk) newestSnapshot() raft.SnapshotMeta {
	list, err := d.snapshots.List()
	if err != nil || len(list) == 0 {
		return raft.SnapshotMeta{}
	}
	return *list[0]
}

func (d *disk) close() error { return d.store.Close() }

// checkSnapshotState fails if the newest snapshot's data is corrupt. Raft's own error does not give the
// cause.
func checkSnapshotState(d *disk) error {
	list, err := d.snapshots.List()
	if err != nil || len(list) == 0 {
		return err
	}
	_, state, err := d.snapshots.Open(list[0].ID)
	if err != nil {
		return fmt.Errorf("%w: %s: snapshot %s: %w", ErrCorruptDir, d.name, list[0].ID, err)
	}
	return state.Close()
}
