// Package apireq reads the parts of a request that several layers of the server need: its idempotency key,
// its trace context and its deadline. They mean the same over HTTP and gRPC. The package has no state.
package apireq

import decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"

// Continuing is the request of Enlist, Commit or Abort. It can carry the Begin request of its transaction.
type Continuing interface {
	GetTxid() string
	GetBegin() *decreev1.BeginRequest
}
