package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/internal/history"
)

// This file connects the replicated state with the checksums of the history.

// beginChecksums starts keeping checksums. Records that are already
// stored never get one. Computing it would require reading the whole history, and a leader with a
// damaged history would impose its result on the healthy nodes.
func (s *state) beginChecksums() {
	s.stored.checksums = history.NewChecksums(s.reader().view)
}

func (s *state) restoreChecksums(h *fsmpb.Header) (err error) {
	if s.stored.checksums, err = history.DecodeChecksums(h.HistoryChecksums); err != nil {
		return err
	}
	if s.contents().Forgotten > s.cluster.Forgotten {
		return errors.New("the history's checksums begin after transactions that have not expired")
	}
	return nil
}

// contents returns a description of the records that the store must have for this state. Later
// changes to the state do not affect it.
func (s *state) contents() history.Contents {
	return history.ContentsOf(s.reader().view, s.stored.checksums.Clone())
}

func (m *Machine) contents() history.Contents {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.contents()
}

// checkStream returns an error unless the history in a backup belongs to the snapshot that precedes
// it.
func (s *state) checkStream(stream history.Stream) error {
	if stream.Through != s.stored.index || !bytes.Equal(stream.Checksums.Encode(), s.stored.checksums.Encode()) {
		return fmt.Errorf("the history as of entry %d does not belong to this state, whose history ends at entry %d", stream.Through, s.stored.index)
	}
	return nil
}

// HistoryCheck is the result of reading a whole history that matches its checksums.
type HistoryCheck struct {
	Verified uint64 `json:"verified"`
	// Unverified transactions were stored by a release before 0.4.0, which had no checksums.
	Unverified uint64 `json:"unverified"`
	// Missing estimates how many unverified transactions are lost. The state has only an
	// approximate count of them, so Missing is 0 unless at least a tenth of the history is lost.
	Missing uint64 `json:"missing"`
}

func (s *state) historyCheck(read history.Counts) HistoryCheck {
	check := HistoryCheck{Verified: read.Verified, Unverified: read.Unverified}
	var expected uint64
	for _, p := range s.stored.finished {
		if p.first >= s.cluster.Forgotten {
			expected += p.count
		}
	}
	if has := read.Verified + read.Unverified; has < expected-expected/10 && !s.stored.checksums.CoversAll() {
		check.Missing = expected - has
	}
	return check
}

// HistoryScrubbed returns when the scrub last completed a pass, even before a restart, or the zero time.
func (m *Machine) HistoryScrubbed() time.Time {
	if store := m.store(); store != nil {
		return store.Scrubbed()
	}
	return time.Time{}
}

// scrubPass begins a pass of the background scrub; see [history.Store.Scrub].
func (m *Machine) scrubPass() (history.Contents, func(history.Counts)) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	before := state{cluster: m.state.cluster, stored: m.state.stored.clone()}
	return m.state.contents(), func(read history.Counts) {
		before.cluster.Forgotten = m.Cluster().Forgotten // Records may have expired during the pass.
		switch check := before.historyCheck(read); {
		case check.Missing > 0:
			m.log.Error("the history lacks transactions that were stored before it had checksums; if other nodes do not log this, "+replaceAdvice,
				"missing", check.Missing)
		case read != history.Counts{}:
			m.log.Info("scrubbed the transaction history", "verified", check.Verified, "without_checksums", check.Unverified)
		}
	}
}
