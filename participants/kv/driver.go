package kv

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// Config is the JSON configuration of a kv participant.
type Config struct {
	// Path is the path of the file. Its directory must exist. A relative path
	// is relative to the directory in which the process was started.
	Path string `json:"path"`
}

// Validate reports every problem with c.
func (c Config) Validate() error {
	if c.Path == "" {
		return errors.New(`"path" is missing or empty`)
	}
	return nil
}

// maxPath is PATH_MAX on Linux.
const maxPath = 4096

func parseConfig(config []byte) (Config, error) {
	var c Config
	var problems []error
	err := input.EachField(config, func(name string, value []byte) (err error) {
		if name != "path" {
			problems = append(problems, fmt.Errorf("unknown field %.64q", name))
		} else if c.Path, err = parseString(value, maxPath); err != nil {
			problems = append(problems, fmt.Errorf(`"path": %w`, err))
			c.Path = "?" // Keep Validate from also reporting it as missing.
		}
		return nil
	})
	if err == nil {
		err = errors.Join(append(problems, c.Validate())...)
	}
	if err != nil {
		return Config{}, fmt.Errorf(`invalid kv configuration (expected {"path": "FILE"}): %w`, err)
	}
	return c, nil
}

// Driver opens stores as participants. Participants in one process that name
// the same file share one store, as the nodes of an in-process cluster do when
// leadership moves. The zero value is ready to use. A Driver must not be
// copied.
type Driver struct {
	// Node is the name of the node if this process runs only one node of the
	// cluster. The files are then local to that node.
	Node string

	mu   sync.Mutex
	open map[string]*shared // by absolute path
}

// shared is an open store and the participants that use it.
type shared struct {
	*Store
	users int // guarded by Driver.mu
}

// Check implements [participants.Driver]. It rejects a path that begins with ~,
// because Open would treat that as a literal directory name.
func (d *Driver) Check(config []byte) error {
	c, err := parseConfig(config)
	if err == nil && strings.HasPrefix(c.Path, "~") {
		err = fmt.Errorf(`"path" is %.64q: use an absolute path, because each node has its own home directory`, c.Path)
	}
	return err
}

// Probe implements [participants.Prober]. For a new
// registration, it creates the file if it does not exist. An existing
// registration keeps its file, wherever that is, and is given the file's
// identity if it has none yet.
func (d *Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (string, error) {
	if r.Revision == 0 {
		r.Identity = "" // It may belong to the file at the previous path.
	}
	p, err := d.Open(ctx, r, log)
	switch {
	case err != nil && r.Revision > 0:
		return r.Identity, nil // The file may be on another node.
	case err != nil:
		return "", fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	return p.(*user).identity, p.Close()
}

// Open implements [participants.Driver]. It waits for the file lock no longer
// than the function [Open] does. It creates the file only if the registration
// has neither a revision nor an identity. Otherwise a missing file is reported
// with [ErrElsewhere], in an error that says where the file is.
func (d *Driver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	c, err := parseConfig(r.Config)
	if err != nil {
		return nil, err
	}
	path, err := filepath.Abs(c.Path)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.open[path]
	if s != nil && r.Revision == 0 && r.Identity == "" && s.moved() {
		s = nil // A different file is at the path and is being registered.
	}
	if s != nil && r.Identity != "" && r.Identity != s.identity {
		return nil, d.explainElsewhere(r, fmt.Errorf("%s: %w", path, errDifferentFile(s.identity)))
	}
	if s == nil {
		store, err := start(ctx, path, openOptions{identity: r.Identity, existing: r.Revision > 0 || r.Identity != "", node: d.Node}, log)
		if errors.Is(err, ErrElsewhere) {
			return nil, d.explainElsewhere(r, err)
		}
		if err != nil {
			return nil, err
		}
		if r.Revision > 0 && r.Identity == "" {
			log.Warn("the registration does not record the file's identity, so any file at this path would be accepted; register it again while the node with the correct file is the leader", "path", path, "identity", store.identity)
		}
		s = &shared{Store: store}
		if d.open == nil {
			d.open = map[string]*shared{}
		}
		d.open[path] = s
	}
	s.users++
	return &user{Store: s.Store, close: sync.OnceValue(func() error { return d.release(path, s) })}, nil
}

// explainElsewhere adds to err where the registered file is, if that is known, and what to do.
func (d *Driver) explainElsewhere(r participants.Registration, err error) error {
	if d.Node != "" {
		err = fmt.Errorf("node %s: %w", d.Node, err)
	}
	switch node := nodeOf(r.Identity); {
	case r.Identity == "":
		return fmt.Errorf("%w; transactions that use it go on once a node that has the file is the leader; if no node has it, delete the participant and register it again", err)
	case node == "" || node == d.Node:
		return fmt.Errorf("%w; restore %s or a copy of it; if it is permanently lost, register a replacement with --replace", err, r.Identity)
	default:
		return fmt.Errorf("%w; it was created on node %s, and transactions that use it go on once %[2]s leads", err, node)
	}
}

func (d *Driver) release(path string, s *shared) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.users--; s.users > 0 {
		return nil
	}
	if d.open[path] == s {
		delete(d.open, path)
	}
	return s.Store.Close()
}

// user is one participant's handle on a shared store.
type user struct {
	*Store
	close func() error
}

// Close releases the handle. Releasing the last handle closes the store.
func (u *user) Close() error { return u.close() }
