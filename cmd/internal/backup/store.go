package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"
)

// stallTimeout is how long a store may go without progress, such as accepting one part of an upload.
const stallTimeout = time.Minute

var errStalled = errors.New("the store has not responded for a minute")

// backend is a flat collection of files. Its methods may ignore ctx, as a file system does.
type backend interface {
	list(ctx context.Context) ([]string, error)
	// put returns nil once the file is durable. After an error, a part of it may exist.
	put(ctx context.Context, name string, from io.Reader) error
	// get wraps fs.ErrNotExist if the file is missing.
	get(ctx context.Context, name string, to io.Writer) error
	// remove succeeds if the file is missing.
	remove(ctx context.Context, name string) error
}

// Store is a directory or a prefix in a bucket. Its methods return when their context ends or the
// store stalls, even if a system call hangs.
type Store struct {
	at      Location
	backend backend
	busy    chan struct{} // held during a call to backend, so that abandoned calls cannot pile up
}

// NewStore does no I/O. For a bucket, getenv provides the AWS_ variables.
func NewStore(at Location, getenv func(string) string) *Store {
	s := &Store{at: at, backend: directory(at.Path), busy: make(chan struct{}, 1)}
	if at.Bucket != "" {
		s.backend = bucket{at, getenv}
	}
	return s
}

// Probe lists the store, and then writes, reads and deletes a small file, as a backup would.
func (s *Store) Probe(ctx context.Context) error {
	if _, err := s.list(ctx); err != nil {
		return err
	}
	name := "decree-probe-" + rand.Text()
	if err := s.writeText(ctx, name, name); err != nil {
		return err
	}
	err := s.read(ctx, name, func(from io.Reader) error {
		got, err := io.ReadAll(io.LimitReader(from, int64(len(name))+1))
		if err == nil && string(got) != name {
			return errors.New("the content differs from what was written")
		}
		return err
	})
	return cmp.Or(err, s.remove(ctx, name))
}

// call runs f, and abandons it when ctx ends or the stall timer fires.
func (s *Store) call(ctx context.Context, f func(ctx context.Context, stall *time.Timer) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()
	select {
	case s.busy <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-s.busy }()
		done <- f(ctx, stall)
	}()
	select {
	case err := <-done:
		return cmp.Or(context.Cause(ctx), err) // a canceled listing may be incomplete
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// pipeEnd is the backend's end of a pipe. Using it counts as progress, and the time spent waiting
// for the other end does not count as a stall.
type pipeEnd struct {
	transfer func([]byte) (int, error)
	stall    *time.Timer
}

func (e pipeEnd) Read(p []byte) (int, error) {
	e.stall.Stop()
	defer e.stall.Reset(stallTimeout)
	return e.transfer(p)
}

func (e pipeEnd) Write(p []byte) (int, error) { return e.Read(p) }

// write stores what produce writes. produce runs in the caller's goroutine.
func (s *Store) write(ctx context.Context, name string, produce func(io.Writer) error) error {
	r, w := io.Pipe()
	done := make(chan error)
	go func() {
		err := s.call(ctx, func(ctx context.Context, stall *time.Timer) error {
			return s.backend.put(ctx, name, pipeEnd{r.Read, stall})
		})
		r.CloseWithError(err)
		done <- err
	}()
	err := produce(w)
	w.CloseWithError(err)
	return s.wrap("write", name, cmp.Or(<-done, err))
}

func (s *Store) writeText(ctx context.Context, name, text string) error {
	return s.write(ctx, name, func(to io.Writer) error {
		_, err := io.WriteString(to, text)
		return err
	})
}

// read passes a file to consume, which runs in the caller's goroutine.
func (s *Store) read(ctx context.Context, name string, consume func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	r, w := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.CloseWithError(s.call(ctx, func(ctx context.Context, stall *time.Timer) error {
			return s.backend.get(ctx, name, pipeEnd{w.Write, stall})
		}))
	}()
	err := consume(r)
	cancel()
	<-done
	return s.wrap("read", name, err)
}

func (s *Store) list(ctx context.Context) ([]entry, error) {
	names, err := s.names(ctx)
	return parseEntries(names), err
}

func (s *Store) names(ctx context.Context) ([]string, error) {
	var names []string
	err := s.call(ctx, func(ctx context.Context, _ *time.Timer) (err error) {
		names, err = s.backend.list(ctx)
		return err
	})
	if err != nil {
		return nil, s.wrap("list", "", err)
	}
	return names, nil
}

func (s *Store) remove(ctx context.Context, name string) error {
	return s.wrap("delete", name, s.call(ctx, func(ctx context.Context, _ *time.Timer) error { return s.backend.remove(ctx, name) }))
}

func (s *Store) wrap(operation, name string, err error) error {
	if err == nil {
		return nil
	}
	at := s.at.join(name).String()
	if e, ok := errors.AsType[*fs.PathError](err); ok && e.Path == at {
		err = e.Err
	}
	return fmt.Errorf("%s %s: %w", operation, at, err)
}
