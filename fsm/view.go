package fsm

import (
	"cmp"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Transaction finds a transaction. What it shows as decided is final. It may read the disk; if
// that fails, the node stops.
func (m *Machine) Transaction(id txn.TxID) (*txn.Transaction, bool) {
	m.mu.RLock()
	r := m.state.reader()
	found := r.transactions.get(id)
	m.mu.RUnlock()
	t, err := r.resolve(found)
	m.checkRead(err)
	return t, t != nil
}

// HoldsRecords reports whether the cluster's level has journaled branches.
func (m *Machine) HoldsRecords() bool { return m.Level() >= LevelJournal }

// HoldsAbortedKeys reports whether the cluster's level has runs that abort their key.
func (m *Machine) HoldsAbortedKeys() bool { return m.Level() >= LevelAbortKey }

// HoldsBlocks reports whether the cluster's level lets a Prepare command add branches and commit.
func (m *Machine) HoldsBlocks() bool { return m.Level() >= LevelBlock }

// HoldsResends reports whether the cluster's level has resendable branches, branches that are prepared last, and
// the values of a rejection.
func (m *Machine) HoldsResends() bool { return m.Level() >= LevelResend }

// DamagedBytes returns the size of the payloads that finished transactions keep for a participant's damaged
// branches.
func (m *Machine) DamagedBytes(participant string) int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.damagedBytes[participant]
}

// HoldsTraces reports whether the cluster's level has the trace context of branches.
func (m *Machine) HoldsTraces() bool { return m.Level() >= LevelTrace }

// HoldsResults reports whether the cluster's level has keys and results.
func (m *Machine) HoldsResults() bool { return m.Level() >= LevelKey }

// LastRun finds the youngest transaction that an owner began under a key. It reads the disk; if
// that fails, the node stops.
func (m *Machine) LastRun(owner txn.Owner, key string) (*txn.Transaction, bool) {
	like := txn.KeyedID(owner, key, 0)
	r, inMemory := m.runsInMemory(like)
	t, err := r.lastOf(inMemory, owner, key, like)
	m.checkRead(err)
	return t, t != nil
}

// LastRuns is LastRun for each owner that has used a key.
func (m *Machine) LastRuns(key string) (last []*txn.Transaction) {
	like := txn.KeyedID(txn.Owner{}, key, 0)
	r, inMemory := m.runsInMemory(like)
	runs, err := r.withStoredRuns(inMemory, like)
	m.checkRead(err)
	ownerless := false
	for _, run := range runs {
		// A key may have been retried for hours. A run without an owner began only after the leader had
		// checked all earlier runs, so those with its owner's hash need not be read.
		if ownerless && sameOwnerHash(run.id, like) {
			continue
		}
		t, err := r.resolve(run)
		m.checkRead(err)
		ownerless = ownerless || t != nil && t.Key() == key && !t.Owner.Known()
		if t != nil && t.Key() == key && !slices.ContainsFunc(last, func(later *txn.Transaction) bool { return later.Owner == t.Owner }) {
			last = append(last, t)
		}
	}
	return last
}

// Runs returns every retained transaction with a key, of all owners, from the youngest.
func (m *Machine) Runs(key string) (all []*txn.Transaction) {
	like := txn.KeyedID(txn.Owner{}, key, 0)
	r, inMemory := m.runsInMemory(like)
	runs, err := r.withStoredRuns(inMemory, like)
	m.checkRead(err)
	for _, run := range runs {
		t, err := r.resolve(run)
		m.checkRead(err)
		if t != nil && t.Key() == key {
			all = append(all, t)
		}
	}
	return all
}

// runsInMemory holds the lock only for the part of a lookup that needs it.
func (m *Machine) runsInMemory(like txn.TxID) (reader, []item) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r := m.state.reader()
	return r, r.runsInMemory(like)
}

// Open yields every unfinished transaction, oldest id first, as they stand at the
// call, until yield returns false.
func (m *Machine) Open(yield func(*txn.Transaction) bool) {
	m.view().transactions.unfinished(yield)
}

// Participant finds a registration.
func (m *Machine) Participant(name string) (Participant, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if place, ok := m.state.find(name); ok {
		return m.state.participants[place], true
	}
	return Participant{}, false
}

// Participants lists all registrations by name, in a slice of the caller's own.
func (m *Machine) Participants() []Participant {
	m.mu.RLock()
	participants := m.state.participants
	m.mu.RUnlock()
	return slices.Clone(participants)
}

// OpenAt counts the unfinished transactions with a branch at a participant.
func (m *Machine) OpenAt(participant string) int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.openAt[participant]
}

// Cluster is the epoch, cluster time and horizon of the last entry.
func (m *Machine) Cluster() txn.Cluster {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.cluster
}

// ClusterID is the id under which participants know this cluster; empty until the
// first leader has opened its epoch.
func (m *Machine) ClusterID() string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.clusterID
}

// AppliedIndex is the last entry that this state machine has applied; Raft's own index says
// what it has handed over. Entries that no state machine sees, such as barriers, do not
// count.
func (m *Machine) AppliedIndex() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.index
}

// Stats counts what there is, and what was done since the process started.
type Stats struct {
	Unfinished int // transactions that are owed something
	// OldestUnfinished is when the first of them began, by its txid; zero where there
	// is none.
	OldestUnfinished txn.Time
	// Retained counts all that are known, and Finished those of them that retention will end:
	// finished, and not damaged. While the oldest on disk expire, both are estimates within 3 %.
	Retained, Finished int
	Damaged            int // those with a heuristic branch
	InMemory           int // those of Finished that are not on disk
	Keys               int // transactions in memory that have an idempotency key
	Participants       int
	Watches            int // subscribers to changes
	// Recent estimates how many of Finished the horizon has not passed, and Oldest when the first
	// of those ended; zero where there is none.
	Recent int
	Oldest txn.Time

	Entries  uint64 // entries applied, without those that were refused
	Bytes    uint64 // of them
	Commands uint64 // commands in them
	Refused  uint64 // entries of a leader that had been replaced
}

// Stats reads the counters.
func (m *Machine) Stats() Stats {
	m.mu.RLock()
	defer m.mu.RUnlock()
	s := m.stats
	s.Unfinished = m.state.unfinished
	m.state.transactions.unfinished(func(first *txn.Transaction) bool {
		s.OldestUnfinished = first.ID.Time()
		return false
	})
	s.Damaged = m.state.damaged.Len()
	s.InMemory = m.state.retention.Len()
	onDisk, _ := m.state.stored.since(m.state.cluster.Forgotten)
	s.Retained, s.Finished = m.state.transactions.len()+onDisk, s.InMemory+onDisk
	s.Recent, s.Oldest = m.state.stored.since(m.state.cluster.Horizon)
	if first, ok := m.state.retention.Min(); ok {
		s.Recent, s.Oldest = s.Recent+s.InMemory, cmp.Or(s.Oldest, first.at)
	}
	s.Keys = m.state.keyed.Len()
	s.Participants = len(m.state.participants)
	s.Watches = m.feed.len()
	return s
}

// InMemory counts the finished transactions that are held in memory.
func (m *Machine) InMemory() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.retention.Len()
}

// view returns a reader of the present state that needs no lock. It clones the trees, which copies
// some pointers. A clone marks the original's nodes as shared, so it is taken with the lock held
// for writing.
func (m *Machine) view() reader {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.state.reader()
	r.transactions, r.damaged, r.keyed = r.transactions.clone(), r.damaged.Clone(), r.keyed.Clone()
	return r
}
