package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// receivedSnapshot is a snapshot from the leader that has already been written to disk. Raft would read a
// snapshot from the connection on its main loop, and could not vote or process heartbeats until the last byte
// arrived. If the sender died, that would never happen. So rpcFilter receives it first, on another goroutine.
//
// Raft installs a snapshot by copying from a reader into a new sink. To avoid that second copy, Read returns
// the receivedSnapshot itself as its error. [lazySink.ReadFrom] recognizes the error and adopts the existing
// sink.
type receivedSnapshot struct {
	sink    raft.SnapshotSink // nil if the data was discarded
	size    int64
	claimed atomic.Bool
}

// Read implements [io.Reader].
func (a *receivedSnapshot) Read([]byte) (int, error) { return 0, a }

// Error implements [error].
func (a *receivedSnapshot) Error() string { return "the snapshot is already on disk" }

// claim returns true for at most one caller, which must then install or cancel the snapshot.
func (a *receivedSnapshot) claim() bool {
	return a.sink != nil && a.claimed.CompareAndSwap(false, true)
}

// discard deletes the snapshot unless Raft has claimed it.
func (a *receivedSnapshot) discard() {
	if a.claim() {
		a.sink.Cancel() // if this fails, the next start removes the files
	}
}

// errIncompleteSnapshot means that the connection closed early, or that a newer snapshot replaced the
// transfer.
var errIncompleteSnapshot = errors.New("the snapshot transfer was incomplete")

// receiveToSink copies a snapshot to the sink. If sink is nil, it reads and discards the data.
func receiveToSink(ctx context.Context, from io.Reader, size int64, sink raft.SnapshotSink) (*receivedSnapshot, error) {
	a := &receivedSnapshot{sink: sink, size: size}
	to := io.Discard
	if sink != nil {
		to = sink
	}
	n, err := io.Copy(struct{ io.Writer }{to}, contextReader{ctx, from})
	if err == nil && n != size {
		err = fmt.Errorf("%w: %d of %d bytes", errIncompleteSnapshot, n, size)
	}
	if err != nil {
		a.discard()
		return nil, err
	}
	return a, nil
}

// contextReader fails once its context is done. It does not interrupt a read in progress, which has a
// deadline.
type contextReader struct {
	ctx  context.Context
	from io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, errIncompleteSnapshot
	}
	return r.from.Read(p)
}

// closeAfterResponse makes the transport close an RPC's connection once it has sent the response. Otherwise
// the unread rest of a snapshot would be decoded as RPCs.
func closeAfterResponse(m raft.RPC) {
	if rest, ok := m.Reader.(*io.LimitedReader); ok {
		if conn, ok := rest.R.(*bufio.Reader); ok { // the transport does not read until it has the response
			conn.Reset(strings.NewReader(""))
			return
		}
	}
	io.Copy(io.Discard, m.Reader)
}

// adoptingSnapshots is the snapshot store that Raft uses. Its sinks can adopt a receivedSnapshot.
type adoptingSnapshots struct{ raft.SnapshotStore }

// Create implements [raft.SnapshotStore].
func (s adoptingSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	return &lazySink{create: func() (raft.SnapshotSink, error) {
		return s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	}}, nil
}

// lazySink creates the underlying sink on the first write, unless it adopts a receivedSnapshot's sink first.
type lazySink struct {
	create func() (raft.SnapshotSink, error)
	sink   raft.SnapshotSink // nil until it is created or adopted
}

func (s *lazySink) open() (err error) {
	if s.sink == nil {
		s.sink, err = s.create()
	}
	return err
}

// ReadFrom implements [io.ReaderFrom], for io.Copy.
func (s *lazySink) ReadFrom(r io.Reader) (int64, error) {
	n, err := io.Copy(struct{ io.Writer }{s}, r)
	if a, ok := errors.AsType[*receivedSnapshot](err); ok && s.sink == nil && a.claim() {
		s.sink = a.sink
		return a.size, nil
	}
	return n, err
}

// Write implements [io.Writer].
func (s *lazySink) Write(p []byte) (int, error) {
	if err := s.open(); err != nil {
		return 0, err
	}
	return s.sink.Write(p)
}

// ID implements [raft.SnapshotSink]; it is empty before the first byte.
func (s *lazySink) ID() string {
	if s.sink == nil {
		return ""
	}
	return s.sink.ID()
}

// Close implements [io.Closer].
func (s *lazySink) Close() error {
	if err := s.open(); err != nil {
		return err
	}
	return s.sink.Close()
}

// Cancel implements [raft.SnapshotSink].
func (s *lazySink) Cancel() error {
	if s.sink == nil {
		return nil
	}
	return s.sink.Cancel()
}
