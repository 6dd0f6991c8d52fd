package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// The file names in a data directory determine which log is active. Migration moves from one state to the next
// with a single rename:
//
//	boltFile               the bbolt log is active, and any walNew is an unfinished copy
//	boltMoved and walNew   the WAL is active, but does not have its final name yet
//	walDir                 the WAL is active, and any boltMoved is left over
//
// Older releases look only for boltFile, which exists exactly as long as it is the active log. So no release
// can use a stale log.
const (
	boltFile  = "raft.db"
	boltMoved = "raft.db.moved"
	walDir    = "wal"
	walNew    = "wal.new"
)

// undecidedFile is left by a restore with release 0.4.0, which would migrate an empty bbolt log beside it.
// It has no meaning now, and Open removes it.
const undecidedFile = "log-store-undecided"

// logState says which log is active in a directory.
type logState int

const (
	stateEmpty logState = iota
	stateBolt
	stateMigrating // the migration is committed but not finished
	stateWAL
)

func (d Dir) path(name string) string { return filepath.Join(d.dir, name) }

func (d Dir) readLogState() (logState, error) {
	present := make(map[string]bool)
	for _, name := range []string{boltFile, boltMoved, walDir, walNew} {
		_, err := os.Lstat(d.path(name))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return stateEmpty, err
		}
		present[name] = err == nil
	}
	switch {
	case present[boltFile] && (present[walDir] || present[boltMoved]):
		return stateEmpty, fmt.Errorf("%w: %s contains two logs: %s and one in %s or %s", ErrCorruptDir, d.dir, boltFile, walDir, boltMoved)
	case present[boltFile]:
		return stateBolt, nil
	case present[walDir]:
		return stateWAL, nil
	case present[boltMoved] && present[walNew]:
		return stateMigrating, nil
	case present[boltMoved]:
		return stateEmpty, fmt.Errorf("%w: the log in %s was migrated from %s, but %s is missing", ErrCorruptDir, d.dir, boltFile, walNew)
	default:
		return stateEmpty, nil
	}
}

// checkLogStore returns ErrLogStore if BoltDB was chosen for a directory that uses the WAL.
func (d Dir) checkLogStore(state logState) error {
	if d.kind != BoltDB || state == stateEmpty || state == stateBolt {
		return nil
	}
	return fmt.Errorf("%w: the log in %s is in wal format, which log store %s cannot read, and the migration cannot be reversed; "+
		"choose log store %s, or %s", ErrLogStore, d.dir, BoltDB, WAL, ReplaceNodeAdvice)
}

// effectiveLogStore returns the chosen log store or, if none was chosen, the directory's default.
func (d Dir) effectiveLogStore(state logState) LogStore {
	switch {
	case d.kind != "":
		return d.kind
	case state == stateEmpty || state == stateBolt:
		return BoltDB
	default:
		return WAL
	}
}

// openLog opens the active log, after creating or migrating it if necessary. It first finishes or discards a
// migration that a crash interrupted. The directory must be locked.
func (d Dir) openLog(snapshots raft.SnapshotStore, log hclog.Logger) (raftStore, error) {
	state, err := d.readLogState()
	if err == nil {
		err = d.checkLogStore(state)
	}
	if err != nil {
		return nil, err
	}
	fsys := d.fileSystem()
	if state == stateEmpty || state == stateBolt {
		if err := fsys.remove(d.path(walNew)); err != nil {
			return nil, err
		}
	}
	if d.effectiveLogStore(state) == BoltDB {
		bolt, err := openBolt(d.path(boltFile))
		if err != nil {
			return nil, err // not a nil *boltStore in a non-nil interface
		}
		return bolt, nil
	}
	switch state {
	case stateEmpty:
		err = d.createWAL(func(*walStore) error { return nil }, log)
	case stateBolt:
		err = d.migrateToWAL(snapshots, log)
	}
	if err == nil {
		err = d.finishMigration()
	}
	if err != nil {
		return nil, err
	}
	w, err := d.openWAL(d.path(walDir), log)
	if err != nil {
		return nil, err
	}
	w.snapshots = snapshots
	return w, nil
}

