package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// recordReader reads length-prefixed records and computes their checksum.
type recordReader struct {
	r    *bufio.Reader
	crc  uint32
	last []byte       // the last record read; points into r's buffer or buf
	buf  bytes.Buffer // holds a record that is larger than r's buffer
}

// bytes reads a record, which is valid until the next one is read.
func (r *recordReader) bytes() ([]byte, error) {
	prefix, err := r.take(recordPrefix)
	if err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(prefix)
	if n > maxRecordBytes {
		return nil, fmt.Errorf("record length %d exceeds the limit of %d bytes", n, maxRecordBytes)
	}
	r.last, err = r.take(int(n))
	return r.last, err
}

// take reads n bytes and adds them to the checksum. The buffer grows only as data arrives, so a
// corrupt length cannot cause a large allocation.
func (r *recordReader) take(n int) ([]byte, error) {
	if n <= r.r.Size() {
		b, err := r.r.Peek(n)
		if err != nil {
			return nil, truncationError(err)
		}
		r.crc = crc32.Update(r.crc, castagnoli, b)
		_, err = r.r.Discard(n)
		return b, err
	}
	r.buf.Reset()
	if _, err := io.CopyN(&r.buf, r.r, int64(n)); err != nil {
		return nil, truncationError(err)
	}
	r.crc = crc32.Update(r.crc, castagnoli, r.buf.Bytes())
	return r.buf.Bytes(), nil
}

func (r *recordReader) record() (*fsmpb.Record, error) {
	b, err := r.bytes()
	if err != nil {
		return nil, err
	}
	return recordFromProto(b)
}

func recordFromProto(b []byte) (*fsmpb.Record, error) {
	record := new(fsmpb.Record)
	if err := proto.Unmarshal(b, record); err != nil {
		return nil, err
	}
	return record, known(record)
}

func truncationError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the snapshot ends before its trailer: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// decodeTransaction reads the record of the transaction with this id.
func decodeTransaction(id txn.TxID, b []byte) (*txn.Transaction, error) {
	record, err := recordFromProto(b)
	if err == nil && bytes.Equal(record.GetTransaction().GetTxid(), id[:]) {
		if t, err := transactionFromProto(record.GetTransaction()); err == nil {
			return t, nil
		}
	}
	return nil, fmt.Errorf("cannot decode the record of transaction %s", id)
}

// transactionFromProto checks each field on its own. A caller that reads a snapshot or a backup must
// also call Transaction.Check, which checks that the fields are consistent.
func transactionFromProto(pb *fsmpb.Transaction) (*txn.Transaction, error) {
	id, err := idFromProto(pb.Txid)
	if err != nil {
		return nil, err
	}
	t := &txn.Transaction{ID: id, State: txn.State(pb.State), Interactive: pb.Interactive, Recovered: pb.Recovered, Timeout: time.Duration(pb.Timeout)}
	if err := fillTransaction(t, pb); err != nil {
		return nil, fmt.Errorf("transaction %s: %w", id, err)
	}
	return t, nil
}

func fillTransaction(t *txn.Transaction, pb *fsmpb.Transaction) (err error) {
	if err := known(pb); err != nil {
		return err
	}
	if pb.State < uint32(txn.Active) || pb.State > uint32(txn.Aborted) {
		return fmt.Errorf("state %d is unknown", pb.State)
	}
	if err := checkTimeout(t.Timeout); err != nil {
		return err
	}
	if n := len(pb.Fingerprint); n != 0 && n != len(t.Fingerprint) {
		return fmt.Errorf("the fingerprint has %d bytes, expected %d", n, len(t.Fingerprint))
	}
	copy(t.Fingerprint[:], pb.Fingerprint)
	if t.Branches, err = branchesFromProto(pb.Branches, branchFromProto); err != nil {
		return err
	}
	if t.Reason, err = reasonFromProto(pb.Reason); err != nil {
		return err
	}
	if t.Owner, err = ownerFromProto(pb.Owner); err != nil {
		return err
	}
	if pb.Secret != "" {
		if err := txn.CheckSecret(pb.Secret); err != nil {
			return err
		}
	}
	if pb.Key != "" || len(pb.Results) > 0 || pb.Secret != "" || len(pb.Value) > 0 || len(pb.Batch) > 0 || len(pb.Labels) > 0 {
		t.Extra = &txn.Extra{Secret: pb.Secret, Labels: txn.Labels(pb.Labels)}
		if err := t.Extra.Labels.Check(); err != nil {
			return err
		}
		if t.Extra.Value, err = valueFromProto(pb.Value); err != nil {
			return err
		}
		if t.Extra.Key, err = keyFromProto(pb.Key); err != nil {
			return err
		}
		if t.Extra.Results, err = resultsFromProto(pb.Results); err != nil {
			return err
		}
	}
	if len(pb.Batch) > 0 {
		if t.Extra.Batch, err = idFromProto(pb.Batch); err != nil {
			return fmt.Errorf("batch: %w", err)
		}
	}
	for _, s := range []struct {
		to   *txn.Stamp
		from *fsmpb.Stamp
	}{{&t.Staged, pb.Staged}, {&t.Decided, pb.Decided}, {&t.Finished, pb.Finished}} {
		if *s.to, err = stampFromProto(s.from); err != nil {
			return err
		}
	}
	return nil
}

func stampFromProto(pb *fsmpb.Stamp) (txn.Stamp, error) {
	if pb == nil {
		return txn.Stamp{}, nil
	}
	if err := known(pb); err != nil {
		return txn.Stamp{}, err
	}
	if pb.Time < 0 || txn.Time(pb.Time) > maxTime {
		return txn.Stamp{}, fmt.Errorf("stamp: time %d is outside the range 0 to %d", pb.Time, maxTime)
	}
	return txn.Stamp{Index: pb.Index, Epoch: pb.Epoch, At: txn.Time(pb.Time)}, nil
}
