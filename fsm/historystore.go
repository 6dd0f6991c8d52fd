package fsm

import (
	"io"
	"time"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// historyStore is a [history.Store], which documents the methods. The interface keeps Pebble's types out of
// Machine. Otherwise the compiler instantiates all of Pebble's generic types again in every package that
// can reach a Machine, which takes about two seconds each time.
type historyStore interface {
	Get(history.View, txn.TxID) ([]byte, error)
	Descend(v history.View, from txn.TxID, groups [][]history.Term, visit func(history.Record) bool) error
	Runs(like txn.TxID) ([]txn.TxID, error)
	Hold(history.View) (release func(), err error)

	Put(records []history.Record, complete uint64) error
	Applied(index uint64, records int)
	UpdatePostings(index uint64)
	Expire(before txn.Time)
	Sync() error
	Close() error

	Export(w io.Writer, c history.Contents, after uint64) error
	Import(r io.Reader, has history.Contents) (history.Stream, error)
	Fork(v history.View, dir string) error

	Index() uint64
	PostingsIndex() uint64
	Bytes() int64
	Scrubbed() time.Time
	CheckFiles() error
	Verify(want history.Contents) (history.Counts, error)
}
