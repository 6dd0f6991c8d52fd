//go:build !linux

package node

import "time"

// suspendedTime is not known here: after the machine has slept, cluster time is behind until
// the node is started again.
func suspendedTime() time.Duration { return 0 }
