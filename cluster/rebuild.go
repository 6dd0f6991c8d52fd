package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// New content is made in rebuildDir, below the directory itself, which may be a mount.
	// Once it is complete and the old content is out of the way, rebuildDir becomes
	// rebuiltDir. No node starts while either is there.
	rebuildDir = "rebuild"
	rebuiltDir = "rebuilt"
	// replacedPrefix begins the name of the directory that keeps the old content.
	replacedPrefix = "replaced-"
)

// ErrUnfinishedRebuild: a rebuild of the data directory was cut short.
var ErrUnfinishedRebuild = errors.New("the data directory is half rebuilt: repeat the command that was cut short, decree cluster recover also finishes it")

// SingleNode is a cluster of one node, made from a state that may be older than what the
// nodes of the former cluster have told others (rule R15).
type SingleNode struct {
	ID          string   // of the node
	RaftAddress string   // that the others will dial
	LogStore    LogStore // default BoltDB, which a node opens whatever its own is
	// Term must be above all terms that the cluster has seen. The node leads in the next
	// one.
	Term uint64
	// Index is the last entry of the log that is in the state; more than 0.
	Index uint64
	State raft.FSM // asked for its Snapshot, and for nothing else
}

func (l SingleNode) validate() error {
	problems := []error{checkID(l.ID), checkDialable(l.RaftAddress)}
	if l.LogStore != BoltDB && l.LogStore != WAL {
		problems = append(problems, fmt.Errorf("log store %q: want %s or %s", l.LogStore, BoltDB, WAL))
	}
	if l.Term == 0 || l.Index == 0 {
		problems = append(problems, fmt.Errorf("term %d and index %d: the state is that of a cluster that has never had a leader", l.Term, l.Index))
	}
	return errors.Join(problems...)
}

// Builder makes the content of a rebuilt data directory. It leaves the state's [History], if there
// is one, in historyDir, calls write once, and closes the history before it returns.
type Builder func(historyDir string, write func(SingleNode) error) error

// withoutHistory is the Builder of a node whose snapshot holds its whole state.
func withoutHistory(node SingleNode) Builder {
	return func(_ string, write func(SingleNode) error) error { return write(node) }
}

// Restore is RestoreWith for a state without a history.
func Restore(dir string, node SingleNode, log hclog.Logger) error {
	return RestoreWith(dir, withoutHistory(node), log)
}

