package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// Check looks for recorded damage and for wrong tables as Open does, without changing the store. The
// store must not be open. A store that does not exist passes.
func Check(o Options) error {
	if err := checkNotDamaged(o); err != nil {
		return err
	}
	h := newHealth(o)
	if err := checkTables(o.FS.PathJoin(o.Dir, recordsDir), recordsOptions(o, h)); err != nil {
		return err
	}
	return checkTables(o.FS.PathJoin(o.Dir, keysDir), keysOptions(o, h, new(atomic.Int64)))
}

// openChecked opens a database after it has compared each table with the manifest. Pebble compares
// only the sizes, and tables with the same number of keys often have the same size. A table that was
// replaced with another one would hide its keys without an error.
func openChecked(dir string, opts *pebble.Options) (*pebble.DB, error) {
	if err := checkTables(dir, opts); err != nil {
		return nil, err
	}
	return pebble.Open(dir, opts)
}

// checkTables opens the database read-only, so that no compaction can consume a wrong table first.
func checkTables(dir string, opts *pebble.Options) (err error) {
	if _, err := opts.FS.Stat(dir); isNotExist(err) {
		return nil
	}
	opts = opts.Clone()
	opts.EnsureDefaults()
	opts.ReadOnly = true
	opts.DisableConsistencyCheck = true // checkTable compares the sizes, and reports a mismatch as damage
	db, err := pebble.Open(dir, opts)
	if errors.Is(err, pebble.ErrDBDoesNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	levels, err := db.SSTables()
	if isNotExist(err) {
		return fmt.Errorf("%w: a table is missing from %s: %w", ErrDamaged, dir, err)
	} else if err != nil {
		return err
	}
	for _, table := range slices.Concat(levels...) {
		// The store neither ingests nor excises, so each table is one whole file.
		name := opts.FS.PathJoin(dir, table.BackingSSTNum.String()+".sst")
		err := checkTable(name, table.TableInfo, opts)
		if pebble.IsCorruptionError(err) {
			err = fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		if err != nil {
			return fmt.Errorf("check %s: %w", name, err)
		}
	}
	return nil
}

// checkTable compares a table's size and its first and last keys, including their sequence numbers,
// with the manifest.
func checkTable(name string, want pebble.TableInfo, opts *pebble.Options) (err error) {
	if info, err := opts.FS.Stat(name); err != nil {
		return err
	} else if uint64(info.Size()) != want.Size {
		return fmt.Errorf("%w: the file has %d bytes, but the manifest lists %d", ErrDamaged, info.Size(), want.Size)
	}
	file, err := opts.FS.Open(name)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	reader, err := sstable.NewReader(context.Background(), readable, opts.MakeReaderOptions())
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer func() { err = errors.Join(err, reader.Close()) }()
	it, err := reader.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	matches := isRange(want.Smallest) && isRange(want.Largest) // only such a table may have no single keys
	if first := it.First(); first != nil {
		matches = fits(first.K, want.Smallest, want)
		last := it.Last()
		matches = matches && last != nil && fits(last.K, want.Largest, want)
	}
	if err := cmp.Or(it.Error(), it.Close()); err != nil || matches {
		return err
	}
	return fmt.Errorf("%w: the file has other keys than the manifest lists for it", ErrDamaged)
}

// fits reports whether a table's first or last key agrees with that bound. A bound that comes from a range
// says nothing about the key, so only its sequence number is compared.
func fits(key, bound pebble.InternalKey, table pebble.TableInfo) bool {
	if isRange(bound) {
		return table.SmallestSeqNum <= key.SeqNum() && key.SeqNum() <= table.LargestSeqNum
	}
	return key.Trailer == bound.Trailer && slices.Equal(key.UserKey, bound.UserKey)
}

// isRange reports whether a table's bound comes from a range deletion or a range key.
func isRange(bound pebble.InternalKey) bool {
	kind := bound.Kind()
	return kind == pebble.InternalKeyKindRangeDelete || pebble.InternalKeyKindRangeKeyMin <= kind && kind <= pebble.InternalKeyKindRangeKeyMax
}
