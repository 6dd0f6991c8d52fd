// Package transport serves a node to clients: the gRPC services of decree.v1,
// health and reflection, and the same API as JSON over HTTP. Every node serves all of it.
// What only the leader can do is forwarded to it, and repeated under the same txid when
// the leader changes, so that a client need not know who leads and gets one definite
// outcome. A node that cannot reach a leader for Config.LeaderTimeout fails the call, so that
// the client can try another node (leaderprobe.go).
//
// A submission goes from Submit (transactions.go) through callLeader (leadercall.go), on
// this node or on the leader, to the coordinator's Submit. The SDK, and nodes that
// forward, send submissions in frames by a stream (SubmitMany, submitmany.go), which costs
// a tenth of single calls and treats each submission in the same way.
//
// The package owns the shape of requests and answers, the mapping of errors to codes
// (status.go), who may call what (roles.go), and the bounds on requests and calls. It
// decides no outcome: what it answers as decided, the coordinator or the applied state has
// decided (rules R1 and R2).
package transport
