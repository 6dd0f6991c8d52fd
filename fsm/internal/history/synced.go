package history

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// Each of the two databases stores a note of the log index up to which it is complete, and Open
// uses the lower of the two. Both notes are needed, because either directory may have been deleted
// or replaced, or may have lost the end of its manifest: Pebble treats a corrupt manifest record as
// the end of the file. A database loses its latest writes first, and each note is written after the
// data that it covers, so a note proves that the data is there.

// syncState is the value of syncedKey.
type syncState struct {
	index uint64
	// inRecords is false if the records database has no note of its own, as in earlier releases.
	inRecords bool
	// deleted is later than the expiry of every record that a sweep has deleted.
	deleted txn.Time
}

func (n syncState) encode() []byte {
	b := binary.AppendUvarint(nil, n.index)
	if n.inRecords {
		b = binary.AppendUvarint(b, uint64(n.deleted))
	}
	return b
}

func decodeSyncState(b []byte) (syncState, error) {
	index, n := binary.Uvarint(b)
	if n <= 0 {
		return syncState{}, fmt.Errorf("malformed synced index %x", b)
	}
	deleted, _ := binary.Uvarint(b[n:])
	return syncState{index: index, inRecords: n < len(b), deleted: txn.Time(deleted)}, nil
}

// loadSynced sets the store's index from the notes of both databases.
func (s *Store) loadSynced() error {
	switch value, closer, err := s.keys.Get([]byte(syncedKey)); {
	case errors.Is(err, pebble.ErrNotFound):
	case err != nil:
		return err
	default:
		s.synced, err = decodeSyncState(value)
		if err := errors.Join(err, closer.Close()); err != nil {
			return err
		}
	}
	err := s.iterate(s.records, &pebble.IterOptions{KeyTypes: pebble.IterKeyTypeRangesOnly}, func(it *pebble.Iterator) error {
		if it.First() {
			s.noted, _ = binary.Uvarint(it.RangeKeys()[0].Value)
		}
		return nil
	})
	if s.synced.inRecords {
		s.synced.index = min(s.synced.index, s.noted)
	}
	s.index.Store(s.synced.index)
	s.swept = s.synced.deleted
	return err
}

// noteIndex writes the store's index to the records database, and returns it.
func (s *Store) noteIndex() (index uint64, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if index = s.Index(); index == s.noted {
		return index, nil
	}
	err = s.use(func() error {
		return s.records.RangeKeySet([]byte(syncedFrom), []byte(syncedTo), nil, binary.AppendUvarint(nil, index), pebble.NoSync)
	})
	if err == nil {
		s.noted = index
	}
	return index, err
}
