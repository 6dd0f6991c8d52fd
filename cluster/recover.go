package cluster

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// Survivor is the data directory of a stopped node whose cluster has lost its majority, opened for recovery
// as a single-node cluster. No node can start in the directory until Close is called.
type Survivor struct {
	ID      string
	Members []Peer // from the last configuration in the log, committed or not
	Term    uint64 // the highest term that the node has seen
	// First and Last are the indexes of the log's ends. If the log is empty, Last is the snapshot's index. It
	// is unknown which of the entries the cluster committed.
	First, Last uint64
	LastTerm    uint64 // the term of entry Last; set by Replay
	// Appended is the time of entry Last on its leader's clock, or zero if only a snapshot has it. Replay sets it.
	Appended time.Time

	dir   string
	kind  LogStore
	lock  *storage.Lock // held once store is closed
	store Store
	log   hclog.Logger
}

// OpenSurvivor checks and opens a data directory. It returns [ErrDirInUse] if the node is running,
// [ErrCorruptDir] if the log cannot be read, and [ErrDataLost] if there is no log. If it finds an interrupted
// rebuild, it finishes it and returns done instead of a Survivor.
func OpenSurvivor(dir string, log hclog.Logger) (s *Survivor, done bool, err error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, false, fmt.Errorf("data directory: %w", err)
	}
	f := storage.NewDir(dir, "")
	if err := f.Sync(); err != nil {
		return nil, false, err
	}
	defer storage.ReturnToOwner(dir, log)
	if done, err := storage.ResumeRebuild(dir, log); done || err != nil {
		return nil, done, err
	}
	kind, err := f.LogStore()
	if err != nil {
		return nil, false, err
	}
	s = &Survivor{dir: dir, kind: kind, log: log}
	found, err := f.Inspect()
	if err != nil {
		return nil, false, err
	}
	if s.ID, err = survivorID(found, dir); err != nil {
		return nil, false, err
	}
	if s.store, err = f.Open(log); err != nil {
		return nil, false, err
	}
	if err := s.readStore(); err != nil {
		return nil, false, errors.Join(err, s.Close())
	}
	return s, false, nil
}

func survivorID(found Contents, location string) (string, error) {
	if found.Identity == nil || !found.Used {
		return "", fmt.Errorf("%w: %s is not the data directory of a cluster member", ErrDataLost, location)
	}
	me, err := readIdentity(found.Identity, location)
	return me.ID, err
}

// readStore reads the term, the log's bounds and the snapshot's members.
func (s *Survivor) readStore() (err error) {
	defer storage.ExplainPanic(s.dir, &err)()
	if s.Term, err = s.store.GetUint64(storage.KeyCurrentTerm); err != nil {
		return fmt.Errorf("term: %w", err)
	}
	if s.First, err = s.store.FirstIndex(); err != nil {
		return err
	}
	if s.Last, err = s.store.LastIndex(); err != nil {
		return err
	}
	snapshots, err := s.store.Snapshots().List()
	if err != nil {
		return err
	}
	if len(snapshots) > 0 {
		s.Last, s.Term = max(s.Last, snapshots[0].Index), max(s.Term, snapshots[0].Term)
		s.setMembers(snapshots[0].Configuration)
	}
	return nil
}

func (s *Survivor) setMembers(c raft.Configuration) {
	s.Members = nil
	for _, m := range c.Servers {
		s.Members = append(s.Members, Peer{ID: string(m.ID), RaftAddress: string(m.Address)})
	}
}

// Replay restores the newest snapshot into a state machine and applies every later entry, including those
// that may not have been committed. The error wraps ErrCorruptDir if entries are missing. If progress is not
// nil, it is called with each entry's index.
func (s *Survivor) Replay(machine raft.FSM, progress func(index uint64)) (err error) {
	defer storage.ExplainPanic(s.dir, &err)()
	// The caller has opened the history, and may be interrupted while it waits for a confirmation.
	defer storage.ReturnToOwner(s.dir, s.log)
	next, err := s.restoreSnapshot(machine)
	if err != nil {
		return err
	}
	if last := new(raft.Log); s.store.GetLog(s.Last, last) == nil {
		s.Appended = last.AppendedAt
	}
	for i := next; i <= s.Last; i++ {
		var entry raft.Log
		if err := s.store.GetLog(i, &entry); err != nil {
			return fmt.Errorf("%w: %s: entry %d of %d: %w", ErrCorruptDir, s.dir, i, s.Last, err)
		}
		switch entry.Type {
		case raft.LogCommand:
			machine.Apply(&entry)
		case raft.LogConfiguration:
			s.setMembers(raft.DecodeConfiguration(entry.Data))
		}
		s.Term, s.LastTerm = max(s.Term, entry.Term), entry.Term
		if progress != nil {
			progress(i)
		}
	}
	return nil
}

// restoreSnapshot loads the snapshot, if there is one, and returns the index of the first entry after it.
func (s *Survivor) restoreSnapshot(machine raft.FSM) (next uint64, err error) {
	list, err := s.store.Snapshots().List()
	if err != nil || len(list) == 0 {
		return 1, err
	}
	meta, from, err := s.store.Snapshots().Open(list[0].ID)
	if err == nil {
		err = machine.Restore(from)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %s: snapshot %s: %w", ErrCorruptDir, s.dir, list[0].ID, err)
	}
	s.LastTerm = meta.Term
	return meta.Index + 1, nil
}

// Recover replaces the directory's contents with a single-node cluster that uses the same log store. It
// returns the path to which the old contents were moved. They include the old history, so build must close
// it.
func (s *Survivor) Recover(build Builder) (replaced string, err error) {
	if err := s.keepLockOnly(); err != nil {
		return "", err
	}
	checked := Builder(func(historyDir string, write func(SingleNode) error) error {
		return build(historyDir, func(node SingleNode) error {
			if node.LogStore = s.kind; node.Term <= s.Term {
				return fmt.Errorf("term %d is too low: the node has already seen term %d", node.Term, s.Term)
			}
			return write(node)
		})
	})
	return s.lock.Replace(checked.forStorage, s.log)
}

// keepLockOnly closes the store, which releases the directory lock, and then takes the lock again. It fails
// if a node has started in between.
func (s *Survivor) keepLockOnly() (err error) {
	if s.lock != nil {
		return nil
	}
	if err := s.Close(); err != nil {
		return err
	}
	s.lock, err = storage.LockDir(s.dir)
	return err
}

// Close unlocks the directory, so that a node can start in it. If root has created files there, it gives them to
// the directory's owner, so close the history first.
func (s *Survivor) Close() error {
	var problems []error
	if s.store != nil {
		problems = append(problems, s.store.Close())
	}
	storage.ReturnToOwner(s.dir, s.log)
	if s.lock != nil {
		problems = append(problems, s.lock.Close())
	}
	s.store, s.lock = nil, nil
	return errors.Join(problems...)
}
