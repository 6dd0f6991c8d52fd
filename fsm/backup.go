package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// Copy is an immutable copy of the state and its history as of one log entry. It can be written out
// while later entries are applied. Data that those entries delete stays in memory until the copy is
// dropped.
type Copy struct {
	Cluster string // the cluster's id; empty before the first epoch
	Index   uint64 // the index of the last applied entry
	Epoch   uint64
	Time    txn.Time
	Level   Level

	state *snapshot
}

// Copy returns a copy of the current state. It blocks Apply for a few microseconds.
func (m *Machine) Copy() (Copy, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.err(); err != nil {
		return Copy{}, err
	}
	s, taken := m.state, m.snapshot()
	taken.header.HistoryFollows = s.stored.index > 0
	return Copy{Cluster: s.clusterID, Index: s.index, Epoch: s.cluster.Epoch, Time: s.cluster.Now, Level: s.level, state: taken}, nil
}

// WriteSnapshot writes a backup, which Restore and InspectBackup read. Call it soon after Copy: it fails
// if a part of the history has expired and been deleted before it begins.
func (c Copy) WriteSnapshot(to io.Writer) error {
	s := c.state
	if !s.header.HistoryFollows {
		return s.write(to)
	}
	release, err := s.store.Hold(s.contents.View)
	if err != nil {
		return err
	}
	defer release()
	if err := s.write(to); err != nil {
		return err
	}
	return s.store.Export(to, s.contents, 0)
}

// Inspection describes the contents of a backup.
type Inspection struct {
	Machine *Machine          // holds the state, without the history
	States  map[txn.State]int // the number of transactions in each state, including the history
	History HistoryCheck
}

// InspectBackup verifies a backup without storing its history.
func InspectBackup(from io.Reader) (Inspection, error) {
	var check HistoryCheck
	counts := map[txn.State]int{}
	var last txn.TxID
	s, err := readSnapshot(from, func(s *state, r io.Reader) error {
		stream, err := history.Scan(r, history.Contents{}, func(records []history.Record) error {
			for _, record := range records {
				t, err := decodeTransaction(record.ID, record.Data)
				if err != nil || t.Check() != nil {
					return fmt.Errorf("cannot decode the record of transaction %s", record.ID)
				}
				if record.Expires < s.cluster.Forgotten {
					continue // The record is kept only for its period's checksum.
				}
				// An abort that has adopted branches has a second record, or is in memory again.
				if newer := s.transactions.get(t.ID); t.ID != last && newer.live == nil && newer.record == nil {
					counts[t.State]++
				}
				last = t.ID
			}
			return nil
		})
		check = s.historyCheck(stream.Counts)
		return cmp.Or(err, s.checkStream(stream))
	})
	if errors.Is(err, errNewer) {
		err = unreadable(err)
	}
	if err != nil {
		return Inspection{}, fmt.Errorf("read snapshot: %w", err)
	}
	for i := range s.transactions.ascend() {
		counts[i.transaction().State]++
	}
	s.stored = storedSummary{}
	m := New(Options{})
	m.replaceState(s)
	return Inspection{Machine: m, States: counts, History: check}, nil
}
