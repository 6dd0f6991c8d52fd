// Package storage keeps a Raft node's data directory: the log, term and vote (in bbolt or a
// write-ahead log), the snapshots, and the identity file. It owns their formats and checksums, the
// migration between log stores, and crash recovery. It treats entries, snapshot contents and the
// identity as opaque bytes, and imports nothing from this module but its corrections to raft-wal.
//
// A node starts by calling [Dir.Sync], [Dir.Inspect] and [Dir.Open], in that order, and then uses
// the [Store]. [Create], [Lock.Replace] and [ResumeRebuild] write a whole directory atomically, for
// restore and recovery. cluster/DESIGN.md explains the formats.
package storage
