package fsm

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// Restore implements raft.FSM. It reads and verifies the whole snapshot before it replaces the
// current state, so an error leaves the state unchanged.
//
// The history store must already have the records that the snapshot refers to, unless they follow
// the snapshot in the stream, as they do in a backup.
func (m *Machine) Restore(from io.ReadCloser) error {
	defer from.Close()
	store := m.state.store
	s, err := readSnapshot(from, func(s *state, r io.Reader) error {
		if store == nil {
			return errNoStore
		}
		stream, err := store.Import(r, history.Contents{})
		return cmp.Or(err, s.checkStream(stream))
	})
	if errors.Is(err, errNewer) {
		// Halt, because otherwise Raft would try an older snapshot or keep receiving this one.
		err = unreadable(err)
		m.halt(err)
	}
	if err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	if err := checkStoreHas(store, s.contents().View); err != nil {
		m.stop(err)
		return err
	}
	s.store = store
	m.replaceState(s)
	m.snapshotIsDurable(store, s.cluster.Forgotten, s.contents())
	if store != nil && !m.frozen {
		store.UpdatePostings(s.stored.index)
	}
	m.log.Info("restored a snapshot", "index", s.index, "epoch", s.cluster.Epoch,
		"transactions", m.Stats().Retained, "unfinished", s.unfinished, "participants", len(s.participants))
	return nil
}

func (m *Machine) replaceState(s *state) {
	m.mu.Lock()
	m.state = s
	m.mu.Unlock()
	m.level.Store(uint32(s.level))
	m.feed.endAll()
}

// readSnapshot builds a state from a snapshot, buffering one record at a time. If a history follows
// the snapshot, readHistory must consume it.
func readSnapshot(from io.Reader, readHistory func(*state, io.Reader) error) (*state, error) {
	r := &recordReader{r: bufio.NewReaderSize(from, 64<<10)}
	s, follows, err := readRecords(r)
	if err == nil && follows {
		err = readHistory(s, r.r)
	}
	if err != nil {
		return nil, err
	}
	if _, err := r.r.ReadByte(); err != io.EOF {
		return nil, errors.Join(errors.New("unexpected data after the trailer"), err)
	}
	return s, nil
}

// readRecords reads from the header to the trailer, and reports whether a history follows.
func readRecords(r *recordReader) (_ *state, historyFollows bool, _ error) {
	first, err := r.record()
	if err != nil {
		return nil, false, err
	}
	s := newState()
	if err := s.restoreHeader(first.GetHeader()); err != nil {
		return nil, false, err
	}
	for n := 2; ; n++ {
		sum := r.crc // The trailer's checksum covers everything before the trailer.
		record, err := r.record()
		if err != nil {
			return nil, false, fmt.Errorf("record %d: %w", n, err)
		}
		switch kind := record.Kind.(type) {
		case *fsmpb.Record_Participant:
			err = s.restoreParticipant(kind.Participant)
		case *fsmpb.Record_Audit:
			err = s.restoreAudit(kind.Audit)
		case *fsmpb.Record_Transaction:
			err = s.restoreTransaction(kind.Transaction)
		case *fsmpb.Record_History:
			err = s.restoreSummary(kind.History)
		case *fsmpb.Record_Trailer:
			if err := s.checkTrailer(kind.Trailer, sum, r); err != nil {
				return nil, false, fmt.Errorf("trailer: %w", err)
			}
			return s, first.GetHeader().HistoryFollows, nil
		default:
			err = fmt.Errorf("unexpected record type %T", record.Kind)
		}
		if err != nil {
			return nil, false, fmt.Errorf("record %d: %w", n, err)
		}
	}
}

func (s *state) restoreHeader(h *fsmpb.Header) error {
	if h == nil {
		return fmt.Errorf("missing header: the snapshot was not written by decree")
	}
	if err := checkVersion("snapshot", h.Version); err != nil {
		return err
	}
	if err := known(h); err != nil {
		return err
	}
	s.cluster = txn.Cluster{Epoch: h.Epoch, Now: txn.Time(h.Time), Horizon: txn.Time(h.Horizon), Forgotten: txn.Time(h.Forgotten)}
	s.clusterID, s.revision, s.index = h.Cluster, h.Revision, h.Index
	s.level, s.stored.index = Level(h.Version), h.HistoryIndex
	if s.cluster.Epoch == 0 {
		if s.cluster != (txn.Cluster{}) || s.clusterID != "" || h.Group != nil || h.Retention != nil || h.Recovery != nil || h.HistoryIndex != 0 || h.HistoryFollows || len(h.HistoryChecksums) > 0 {
			return fmt.Errorf("header: cluster time or group is set without an epoch")
		}
		return nil // The snapshot predates the first leader.
	}
	if err := cmp.Or(checkHeaderLevel(h), s.restoreRestored(h), s.restoreGroup(h.Group)); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	if h.HistoryIndex > h.Index || h.Forgotten < 0 || h.Forgotten > max(h.Horizon, 1) {
		return fmt.Errorf("header: history index %d or forgotten time %d is out of range", h.HistoryIndex, h.Forgotten)
	}
	header := txn.Header{Epoch: s.cluster.Epoch, Time: s.cluster.Now, Horizon: s.cluster.Horizon}
	if err := cmp.Or(checkHeader(header), s.restoreChecksums(h), s.restoreRetention(h.Retention), s.restoreRecovery(h.Recovery)); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	return checkName("cluster", s.clusterID)
}

