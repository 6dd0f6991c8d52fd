package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Loaded describes a backup that has been read and matches its checksums.
type Loaded struct {
	File string `json:"file"` // a path or a URL
	Header
	End
}

// Load passes the state in a backup to consume. The source is a file or an object, or a directory or
// a prefix for its newest verified backup. If that one is corrupt, Load fails instead of choosing
// an older one, which would lose more decisions.
func Load(ctx context.Context, source string, getenv func(string) string, consume func(io.Reader) error) (Loaded, error) {
	if info, err := os.Stat(source); err == nil && !info.IsDir() || err != nil && !urlScheme.MatchString(source) {
		return loadFile(source, consume)
	}
	at, err := ParseLocation(source)
	if err != nil {
		return Loaded{}, err
	}
	s := NewStore(at, getenv)
	all, err := s.list(ctx)
	if len(all) == 0 && at.Bucket != "" && at.Path != "" && !errors.Is(err, errStalled) {
		// The source may be an object, which can be read without the permission to list.
		if loaded, err := s.load(ctx, "", consume); !errors.Is(err, fs.ErrNotExist) {
			return loaded, err
		}
	}
	if err != nil {
		return Loaded{}, err
	}
	if all, err = restorable(all, at); err != nil {
		return Loaded{}, err
	}
	loaded, err := s.load(ctx, all[0].name(), consume)
	if _, damaged := errors.AsType[*DamageError](err); (damaged || errors.Is(err, ErrNotASnapshot)) && len(all) > 1 {
		err = fmt.Errorf("%w; the backup before it is %s", err, at.join(all[1].name()))
	}
	return loaded, err
}

// loadFile has no time limit, because the file may be a pipe.
func loadFile(path string, consume func(io.Reader) error) (Loaded, error) {
	f, err := os.Open(path)
	if err != nil {
		return Loaded{}, err
	}
	defer f.Close()
	loaded := Loaded{File: path}
	if err := loaded.decode(f, consume); err != nil {
		return Loaded{}, fmt.Errorf("%s: %w", path, err)
	}
	return loaded, nil
}

func (s *Store) load(ctx context.Context, name string, consume func(io.Reader) error) (Loaded, error) {
	loaded := Loaded{File: s.at.join(name).String()}
	err := s.read(ctx, name, func(from io.Reader) error { return loaded.decode(from, consume) })
	return loaded, err
}

func (l *Loaded) decode(from io.Reader, consume func(io.Reader) error) error {
	r, err := NewReader(from)
	if err != nil {
		return err
	}
	if err = consume(r); err == nil {
		_, err = io.Copy(io.Discard, r) // The digest is checked at the end.
	}
	if damage, ok := errors.AsType[*DamageError](err); ok {
		return damage
	}
	l.Header, l.End = r.Header, r.End()
	return err
}