// RestoreWith makes a data directory for a cluster of one node. The directory must be empty or
// missing, and stays so if build fails. Errors: [ErrNotEmpty], [ErrDirInUse], and those of build.
// After a crash no node starts in it, and [OpenSurvivor] finishes it if it was complete.
func RestoreWith(dir string, build Builder, log hclog.Logger) (err error) {
	if !exists(dir) {
		defer func() {
			if names, _ := os.ReadDir(dir); err != nil && len(names) == 1 && names[0].Name() == lockFile {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}()
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer lock.Close() //nolint:errcheck // nothing is written
	names, err := content(dir)
	switch {
	case err != nil:
		return err
	case len(names) > 0:
		return fmt.Errorf("%w: %s holds %s: name an empty directory, or move what is there away", ErrNotEmpty, dir, names[0])
	}
	if err := checkNoRebuilt(dir); err != nil {
		return err
	}
	r := rebuild{dir: dir, log: log, fs: osFileSystem}
	if err := r.buildWith(build); err != nil {
		return err
	}
	return r.install()
}

// content lists what any release of a node has left in a directory.
func content(dir string) (names []string, err error) {
	for _, name := range kept {
		_, err := os.Lstat(filepath.Join(dir, name))
		switch {
		case err == nil:
			names = append(names, name)
		case !errors.Is(err, os.ErrNotExist):
			return nil, err
		}
	}
	return names, nil
}

// kept are the names of what a node keeps, its identity first: no node starts with the
// rest alone.
var kept = []string{identityFile, boltFile, boltMoved, walDir, walNew, snapshotDir, HistoryDir}

// rebuild replaces the content of a directory that this process has locked.
type rebuild struct {
	dir string
	log hclog.Logger
	fs  *fileSystem

	segment int // as that of files
}

func (r rebuild) stage() string   { return filepath.Join(r.dir, rebuildDir) }
func (r rebuild) rebuilt() string { return filepath.Join(r.dir, rebuiltDir) }

// buildWith writes the new content to rebuildDir. The identity comes last, and says that all is
// there.
func (r rebuild) buildWith(build Builder) error {
	if err := r.fs.remove(r.stage()); err != nil {
		return err
	}
	if err := build(filepath.Join(r.stage(), HistoryDir), r.write); err != nil {
		return errors.Join(err, r.fs.remove(r.stage()))
	}
	return nil
}

func (r rebuild) write(node SingleNode) error {
	node.LogStore = cmp.Or(node.LogStore, BoltDB)
	if err := node.validate(); err != nil {
		return err
	}
	store, err := files{dir: r.stage(), log: node.LogStore, fs: r.fs, segment: r.segment}.Open(r.log)
	if err != nil {
		return err
	}
	err = writeSingleNode(store, node)
	if err := errors.Join(err, store.Close()); err != nil {
		return fmt.Errorf("rebuild %s: %w", r.dir, err)
	}
	return errors.Join(r.fs.syncDir(r.stage()), r.fs.syncDir(r.dir))
}

func writeSingleNode(store Store, node SingleNode) error {
	if err := store.SetUint64(keyCurrentTerm, node.Term); err != nil {
		return err
	}
	members := raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(node.ID), Address: raft.ServerAddress(node.RaftAddress),
	}}}
	_, peers := raft.NewInmemTransport(raft.ServerAddress(node.RaftAddress)) // for the old form of the members, which nobody reads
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
	me.Phase, me.Lineage = phaseMember, randomName()
	raw, err := me.encode()
	if err != nil {
		return err
	}
	return store.PutIdentity(raw)
}

// complete reports whether all new content is in rebuildDir.
func (r rebuild) complete() bool { return exists(filepath.Join(r.stage(), identityFile)) }

// exists reports whether something certainly has this name.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// setAside moves the old content away, and returns where it is.
func (r rebuild) setAside() (string, error) {
	place := filepath.Join(r.dir, replacedPrefix+time.Now().UTC().Format("20060102T150405Z"))
	if err := r.fs.mkdir(place); err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	return place, r.move(r.dir, place)
}

// install moves complete new content into a directory that holds no other.
func (r rebuild) install() error {
	if err := errors.Join(r.fs.rename(r.stage(), r.rebuilt()), r.fs.syncDir(r.dir)); err != nil {
		return err
	}
	return r.finish()
}

// finish is the rest of install, once the new content is in rebuiltDir.
func (r rebuild) finish() error {
	if err := r.move(r.rebuilt(), r.dir); err != nil {
		return err
	}
	return errors.Join(r.fs.remove(r.rebuilt()), r.fs.syncDir(r.dir))
}

// move moves what a node keeps from one directory to another. The node's own directory gets
// the identity last, and loses it first.
func (r rebuild) move(from, to string) error {
	names := slices.Clone(kept)
	if to == r.dir {
		slices.Reverse(names)
	}
	for _, name := range names {
		err := r.fs.rename(filepath.Join(from, name), filepath.Join(to, name))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return errors.Join(r.fs.syncDir(to), r.fs.syncDir(from))
}

// checkNoRebuild fails where a rebuild was cut short.
func checkNoRebuild(dir string) error {
	if exists(filepath.Join(dir, rebuildDir)) {
		return fmt.Errorf("%w (%s)", ErrUnfinishedRebuild, filepath.Join(dir, rebuildDir))
	}
	return checkNoRebuilt(dir)
}

// checkNoRebuilt fails where a rebuild was cut short that only needs to be finished.
func checkNoRebuilt(dir string) error {
	if exists(filepath.Join(dir, rebuiltDir)) {
		return fmt.Errorf("%w (%s)", ErrUnfinishedRebuild, filepath.Join(dir, rebuiltDir))
	}
	return nil
}
