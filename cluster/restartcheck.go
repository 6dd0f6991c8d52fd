package cluster

// CheckFiles returns an error if the node could not restart from its data directory as it is now.
func (n *Node) CheckFiles() error {
	if s, ok := n.disk.store.(interface{ CheckFiles() error }); ok {
		return s.CheckFiles()
	}
	return nil
}