func (s *state) restoreRestored(h *fsmpb.Header) error {
	r := txn.Restored{Epoch: h.RestoredEpoch, Until: txn.Time(h.RestoredUntil), KeysAccepted: h.KeysAccepted}
	switch {
	case r == txn.Restored{}:
		return nil
	case r.Epoch == 0 || r.Epoch > s.cluster.Epoch || r.Until <= 0 || r.Until > maxTime:
		return fmt.Errorf("invalid restore: epoch %d (the cluster's epoch is %d), time %d", r.Epoch, s.cluster.Epoch, r.Until)
	}
	s.cluster.Restored = r
	return nil
}

func (s *state) restoreParticipant(pb *fsmpb.Participant) error {
	if err := known(pb); err != nil {
		return err
	}
	lineage, err := lineageFromProto(pb.Lineage)
	p := Participant{Name: pb.Name, Driver: pb.Driver, Config: pb.Config, Revision: pb.Revision, Identity: pb.Identity, Mode: txn.Mode(pb.Mode), Lineage: lineage}
	var pausedErr error
	p.Paused, pausedErr = stampFromProto(pb.Paused)
	if err := cmp.Or(err, pausedErr, checkMode(pb.Mode), checkParticipant(p)); err != nil {
		return err
	}
	last := len(s.participants) - 1
	switch {
	case s.transactions.len() > 0 || len(s.audits.records) > 0:
		return fmt.Errorf("participant %q comes after a transaction or an audit record", p.Name)
	case last >= 0 && s.participants[last].Name >= p.Name:
		return fmt.Errorf("participant %q comes after %q", p.Name, s.participants[last].Name)
	case last+1 == MaxParticipants:
		return ErrTooManyParticipants
	case p.Revision == 0 || p.Revision > s.revision:
		return fmt.Errorf("participant %q has revision %d, but the latest revision is %d", p.Name, p.Revision, s.revision)
	}
	s.participants = append(s.participants, p)
	return nil
}

func (s *state) restoreAudit(pb *fsmpb.Audit) error {
	if s.transactions.len() > 0 {
		return fmt.Errorf("audit record %d comes after a transaction", pb.Number)
	}
	return s.audits.restore(pb)
}

func (s *state) restoreTransaction(pb *fsmpb.Transaction) error {
	t, err := transactionFromProto(pb)
	if err != nil {
		return err
	}
	if err := t.Check(); err != nil {
		return fmt.Errorf("transaction %s: %w", t.ID, err)
	}
	if last := s.transactions.max(); !last.Before(t.ID) {
		return fmt.Errorf("transaction %s comes after %s", t.ID, last)
	}
	s.put(nil, t)
	return nil
}

func (s *state) checkTrailer(pb *fsmpb.Trailer, sum uint32, r *recordReader) error {
	participants, transactions, audits := uint64(len(s.participants)), uint64(s.transactions.len()), uint64(len(s.audits.records))
	switch {
	case pb.Crc32C != sum:
		return fmt.Errorf("checksum mismatch: stored %08x, computed %08x", pb.Crc32C, sum)
	case pb.Participants != participants || pb.Transactions != transactions:
		return fmt.Errorf("the trailer counts %d participants and %d transactions, but the snapshot has %d and %d",
			pb.Participants, pb.Transactions, participants, transactions)
	case pb.Audits != audits:
		return fmt.Errorf("the trailer counts %d audit records, but the snapshot has %d", pb.Audits, audits)
	}
	if err := known(pb); err != nil {
		return err
	}
	// No checksum covers the trailer itself, and protobuf ignores some kinds of corruption, so
	// encode it again and compare.
	if again, err := marshal.Marshal(&fsmpb.Record{Kind: &fsmpb.Record_Trailer{Trailer: pb}}); err != nil || !bytes.Equal(again, r.last) {
		return errors.New("corrupt encoding")
	}
	return nil
}
