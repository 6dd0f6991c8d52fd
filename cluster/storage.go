package cluster

import (
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// Storage holds a node's durable state. Implement it to add a log store, or to simulate disk faults in tests.
// Only one process at a time may have it open.
type Storage interface {
	// Sync makes everything that Inspect and Open will read durable. A process that was killed
	// inside a write leaves data that can be read and that a power cut would still lose. Call
	// Sync first, so that the node never acknowledges or builds on such data. Its error wraps
	// [ErrDirInUse] if another process has the storage open.
	Sync() error
	// Inspect reads what an earlier process left, and changes nothing. Its error may wrap [ErrCorruptDir] or
	// [ErrDirInUse].
	Inspect() (Contents, error)
	// Open opens the storage for writing, and creates it on first use. Call it only after Inspect has
	// succeeded.
	Open(hclog.Logger) (Store, error)
	// String describes the location for error messages.
	String() string
}

// Contents is what an earlier process left in a [Storage]: the identity, and whether the log was used.
type Contents = storage.Contents

// Store is an open [Storage]: a raft.LogStore and raft.StableStore, with snapshots and an identity.
// A write returns nil once its data is durable. After an error the node does not write again.
type Store = storage.Store

// LogStore selects the format of a node's log, term and vote. The zero value keeps the format
// that the directory has, and selects BoltDB in an empty directory.
type LogStore = storage.LogStore

const (
	// BoltDB is one bbolt file.
	BoltDB = storage.BoltDB
	// WAL is a directory of append-only files. Opening it migrates a BoltDB log, irreversibly.
	WAL = storage.WAL
)
