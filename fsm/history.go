package fsm

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file connects the state machine with the node's history store, which holds the finished
// transactions.

var errNoStore = errors.New("the state has a history, but no history store is open")

// HistoryOptions configures a machine's history store.
type HistoryOptions struct {
	Dir string
	FS  vfs.FS // nil means the operating system's file system
	// Frozen makes the history read-only, so that newly finished transactions stay in memory. It is
	// used to replay entries that may not have been committed.
	Frozen bool
	// Scrub verifies the history in the background, and stops the machine if it is damaged.
	Scrub bool
}

// OpenHistory opens the history store, and creates it if it is missing. Call it before the first
// Apply or Restore. Every member of a cluster needs one; a machine without one keeps all
// transactions in memory.
func (m *Machine) OpenHistory(o HistoryOptions) error {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	store, err := history.Open(history.Options{
		FS: o.FS, Dir: o.Dir, Logger: m.log.Named("history"), Terms: appendTerms,
		Fail: func(err error) { m.stop(storeFailed(err)) },
	})
	if err != nil {
		return storeFailed(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state.store, m.frozen = store, o.Frozen
	if o.Scrub {
		store.Scrub(m.scrubPass)
	}
	return nil
}

// CheckHistory returns an error if the history in dir is recorded as damaged, or if one of its tables is
// missing or wrong. It changes nothing, and does not read all records. The node must be stopped.
func CheckHistory(dir string) error {
	return history.Check(history.Options{FS: vfs.Default, Dir: dir, Logger: hclog.NewNullLogger(), Fail: func(error) {}})
}

// CheckHistoryFiles returns an error if a file of the open history was deleted, replaced or truncated.
func (m *Machine) CheckHistoryFiles() error {
	if store := m.store(); store != nil {
		if err := store.CheckFiles(); !errors.Is(err, history.ErrClosed) {
			return err
		}
	}
	return nil
}

// CloseHistory closes the history store, if there is one. Reads find nothing on disk afterwards.
func (m *Machine) CloseHistory() error {
	if store := m.store(); store != nil {
		return store.Close()
	}
	return nil
}

func (m *Machine) store() historyStore {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.store
}

// replaceAdvice says what an operator can do about a damaged history.
const replaceAdvice = `replace this node: start it on an empty data directory while the other nodes run, ` +
	`and admit it with "decree cluster add" unless auto_admit is set`

// storeFailed adds advice for the operator to an error from the history store.
func storeFailed(err error) error {
	if errors.Is(err, history.ErrDamaged) || errors.Is(err, history.ErrMismatch) {
		return fmt.Errorf("%w; %s", err, replaceAdvice)
	}
	return fmt.Errorf("the disk failed to read or write the transaction history: %w; "+
		"free some space or repair the disk and restart the node; if that does not help, %s", err, replaceAdvice)
}

// checkRead stops the node after a failed read, because "not found" would be a wrong answer
// (rule R12).
func (m *Machine) checkRead(err error) {
	if err != nil && !errors.Is(err, history.ErrClosed) {
		m.stop(storeFailed(err))
	}
}

// checkStoreHas fails if a store lacks records of a view.
func checkStoreHas(store historyStore, v history.View) error {
	switch {
	case v.Index == 0:
		return nil
	case store == nil:
		return errNoStore
	case store.Index() < v.Index:
		return fmt.Errorf("the snapshot needs the transaction history up to log entry %d, but the data directory has it only up to entry %d; "+
			"files were deleted, damaged or replaced by older copies, so %s", v.Index, store.Index(), replaceAdvice)
	}
	release, err := store.Hold(v)
	if err != nil {
		return fmt.Errorf("%w, which is missing; %s", err, replaceAdvice)
	}
	release()
	return nil
}

// backlogPerEntry is how many transactions an entry moves to the disk besides its own. Only data
// from before the history store leaves such a backlog, and moving it all at once would stall the cluster.
// The number is part of the format, because nodes must store each record at the same entry.
const backlogPerEntry = 1000

// moveToDisk moves finished transactions from memory to the store. commands is the number of
// commands in the entry that was just applied. The store is written without the lock, and readers
// find the transactions in memory until the write is complete.
func (m *Machine) moveToDisk(commands int) error {
	s := m.state
	if commands == 0 || !s.level.hasHistory() || s.store == nil || m.frozen || s.retention.Len() == 0 {
		return nil
	}
	n := min(s.retention.Len(), commands+backlogPerEntry)
	moved, records := make([]expiry, 0, n), make([]history.Record, 0, n)
	s.retention.Ascend(func(e expiry) bool {
		moved = append(moved, e)
		records = append(records, history.Record{ID: e.id, Index: s.index, Expires: e.at, Keyed: e.keyed, Data: s.transactions.get(e.id).record})
		return len(moved) < n
	})
	if err := s.store.Put(records, s.index); err != nil {
		return err
	}
	s.store.Applied(s.index, len(records))
	m.mu.Lock()
	defer m.mu.Unlock()
	s.stored.index = s.index
	for i, e := range moved {
		s.stored.checksums.Add(records[i])
		s.remove(e)
		if e.at >= s.cluster.Forgotten { // Damage may be resolved after the retention has ended.
			s.stored.add(e.ended)
		}
	}
	return nil
}

// snapshotIsDurable lets the store delete the records that had expired when the snapshot was taken.
// That is safe because a replay can no longer start before this snapshot.
func (m *Machine) snapshotIsDurable(store historyStore, forgotten txn.Time, kept history.Contents) {
	m.snapshotted.Store(int64(forgotten))
	if store != nil && !m.frozen {
		store.Expire(kept.Forgotten)
	}
}

// WantsSnapshot reports whether a snapshot would let the history store delete expired records.
func (m *Machine) WantsSnapshot() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return int64(m.state.stored.lastExpired) > m.snapshotted.Load()
}

// FinishedSince estimates how many of the transactions on disk ended at or after a time.
func (m *Machine) FinishedSince(t txn.Time) int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	n, _ := m.state.stored.since(max(t, m.state.cluster.Forgotten))
	return n
}

