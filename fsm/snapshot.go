package fsm

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/support/failpoints"
	"github.com/decree-tx/decree/fsm/txn"
)

// maxRecordBytes limits the size of a record, so that a corrupt length cannot exhaust memory. It is
// enough for a transaction of MaxTransactionBytes with the longest names.
const maxRecordBytes = MaxEntryBytes

// castagnoli is the CRC-32C table. Processors compute this polynomial in hardware.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// snapshot is an immutable copy of the replicated state as of one entry. It holds only a summary of
// the history and a position in it, so its size does not depend on the history.
type snapshot struct {
	header       *fsmpb.Header
	participants []Participant
	audits       audits
	transactions transactionTable
	stored       storedSummary
	contents     history.Contents

	machine *Machine
	store   historyStore // nil if the machine has none
}

// Snapshot implements raft.FSM. It only copies a few pointers. Persist does the rest, concurrently
// with Apply.
func (m *Machine) Snapshot() (raft.FSMSnapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.err(); err != nil {
		return nil, err
	}
	return m.snapshot(), nil
}

// snapshot must be called with m.mu held for writing.
func (m *Machine) snapshot() *snapshot {
	s := m.state
	return &snapshot{
		header: &fsmpb.Header{
			Version:  uint32(s.level),
			Cluster:  s.clusterID,
			Epoch:    s.cluster.Epoch,
			Time:     int64(s.cluster.Now),
			Horizon:  int64(s.cluster.Horizon),
			Revision: s.revision,
			Index:    s.index,

			RestoredEpoch: s.cluster.Restored.Epoch,
			RestoredUntil: int64(s.cluster.Restored.Until),

			Group:        groupToProto(s.cluster.Group),
			KeysAccepted: s.cluster.Restored.KeysAccepted,

			HistoryIndex:     s.stored.index,
			Forgotten:        int64(s.cluster.Forgotten),
			HistoryChecksums: s.stored.checksums.Encode(),
			Retention:        s.policy.proto(),
			Recovery:         s.recoveryProto(),
		},
		participants: s.participants,
		audits:       s.audits,
		transactions: s.transactions.clone(),
		stored:       s.stored.clone(),
		contents:     s.contents(),
		machine:      m,
		store:        s.store,
	}
}

// Persist implements raft.FSMSnapshot.
//
// The history is synced before the snapshot is closed. A crash in between leaves the older
// snapshot, and a store that has more than that one refers to. Once the snapshot is closed, the
// entries that stored the history may be deleted from the log.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	err := s.write(sink)
	if err == nil && s.header.HistoryIndex > 0 {
		err = s.store.Sync()
	}
	if err != nil {
		sink.Cancel() // The write error is the one to report.
		return fmt.Errorf("write snapshot: %w", err)
	}
	failpoints.Hold("after-flush")
	if err := sink.Close(); err != nil {
		return err
	}
	s.machine.snapshotIsDurable(s.store, txn.Time(s.header.Forgotten), s.contents)
	return nil
}

// Release implements raft.FSMSnapshot. The garbage collector frees the trees.
func (s *snapshot) Release() {}

// write streams the snapshot as fsm.proto describes it: the same state gives the
// same bytes on every node.
func (s *snapshot) write(to io.Writer) error {
	w := &recordWriter{w: bufio.NewWriterSize(to, 64<<10)}
	w.record(&fsmpb.Record{Kind: &fsmpb.Record_Header{Header: s.header}})
	for _, p := range s.participants {
		w.record(&fsmpb.Record{Kind: &fsmpb.Record_Participant{Participant: participantToProto(p)}})
	}
	for i := range s.audits.records {
		w.record(&fsmpb.Record{Kind: &fsmpb.Record_Audit{Audit: auditToProto(s.audits.at(i))}})
	}
	for i := range s.transactions.ascend() {
		if w.transaction(i); w.err != nil {
			break
		}
	}
	if Level(s.header.Version).hasHistory() {
		w.record(&fsmpb.Record{Kind: &fsmpb.Record_History{History: s.stored.proto()}})
	}
	w.record(&fsmpb.Record{Kind: &fsmpb.Record_Trailer{Trailer: &fsmpb.Trailer{
		Participants: uint64(len(s.participants)),
		Transactions: uint64(s.transactions.len()),
		Audits:       uint64(len(s.audits.records)),
		Crc32C:       w.crc,
	}}})
	if w.err != nil {
		return w.err
	}
	return w.w.Flush()
}

// recordWriter writes length-prefixed records and computes their checksum. After the first error it
// writes nothing.
type recordWriter struct {
	w   *bufio.Writer
	crc uint32
	buf []byte
	err error
}

func (w *recordWriter) record(r *fsmpb.Record) {
	if w.err == nil {
		w.buf, w.err = marshal.MarshalAppend(w.begin(), r)
	}
	w.end()
}

// transaction writes an item's record. A finished transaction is already encoded.
func (w *recordWriter) transaction(i item) {
	if i.live != nil {
		w.record(transactionRecord(i.live))
		return
	}
	w.buf = append(w.begin(), i.record...)
	w.end()
}

// recordPrefix is the size in bytes of a record's length prefix.
const recordPrefix = 4

// begin reserves space for the next record's length prefix.
func (w *recordWriter) begin() []byte { return append(w.buf[:0], make([]byte, recordPrefix)...) }

// end writes the record that the buffer holds.
func (w *recordWriter) end() {
	n := len(w.buf) - recordPrefix
	if w.err == nil && n > maxRecordBytes {
		w.err = fmt.Errorf("a record of %d bytes exceeds the limit of %d", n, maxRecordBytes)
	}
	if w.err != nil {
		return
	}
	binary.BigEndian.PutUint32(w.buf, uint32(n))
	w.crc = crc32.Update(w.crc, castagnoli, w.buf)
	_, w.err = w.w.Write(w.buf)
}