// createWAL creates a WAL in walNew, where it is not active yet, passes it to fill, and makes it durable.
func (d Dir) createWAL(fill func(*walStore) error, log hclog.Logger) error {
	fsys, dir := d.fileSystem(), d.path(walNew)
	if err := fsys.mkdir(dir); err != nil {
		return err
	}
	w, err := d.openWAL(dir, log)
	if err != nil {
		return err
	}
	if err := errors.Join(fill(w), w.Close()); err != nil {
		return err
	}
	return errors.Join(fsys.syncDir(dir), fsys.syncDir(d.dir))
}

// migrateToWAL copies the bbolt log, term and vote into walNew, verifies the copy, and makes it the active
// log. The caller must then call finishMigration.
func (d Dir) migrateToWAL(snapshots raft.SnapshotStore, log hclog.Logger) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("migrate the log in %s to wal format: %w", d.dir, err)
		}
	}()
	path := d.path(boltFile)
	defer ExplainPanic(path, &err)()
	bolt, err := openBolt(path)
	if err != nil {
		return err
	}
	defer bolt.Close()
	from, to, err := contiguousTail(bolt, snapshots)
	if err != nil {
		return err
	}
	log.Info("migrating the log to wal format; this cannot be reversed", "dir", d.dir, "first", from, "last", to)
	fsys := d.fileSystem()
	err = d.createWAL(func(w *walStore) error { return copyLog(w, bolt, from, to) }, log)
	if err == nil {
		err = d.verifyCopy(bolt, from, to, log)
	}
	if err != nil {
		return errors.Join(err, fsys.remove(d.path(walNew)))
	}
	// This is the commit point. After a crash before the rename is durable, the bbolt log is still active and
	// the next start repeats the migration. After a later crash, the WAL is active.
	return errors.Join(fsys.rename(path, d.path(boltMoved)), fsys.syncDir(d.dir))
}

// finishMigration renames a complete walNew to walDir and removes the old log. It is idempotent.
func (d Dir) finishMigration() error {
	fsys := d.fileSystem()
	if _, err := os.Lstat(d.path(walDir)); errors.Is(err, os.ErrNotExist) {
		if err := fsys.rename(d.path(walNew), d.path(walDir)); err != nil {
			return err
		}
		if err := fsys.syncDir(d.dir); err != nil {
			return err
		}
	}
	for _, name := range []string{walNew, boltMoved} {
		if err := fsys.remove(d.path(name)); err != nil {
			return err
		}
	}
	return nil
}

// verifyCopy inspects and opens the copy as the next start would, and compares it with the original.
func (d Dir) verifyCopy(bolt *boltStore, from, to uint64, log hclog.Logger) error {
	if _, err := inspectWAL(d.path(walNew)); err != nil {
		return err
	}
	w, err := d.openWAL(d.path(walNew), log)
	if err != nil {
		return err
	}
	return errors.Join(compareLogs(bolt, w, from, to), w.Close())
}

// The keys under which Raft keeps its term and vote in a [Store]. Callers must not modify them.
var (
	KeyCurrentTerm  = []byte("CurrentTerm")
	KeyLastVoteTerm = []byte("LastVoteTerm")
	KeyLastVoteCand = []byte("LastVoteCand")

	stableKeys = []string{string(KeyCurrentTerm), string(KeyLastVoteTerm), string(KeyLastVoteCand)}
)

