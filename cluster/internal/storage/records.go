package storage

import (
	"os"
	"path/filepath"
)

// The names of the records, each of which is a file. The caller adds and verifies their checksums.
const (
	// RosterRecord changes rarely, and is replaced atomically and durably.
	RosterRecord = "roster"
	// AppliedRecord has a fixed size and changes with every commit, so it is overwritten without a sync. It is
	// exact after the process is killed, and may be older or missing after a power cut.
	AppliedRecord = "applied"
)

// ReadRecord returns a record, or nil if it cannot be read.
func (o *dirStore) ReadRecord(name string) []byte { return Dir{dir: o.dir}.ReadRecord(name) }

// ReadRecord returns a record of a directory that need not be open, or nil if it cannot be read.
func (d Dir) ReadRecord(name string) []byte {
	raw, _ := os.ReadFile(d.path(name))
	return raw
}

// WriteRecord replaces a record. Calls for the same name must not overlap with each other or with Close.
func (o *dirStore) WriteRecord(name string, data []byte) (err error) {
	if name != AppliedRecord {
		return replaceFile(filepath.Join(o.dir, name), data)
	}
	if o.applied == nil {
		if o.applied, err = os.OpenFile(filepath.Join(o.dir, name), os.O_CREATE|os.O_WRONLY, 0o600); err != nil {
			return err
		}
		_ = o.applied.Truncate(int64(len(data))) // a file of another size would stay unreadable
	}
	_, err = o.applied.WriteAt(data, 0)
	return err
}

func (o *dirStore) closeRecords() error {
	if o.applied == nil {
		return nil
	}
	_ = o.applied.Sync() // an outdated record is still valid
	return o.applied.Close()
}