// HistoryBytes is the size of the history on disk.
func (m *Machine) HistoryBytes() int64 {
	if store := m.store(); store != nil {
		return store.Bytes()
	}
	return 0
}

// HistoryIndex returns the log index up to which this node needs no history from a leader. It comes
// from the state. The store's own index may be higher after a transfer, but cannot be used: that
// transfer omitted the records that had expired in its snapshot, and the next leader's snapshot may
// be older.
func (m *Machine) HistoryIndex() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.stored.index
}

// NeedsHistory reports whether a snapshot that begins with these bytes refers to a history.
func (m *Machine) NeedsHistory(snapshot []byte) bool {
	c, err := contentsOf(snapshot)
	return err != nil || c.Index > 0 // SendHistory returns the error
}

// SendHistory writes the records that another node needs in order to restore a snapshot. snapshot
// holds the first bytes of that snapshot, and has is the other node's HistoryIndex.
func (m *Machine) SendHistory(to io.Writer, snapshot []byte, has uint64) error {
	c, err := contentsOf(snapshot)
	if err != nil {
		return err
	}
	return m.store().Export(to, c, has)
}

// ReceiveHistory verifies and durably stores the output of SendHistory. It may run concurrently
// with Apply, and does not change the visible state.
func (m *Machine) ReceiveHistory(from io.Reader) error {
	_, err := m.store().Import(from, m.contents())
	if errors.Is(err, history.ErrMismatch) {
		return fmt.Errorf("%w; the sender's history may be damaged, so transfer the leadership to another node", err)
	}
	return err
}

// contentsOf reads from a snapshot's header which part of the history it refers to.
func contentsOf(snapshot []byte) (history.Contents, error) {
	first, err := (&recordReader{r: bufio.NewReader(bytes.NewReader(snapshot))}).record()
	s := newState()
	if err == nil {
		err = s.restoreHeader(first.GetHeader())
	}
	if err != nil {
		return history.Contents{}, fmt.Errorf("read the snapshot's header: %w", err)
	}
	return s.contents(), nil
}

// ForkHistory verifies the history, and makes a store for the present state in a directory that must
// not exist, so that a cluster with a different log can continue from it.
func (m *Machine) ForkHistory(dir string) error {
	c := m.contents()
	if c.Index == 0 {
		return nil
	}
	if _, err := m.store().Verify(c); err != nil {
		return fmt.Errorf("%w; recover from another node's data directory, or restore a backup", err)
	}
	return m.store().Fork(c.View, dir)
}
