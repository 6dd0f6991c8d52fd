package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

// checkedDB is a bbolt file that notices changed bits. bbolt itself has a checksum of its
// heads alone.
//
// Each transaction notes its number and a checksum of all that the file then holds, as the
// sequence of a small bucket. An older release leaves that as it is. The number then
// differs from the last transaction's, and the checksum is not used.
type checkedDB struct {
	*bbolt.DB
	checksumBucket string // whose sequence is the note
}

// boltOptions are those of every file that is written to.
func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout: lockTimeout,
		// The free list is found again by a scan at the start; writing it
		// with every entry costs more than the entry.
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
	}
}

// openChecked opens a file, or makes it. Every write is synced.
func openChecked(path, checksumBucket string, buckets ...string) (_ checkedDB, err error) {
	defer ExplainPanic(path, &err)()
	db, err := bbolt.Open(path, 0o600, boltOptions())
	if err != nil {
		return checkedDB{}, classifyOpenError(path, err)
	}
	c := checkedDB{db, checksumBucket}
	if c.has(checksumBucket) {
		return c, nil
	}
	err = c.update(func(tx *bbolt.Tx) error {
		for _, name := range append(buckets, checksumBucket) {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return checkedDB{}, errors.Join(err, db.Close())
	}
	return c, nil
}

func (c checkedDB) has(bucket string) (found bool) {
	_ = c.View(func(tx *bbolt.Tx) error { // it returns none
		found = tx.Bucket([]byte(bucket)) != nil
		return nil
	})
	return found
}

// update changes the file. What it does is durable once it returns, or has not happened.
func (c checkedDB) update(do func(*bbolt.Tx) error) error {
	return c.Update(func(tx *bbolt.Tx) error {
		if err := do(tx); err != nil {
			return err
		}
		return tx.Bucket([]byte(c.checksumBucket)).SetSequence(uint64(uint32(tx.ID()))<<32 | uint64(contentChecksum(tx))) //nolint:gosec // its lower half
	})
}

// put sets a value; nil deletes it.
func (c checkedDB) put(bucket string, key, value []byte) error {
	return c.update(func(tx *bbolt.Tx) error {
		if value == nil {
			return tx.Bucket([]byte(bucket)).Delete(key)
		}
		return tx.Bucket([]byte(bucket)).Put(key, value)
	})
}

// value is what a bucket holds under a key, nil where that is nothing.
func (c checkedDB) value(bucket string, key []byte) (value []byte, err error) {
	err = c.View(func(tx *bbolt.Tx) error {
		if v := tx.Bucket([]byte(bucket)).Get(key); v != nil {
			value = append([]byte{}, v...)
		}
		return verifyChecksum(tx, c.checksumBucket)
	})
	return value, err
}

// contentChecksum is what a transaction notes.
func contentChecksum(tx *bbolt.Tx) (sum uint32) {
	add := func(p []byte) {
		sum = crc32.Update(sum, castagnoli, binary.BigEndian.AppendUint32(nil, uint32(len(p)))) //nolint:gosec // below 2 GiB
		sum = crc32.Update(sum, castagnoli, p)
	}
	_ = tx.ForEach(func(name []byte, b *bbolt.Bucket) error { // it returns none
		add(name)
		return b.ForEach(func(k, v []byte) error {
			add(k)
			add(v)
			return nil
		})
	})
	return sum
}

// inspectFile checks a bbolt file's pages and lets look read it. Nothing is changed.
func inspectFile(path string, read func(*bbolt.Tx) error) (err error) {
	defer ExplainPanic(path, &err)()
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if err != nil {
		return classifyOpenError(path, err)
	}
	defer db.Close() //nolint:errcheck // it was only read
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close() //nolint:errcheck // it was only read
	err = db.View(func(tx *bbolt.Tx) error {
		if err := checkPages(file, tx); err != nil {
			return err
		}
		return read(tx)
	})
	if errors.Is(err, errCorruptPages) {
		return fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
	}
	return err
}

// verifyChecksum fails where a file does not hold what its last transaction has noted.
func verifyChecksum(tx *bbolt.Tx, checksumBucket string) error {
	b := tx.Bucket([]byte(checksumBucket))
	if b == nil {
		if name, _ := tx.Cursor().First(); name != nil {
			return fmt.Errorf("%w: %s has no %q", ErrCorruptDir, tx.DB().Path(), checksumBucket)
		}
		return nil // a crash came before the buckets
	}
	if hasCurrentChecksum(tx, b) && uint32(b.Sequence()) != contentChecksum(tx) { //nolint:gosec // its lower half
		return fmt.Errorf("%w: %s does not contain the most recent write", ErrCorruptDir, tx.DB().Path())
	}
	return nil
}

// hasCurrentChecksum reports whether the last transaction has noted what the file holds.
func hasCurrentChecksum(tx *bbolt.Tx, b *bbolt.Bucket) bool {
	return uint32(b.Sequence()>>32) == uint32(tx.ID()) //nolint:gosec // its lower half
}

// classifyOpenError says what an error of bbolt.Open means here. One that is not the operating
// system's is about the content.
func classifyOpenError(path string, err error) error {
	var pathErr *fs.PathError
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return fmt.Errorf("%w: %s is locked", ErrDirInUse, path)
	case errors.As(err, &pathErr):
		return err
	default:
		return fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
	}
}
