// Package transport serves a node's API: the gRPC services of decree.v1, health checks and
// reflection, and the same API as JSON over HTTP.
//
// Every node serves the whole API. A follower forwards the calls that need the leader, and retries
// them with the same txid when the leader changes. A client therefore gets one definite outcome
// without knowing which node is the leader. A node that cannot reach a leader for
// Config.LeaderTimeout fails the call, so that the client can try another node.
//
// This package has the handlers, which validate requests and build responses. It never decides an
// outcome. Every decision that it reports comes from the coordinator or from the applied state (R1,
// R2). server.go connects the handlers to the packages in internal, which a call passes in this order:
//
//  1. portmux accepts the connection, and gives it to the gRPC server or to httpapi, which turns an
//     HTTP request into a call of the same handler.
//  2. auth identifies the caller, and limits reserves memory before the request is read.
//  3. auth authorizes the decoded request, and limits admits it (interceptUnary in server.go).
//  4. The handler, such as Submit in transactions.go, gives forward a call to run on the leader. There
//     it reaches the coordinator.
//  5. auth filters the response, or apierr converts the error to a status.
//
// The SDK and forwarding nodes batch submissions on a SubmitMany stream (submitmany.go), which has
// the same semantics at a tenth of the cost of unary calls.
package transport
