package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// SingleNode describes a restored or recovered cluster of one node. Its state may lack decisions that the
// former cluster has already reported (R15).
type SingleNode struct {
	ID          string
	RaftAddress string // the address that other nodes will dial
	// LogStore defaults to BoltDB, which a node migrates if it is started with WAL.
	LogStore LogStore
	// Term must be higher than every term that the cluster has seen. The node becomes the leader in the next
	// term.
	Term uint64
	// Index is where the log resumes. It must be positive, and at least the last entry that State includes.
	Index uint64
	State raft.FSM // only its Snapshot method is called
}

func (l SingleNode) validate() error {
	problems := []error{checkID(l.ID), checkDialable(l.RaftAddress)}
	if l.LogStore != "" && l.LogStore != BoltDB && l.LogStore != WAL {
		problems = append(problems, fmt.Errorf("invalid log store %q: expected %s or %s", l.LogStore, BoltDB, WAL))
	}
	if l.Term == 0 || l.Index == 0 {
		problems = append(problems, fmt.Errorf("term %d and index %d: the state comes from a cluster that never elected a leader", l.Term, l.Index))
	}
	return errors.Join(problems...)
}

// Builder produces the contents of a rebuilt data directory. It writes the state's [History], if there is
// one, to historyDir, calls write once, and closes the history before it returns.
type Builder func(historyDir string, write func(SingleNode) error) error

// Restore creates the data directory of a single-node cluster. The directory must be empty or missing,
// and stays so if build fails. The errors are [ErrNotEmpty], [ErrDirInUse] and those of build. After a crash,
// no node starts in the directory. [OpenSurvivor] finishes the restore if all data had been written.
func Restore(dir string, build Builder, log hclog.Logger) error {
	return storage.Create(dir, build.forStorage, log)
}

// forStorage is the [storage.Builder] that validates and writes the node that build provides.
func (build Builder) forStorage(historyDir string, write storage.WriteFunc) error {
	return build(historyDir, func(node SingleNode) error {
		if err := node.validate(); err != nil {
			return err
		}
		return write(node.LogStore, func(store Store) error { return writeSingleNode(store, node) })
	})
}

func writeSingleNode(store Store, node SingleNode) error {
	if err := store.SetUint64(storage.KeyCurrentTerm, node.Term); err != nil {
		return err
	}
	members := raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(node.ID), Address: raft.ServerAddress(node.RaftAddress),
	}}}
	_, peers := raft.NewInmemTransport(raft.ServerAddress(node.RaftAddress)) // only encodes the legacy peer list, which is never read
	sink, err := store.Snapshots().Create(raft.SnapshotVersionMax, node.Index, node.Term, members, node.Index, peers)
	if err != nil {
		return err
	}
	state, err := node.State.Snapshot()
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	defer state.Release()
	if err := state.Persist(sink); err != nil {
		return err
	}
	me := newIdentity(node.ID)
	me.Phase, me.Lineage = phaseMember, randomID()
	d, known := &disk{store: store, me: me}, newRosterState(me)
	known.Address = node.RaftAddress // See useOriginalAddress.
	// The first start compares the cluster's ID with its peers' before it loads the state.
	if named, ok := node.State.(interface{ ClusterID() string }); ok {
		known.Cluster.ID = named.ClusterID()
	}
	if err := (&roster{disk: d}).reset(known); err != nil {
		return err
	}
	return d.setIdentity(me)
}
