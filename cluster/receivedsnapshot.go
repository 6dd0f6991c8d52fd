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

// receivedSnapshot is a snapshot that another node sends. Raft would read it from the
// connection on its main loop, where it neither votes nor hears of a leader until the last
// byte is there, and one whose sender has stopped has none. So it is written to the disk
// first, beside Raft, and Raft is then given one that is whole.
//
// Raft copies what it is given into a snapshot of its own making. It reads this one, which
// answers with itself as an error, and [adoptingSnapshots] makes it that snapshot.
type receivedSnapshot struct {
	sink    raft.SnapshotSink // nil where what arrived is of no use
	size    int64
	claimed atomic.Bool
}

// Read implements [io.Reader].
func (a *receivedSnapshot) Read([]byte) (int, error) { return 0, a }

// Error implements [error].
func (a *receivedSnapshot) Error() string { return "the snapshot is already on disk" }

// claim gives the snapshot to one caller: Raft, or who discards it.
func (a *receivedSnapshot) claim() bool {
	return a.sink != nil && a.claimed.CompareAndSwap(false, true)
}

// discard removes the snapshot unless Raft has it.
func (a *receivedSnapshot) discard() {
	if a.claim() {
		a.sink.Cancel() // what it leaves is removed at the next start
	}
}

// errIncompleteSnapshot ends a snapshot whose sender has sent another since, or has closed.
var errIncompleteSnapshot = errors.New("the snapshot transfer was incomplete")

// receiveToSink writes a snapshot to the disk; without a sink it only reads it.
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

// contextReader reads until a context ends, if not at once: a read under way has a deadline.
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

// closeAfterResponse ends a message's connection once the message is answered. What is left of a
// snapshot would be taken for messages.
func closeAfterResponse(m raft.RPC) {
	if rest, ok := m.Reader.(*io.LimitedReader); ok {
		if conn, ok := rest.R.(*bufio.Reader); ok { // the transport's, which waits for the answer
			conn.Reset(strings.NewReader(""))
			return
		}
	}
	io.Copy(io.Discard, m.Reader)
}

// adoptingSnapshots is the snapshot store that Raft writes to.
type adoptingSnapshots struct{ raft.SnapshotStore }

// Create implements [raft.SnapshotStore].
func (s adoptingSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	return &lazySink{create: func() (raft.SnapshotSink, error) {
		return s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	}}, nil
}

// lazySink makes a snapshot when the first byte comes, or becomes one that has arrived.
type lazySink struct {
	create func() (raft.SnapshotSink, error)
	sink   raft.SnapshotSink // nil before that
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
