//go:build !linux

package node

import "time"

// suspendedTime is not available on this platform. After the machine has been suspended, cluster time lags
// until the node restarts.
func suspendedTime() time.Duration { return 0 }
