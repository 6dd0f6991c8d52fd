package localcluster

import (
	"errors"
	"os"
	"slices"

	"github.com/decree-tx/decree/participants/loopback/ports"
)

// StartCopy starts a second process of a running node, with its own ports and a copy of the data directory, as
// if its machine had been cloned. The node is paused while it is copied. The copy is not one of c.Nodes, and
// discard kills it permanently and deletes its data.
func (c *Cluster) StartCopy(of *Node) (_ *Node, discard func() error, err error) {
	at, err := c.nodeAddresses(Config{Nodes: 1}, ports.Check)
	if err != nil {
		return nil, nil, err
	}
	n, name, args := &at[0], of.name+"-copy", slices.Clone(of.args)
	value := func(flag string) *string { return &args[slices.Index(args, flag)+1] }
	dir := c.Path(name)
	if err := of.CopyPaused(*value("--data-dir"), dir); err != nil {
		return nil, nil, err
	}
	*value("--data-dir"), *value("--raft-addr"), *value("--grpc-addr"), *value("--http-addr") = dir, n.Raft, n.Endpoint, n.HTTP
	n.Process, err = c.start(&Process{name: name, binary: c.cfg.Binary, args: args, env: of.env, listen: n.HTTP})
	return n, func() error {
		c.mu.Lock()
		c.processes = slices.DeleteFunc(c.processes, func(p *Process) bool { return p == n.Process })
		c.mu.Unlock()
		return errors.Join(n.Kill(), os.RemoveAll(dir))
	}, err
}

// CopyPaused copies a directory while the process is paused, like a snapshot of its volume.
func (p *Process) CopyPaused(from, to string) error {
	if err := p.Pause(); err != nil {
		return err
	}
	err := os.CopyFS(to, os.DirFS(from))
	if errors.Is(err, os.ErrNotExist) { // A system call that had already begun has renamed or deleted a file.
		err = errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from)))
	}
	return errors.Join(err, p.Resume())
}
