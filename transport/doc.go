// Package transport serves a node's API: the gRPC services of decree.v1, health checks and
// reflection, and the same API as JSON over HTTP.
//
// Every node serves the whole API. A follower forwards the calls that need the leader, and retries
// them with the same txid when the leader changes. A client therefore gets one definite outcome
// without knowing which node is the leader. A node that cannot reach a leader for
// Config.LeaderTimeout fails the call, so that the client can try another node.
//
// A submission passes from Submit (transactions.go) through forward.Router to the
// coordinator's Submit on the leader. The SDK and forwarding nodes batch submissions on a
// SubmitMany stream (submitmany.go), which has the same semantics at a tenth of the cost of unary
// calls.
//
// This package validates requests, builds responses, maps errors to status codes (internal/apierr),
// authorizes calls (roles.go), and limits request sizes and concurrency. It never decides an
// outcome. Every decision that it reports comes from the coordinator or from the applied state (R1,
// R2).
package transport
