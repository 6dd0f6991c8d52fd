// Package auth decides who a caller is, what it may do, and what it may see.
//
// With TLS, a [Guard] identifies a caller by its bearer token or, if it sends none, by its client
// certificate. It then applies, in this order, the roles of the method (roles.go), the caller's rate
// limits, its grant of participants (grants.go), and the [Scope] of a limited reader or operator, which
// also filters the response. Without TLS, callers have no identity, and only the [OperatorGate] applies.
//
// These invariants hold over gRPC and HTTP alike:
//   - A method that has no entry in methodRoles is denied to everyone, and one that has none in scopeRules
//     is denied to every caller with a scope.
//   - A caller is authenticated before its request is read (unauthenticated.go).
//   - Only a node can name another caller. A forwarded call is authorized as the original caller, both by
//     the node that received it and by the leader, each against its own access file.
//   - Revoking a token ends the streams that it opened.
//
// The coordinator and the handlers enforce the ownership of transactions, with the [CoordinatorCaller]
// that the Guard puts into the context.
package auth
