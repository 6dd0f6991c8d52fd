package backup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// directory is the backend for a directory, which the first put creates.
type directory string

func (d directory) path(name string) string { return filepath.Join(string(d), name) }

func (d directory) list(context.Context) (names []string, _ error) {
	files, err := os.ReadDir(string(d))
	for _, f := range files {
		names = append(names, f.Name())
	}
	return names, ignoreMissing(err)
}

func (d directory) put(_ context.Context, name string, from io.Reader) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(d.path(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := cmp.Or(copySynced(f, from), f.Close()); err != nil {
		return err
	}
	dir, err := os.Open(string(d))
	if err != nil {
		return err
	}
	return cmp.Or(dir.Sync(), dir.Close())
}

// copySynced syncs after each part. One large sync at the end would look like a stall, and would
// delay the Raft log's syncs if both are on the same disk.
func copySynced(to *os.File, from io.Reader) error {
	for {
		n, err := io.Copy(to, io.LimitReader(from, partBytes))
		if err := cmp.Or(err, to.Sync()); err != nil || n < partBytes {
			return err
		}
	}
}

func (d directory) get(_ context.Context, name string, to io.Writer) error {
	f, err := os.Open(d.path(name))
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(to, f)
	return err
}

func (d directory) remove(_ context.Context, name string) error {
	return ignoreMissing(os.Remove(d.path(name)))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
