// Package client is the Go SDK for applications that run transactions through decree.
//
//	c, err := client.New(client.Config{Endpoints: []string{"127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"}})
//	...
//	defer c.Close()
//
//	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
//	defer cancel()
//	r, err := c.Submit(ctx, client.Transaction{Key: "order-4711", Branches: []client.Branch{
//		client.JSON("bank-a", debit),
//		client.JSON("bank-b", credit),
//	}})
//
// Package [github.com/decree-tx/decree/cmd/embedded] starts a cluster inside a program or test.
// Its examples use this client with a key, an abort, an unknown outcome and a failover.
//
// # Outcomes
//
// A call to Submit ends in one of three ways: committed, aborted or unknown. The first two
// are returned as a [Result], because an abort is a normal outcome; [Result.Err] converts
// it to an error. If the context is done before the outcome is known, Submit returns an
// *[UnknownError] and the transaction may still commit. Before you assume that it did not,
// submit it again with the same key or txid, or call [Client.Inquire] with the txid.
// To give up on a request with a key, call [Client.AbortKey].
//
// Test for success with [Result.Err], not with the Outcome alone. A participant can fail
// to carry out a commit, for example when a payment provider refuses the capture. The
// Outcome is then still Committed, [Result.Damage] is set, and Err returns an error that
// wraps [ErrDamaged].
//
// After a commit, [Result.Results] holds the values that the branches returned, such as a
// new balance.
//
// Submit returns once every reachable participant has acknowledged the decision. A
// participant that is down does not delay an abort, and delays a commit by a limited time.
// In that case [Result.Delivered] is false, [Result.Owed] names the missing participants,
// and the cluster keeps delivering the decision in the background.
//
// # Retries
//
// The client finds the leader through the nodes' health checks and sends calls to it. If
// it does not know the leader, it sends them to any node, which forwards them. When a
// connection breaks, the leader fails or the cluster is busy, the client retries with the
// same key or txid until the context is done, so give every context a deadline. A key or
// txid never commits twice, which lets Submit return one definite outcome across a
// failover. Errors that come from a proxy or from gRPC itself, rather than from a node,
// are never taken as the outcome, whatever their code.
//
// A Client sends its submissions to a node over one shared stream, at about a tenth of the
// cost of separate calls, so a process should use a single Client. The stream carries a
// context's deadline and its cancellation. After a cancellation, a transaction that has
// started continues on the node but is not retried. Large submissions, and those to a node
// that does not support the stream, are sent as separate calls.
//
// [AbortReason.Retry] reports whether an aborted transaction may commit if it is submitted
// again. If the transaction has a [Transaction.Key], the cluster retries it until its
// timeout, and any process can continue later with the same key. Use [Client.Run] to build
// a different transaction for each attempt. Without a key or txid, [Client.Submit] itself
// reruns a transaction that was aborted to break a deadlock.
//
// # Interactive transactions
//
// [Transact] runs a function in a transaction to which it adds branches one at a time.
// [Tx.Add] sends a branch with the commit, and [BeginOptions.Attempts] retries conflicts.
// [Tx.Prepare] returns a branch's result at once, so that later branches can use it. With
// an idempotency key, the function's value is stored and a repeated call returns it without
// running the function. [Tx.Header] and [Client.Join] let another service add its own
// branches. [Client.BeginWith], [Tx.Commit] and [Tx.Abort] are the separate steps.
//
// A branch can be [External]: the application does the work in its own database
// transaction and prepares it there. The packages decreesql, decreegorm and decreepg in
// transport/branch do this for database/sql, GORM and pgx.
//
// # Multiple clusters
//
// If one leader is not enough, or each region needs its own, [Groups] shards transactions
// across independent clusters. The key or txid determines the cluster, so a retry reaches
// the same one. A Client connected to one of these clusters generates txids for that
// cluster's group. The cluster rejects other txids with [ErrOtherGroup] and does not run
// them.
//
// # Security
//
// If the nodes use TLS, set [Config.Security] to the cluster's CA certificates and the
// caller's certificate or token. You can replace these files while the client is running.
// A client can see and finish only the transactions that it started; for another client's
// transaction it gets [ErrNotFound] or [ErrReused]. A call that the caller's role does not
// permit fails with [ErrDenied], and a call from an unknown caller fails with
// [ErrUnauthenticated].
//
// # Errors
//
// When the server rejects a call, the error is an *[Error]. Use errors.Is to compare it
// with the [Reason] constants, such as [ErrUnknownParticipant]. The administrative and
// read methods are intended for tools and return protobuf messages directly.
package client
