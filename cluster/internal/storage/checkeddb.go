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

// checkedDB is a small bbolt file with a checksum of its contents. bbolt checksums only its meta pages.
//
// Each transaction stores its id (upper 32 bits) and a checksum of the whole database (lower 32 bits) as the
// sequence number of checksumBucket. Older releases do not update that number. After one of them has written,
// the stored id is not the latest transaction's, and the checksum is ignored.
type checkedDB struct {
	*bbolt.DB
	checksumBucket string
}

// boltOptions returns the options for opening any bbolt file for writing.
func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout: lockTimeout,
		// Writing the free list with every entry costs more than the entry, so bbolt rebuilds it at startup.
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
	}
}

// openChecked opens or creates a checkedDB with the given buckets. Every write to it is synced.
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
	_ = c.View(func(tx *bbolt.Tx) error {
		found = tx.Bucket([]byte(bucket)) != nil
		return nil
	})
	return found
}

// update runs do and stores the new checksum in one atomic, durable transaction.
func (c checkedDB) update(do func(*bbolt.Tx) error) error {
	return c.Update(func(tx *bbolt.Tx) error {
		if err := do(tx); err != nil {
			return err
		}
		return tx.Bucket([]byte(c.checksumBucket)).SetSequence(uint64(uint32(tx.ID()))<<32 | uint64(contentChecksum(tx)))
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

// value verifies the checksum and returns a copy of a key's value, or nil if the key does not exist.
func (c checkedDB) value(bucket string, key []byte) (value []byte, err error) {
	err = c.View(func(tx *bbolt.Tx) error {
		if v := tx.Bucket([]byte(bucket)).Get(key); v != nil {
			value = append([]byte{}, v...)
		}
		return verifyChecksum(tx, c.checksumBucket)
	})
	return value, err
}

// contentChecksum returns the CRC-32C of every bucket name, key and value.
func contentChecksum(tx *bbolt.Tx) (sum uint32) {
	add := func(p []byte) {
		sum = crc32.Update(sum, castagnoli, binary.BigEndian.AppendUint32(nil, uint32(len(p))))
		sum = crc32.Update(sum, castagnoli, p)
	}
	_ = tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
		add(name)
		return b.ForEach(func(k, v []byte) error {
			add(k)
			add(v)
			return nil
		})
	})
	return sum
}

// inspectFile opens a bbolt file read-only, verifies its pages and calls read.
func inspectFile(path string, read func(*bbolt.Tx) error) (err error) {
	defer ExplainPanic(path, &err)()
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if err != nil {
		return classifyOpenError(path, err)
	}
	defer db.Close()
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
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

// verifyChecksum returns ErrCorruptDir if the contents do not match the latest transaction's checksum.
func verifyChecksum(tx *bbolt.Tx, checksumBucket string) error {
	b := tx.Bucket([]byte(checksumBucket))
	if b == nil {
		if name, _ := tx.Cursor().First(); name != nil {
			return fmt.Errorf("%w: %s has no %q", ErrCorruptDir, tx.DB().Path(), checksumBucket)
		}
		return nil // the process crashed before it created the buckets
	}
	if hasCurrentChecksum(tx, b) && uint32(b.Sequence()) != contentChecksum(tx) {
		return fmt.Errorf("%w: %s does not contain the most recent write", ErrCorruptDir, tx.DB().Path())
	}
	return nil
}

// hasCurrentChecksum reports whether the checksum in b was stored by the latest transaction.
func hasCurrentChecksum(tx *bbolt.Tx, b *bbolt.Bucket) bool {
	return uint32(b.Sequence()>>32) == uint32(tx.ID())
}

// classifyOpenError maps an error of bbolt.Open to this package's errors. Any error that does not come from
// the operating system or the lock means that the file is corrupt.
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