// contiguousTail returns the range of entries after the last gap in the bbolt log, or 0, 0 if the log is
// empty. A WAL cannot have gaps, so earlier entries are dropped, and a snapshot must cover them.
func contiguousTail(bolt *boltStore, snapshots raft.SnapshotStore) (from, to uint64, err error) {
	first, err := bolt.FirstIndex()
	if err != nil {
		return 0, 0, err
	}
	if to, err = bolt.LastIndex(); err != nil || to == 0 {
		return 0, 0, err
	}
	var entry raft.Log
	for from = to; from > first; from-- {
		err := bolt.GetLog(from-1, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			break
		}
		if err != nil {
			return 0, 0, fmt.Errorf("entry %d: %w", from-1, err)
		}
	}
	if from == first {
		return from, to, nil
	}
	list, err := snapshots.List()
	if err != nil {
		return 0, 0, err
	}
	if len(list) == 0 || list[0].Index < from-1 {
		return 0, 0, fmt.Errorf("%w: the log is missing entry %d, and no snapshot covers it", ErrCorruptDir, from-1)
	}
	return from, to, nil
}

// copyBatchBytes is the approximate size of each append during a migration.
const copyBatchBytes = 1 << 20

// copyLog copies the term, the vote and the given range of entries.
func copyLog(w raftStore, bolt *boltStore, from, to uint64) error {
	if err := copyVote(w, bolt); err != nil || to == 0 {
		return err
	}
	var batch []*raft.Log
	size := 0
	for i := from; i <= to; i++ {
		entry := new(raft.Log)
		if err := bolt.GetLog(i, entry); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		batch, size = append(batch, entry), size+len(entry.Data)+len(entry.Extensions)
		if size < copyBatchBytes && i < to {
			continue
		}
		if err := w.StoreLogs(batch); err != nil {
			return err
		}
		batch, size = nil, 0
	}
	return nil
}

func copyVote(w raft.StableStore, bolt *boltStore) error {
	for _, key := range [][]byte{KeyCurrentTerm, KeyLastVoteTerm} {
		value, err := bolt.GetUint64(key)
		if errors.Is(err, raftboltdb.ErrKeyNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if err := w.SetUint64(key, value); err != nil {
			return err
		}
	}
	candidate, err := bolt.Get(KeyLastVoteCand)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return w.Set(KeyLastVoteCand, candidate)
}

// errCopyDiffers indicates a bug or a faulty disk. The bbolt log stays active.
var errCopyDiffers = errors.New("the copy differs from the log")

// compareLogs returns errCopyDiffers unless both stores have the same term, vote and entries.
func compareLogs(bolt *boltStore, w raftStore, from, to uint64) error {
	for _, key := range [][]byte{KeyCurrentTerm, KeyLastVoteTerm} {
		want, err := bolt.GetUint64(key)
		if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
			return err
		}
		if got, err := w.GetUint64(key); err != nil || got != want {
			return fmt.Errorf("%w: %s is %d, expected %d (%w)", errCopyDiffers, key, got, want, err)
		}
	}
	want, err := bolt.Get(KeyLastVoteCand)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	if got, err := w.Get(KeyLastVoteCand); err != nil || !bytes.Equal(got, want) {
		return fmt.Errorf("%w: the vote is for %q, expected %q (%w)", errCopyDiffers, got, want, err)
	}
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	last, err := w.LastIndex()
	if err != nil {
		return err
	}
	if first != from || last != to {
		return fmt.Errorf("%w: it has entries %d to %d, expected %d to %d", errCopyDiffers, first, last, from, to)
	}
	return compareEntries(bolt, w, from, to)
}

func compareEntries(a, b raft.LogStore, from, to uint64) error {
	for i := from; i <= to && i > 0; i++ {
		var x, y raft.Log
		if err := errors.Join(a.GetLog(i, &x), b.GetLog(i, &y)); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if x.Index != y.Index || x.Term != y.Term || x.Type != y.Type || !bytes.Equal(x.Data, y.Data) ||
			!bytes.Equal(x.Extensions, y.Extensions) || !x.AppendedAt.Equal(y.AppendedAt) {
			return fmt.Errorf("%w: entry %d", errCopyDiffers, i)
		}
	}
	return nil
}
