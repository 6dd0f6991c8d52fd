package cluster

// fileChecker is a [Store] or a [History] that can check its files while it is in use.
type fileChecker interface{ CheckFiles() error }

// CheckFiles returns an error if a file that the node needs for a restart was deleted, replaced or truncated:
// the log, the identity, the newest snapshot or the history. It is cheap enough to call every few seconds,
// because it does not read the data, and so it does not notice data that was overwritten in place. It blocks
// while the disk hangs. It returns nil if the node's [Storage] is not a data directory.
func (n *Node) CheckFiles() error {
	store, ok := n.disk.store.(fileChecker)
	if !ok {
		return nil
	}
	err := store.CheckFiles()
	if history, ok := n.cfg.History.(fileChecker); ok && err == nil {
		err = history.CheckFiles()
	}
	return err
}
