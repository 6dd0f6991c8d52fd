package coordinator

import "github.com/decree-tx/decree/fsm/support/failpoints"

// failpoint marks a protocol step at which tests can pause a node.
func failpoint(step string) { failpoints.Hold(step) }
