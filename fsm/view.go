package fsm

import (
	"slices"

	"github.com/google/btree"

	"github.com/decree-tx/decree/fsm/txn"
)

// Transaction finds a transaction. What it shows as decided is final.
func (m *Machine) Transaction(id txn.TxID) (*txn.Transaction, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	t := m.state.transaction(id)
	return t, t != nil
}

// HoldsResults reports whether the cluster's level has keys and results.
func (m *Machine) HoldsResults() bool { return m.Level() >= LevelKey }

// LastRun finds the youngest transaction that an owner began under a key.
func (m *Machine) LastRun(owner txn.Owner, key string) (*txn.Transaction, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	t := m.state.lastRun(owner, key)
	return t, t != nil
}

// LastRuns finds the latest transaction of each owner that has used a key.
func (m *Machine) LastRuns(key string) (last []*txn.Transaction) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	end := txn.KeyedID(txn.Owner{}, key, maxTime)
	end[6], end[7] = 0xff, 0xff // past every owner
	m.state.keyed.DescendLessOrEqual(end, func(id txn.TxID) bool {
		if id.KeyHash() != end.KeyHash() {
			return false
		}
		t := m.state.transaction(id)
		if t.Key() == key && !slices.ContainsFunc(last, func(later *txn.Transaction) bool { return later.Owner == t.Owner }) {
			last = append(last, t)
		}
		return true
	})
	return last
}

// Open yields every unfinished transaction, oldest id first, as they stand at the
// call, until yield returns false.
func (m *Machine) Open(yield func(*txn.Transaction) bool) {
	v := m.view()
	v.transactions.unfinished(yield)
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
	Retained         int // all that are known, unfinished and finished
	Damaged          int // those with a heuristic branch
	Finished         int // those that retention will end: finished, and not damaged
	Keys             int // those in memory that have an idempotency key
	Participants     int
	Watches          int // subscribers to changes
	// Oldest is where the horizon must pass for the first of Finished to go; zero
	// where there is none.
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
	s.Retained = m.state.transactions.len()
	s.Damaged = m.state.damaged.Len()
	s.Finished = m.state.retention.len()
	if first, ok := m.state.retention.first(); ok {
		s.Oldest = first.at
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
	return m.state.retention.len()
}

// view is a copy of the state for reading.
type view struct {
	registered   names
	transactions transactionTable
	damaged      *btree.BTreeG[txn.TxID]
	keyed        *btree.BTreeG[txn.TxID]
}

func (v view) transaction(id txn.TxID) *txn.Transaction {
	return v.transactions.get(id).transaction(v.registered)
}

// view clones the trees, which copies some pointers. A clone marks the original's
// nodes as shared, so it is taken with the lock held for writing.
func (m *Machine) view() view {
	m.mu.Lock()
	defer m.mu.Unlock()
	return view{
		registered:   m.state.participants,
		transactions: m.state.transactions.clone(),
		damaged:      m.state.damaged.Clone(),
		keyed:        m.state.keyed.Clone(),
	}
}
