// Package client is the Go SDK for applications that run transactions through
// decree.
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
// # Outcomes
//
// There are three. Committed and Aborted come as a [Result], because an abort is an answer
// and not a failure; [Result.Err] turns it into an error. The third is Unknown: the context
// ended before the outcome was known, and Submit returned an *[UnknownError]. The transaction
// may still commit. Before you do anything that would be wrong if it did, submit the same again
// with the same key or txid, or ask about the txid with [Client.Inquire].
//
// Test for success with [Result.Err], not with the Outcome alone. A participant can fail to carry
// out a commit, for example when a payment provider refuses the capture. The Outcome is then
// still Committed, [Result.Damage] is set, and Err returns an error that wraps [ErrDamaged].
//
// What branches answered, such as a new balance, is in [Result.Results] of a commit.
//
// A Result comes once every participant that can be reached has acknowledged the decision. A
// participant that is down does not delay an abort, and delays a commit only for some seconds.
// Then the Result is not Delivered, [Result.Owed] names who is missing, and the cluster goes on
// delivering.
//
// # Retries
//
// A call goes to the leader, which the client follows by the nodes' health, and
// otherwise to any node, which forwards it. When the connection breaks, the
// leader fails, or the cluster is busy, the client sends the same call with the
// same key or txid again until the context ends: neither commits twice, so a Submit
// through a failover returns one definite outcome. Give every context a deadline. An error
// that a proxy or gRPC made in place of a node is no answer either, whatever its code.
//
// The submissions of a Client to one node share a stream, which costs a tenth of single
// calls. So a process should have one Client. The node learns a context's deadline and not its
// cancellation: a submission that is cancelled goes on there. Large submissions, and those to
// a node without such streams, are single calls.
//
// [AbortReason].Retry tells whether an aborted transaction may commit if it is submitted again.
// With a [Transaction.Key] the cluster does so itself while the transaction's time lasts, and any
// process may go on later. [Client.Run] is for attempts that differ: it builds each one anew.
// Without a key or txid, [Client.Submit] itself reruns a transaction that was aborted to end a
// deadlock.
//
// # Interactive transactions
//
// [Client.Begin] opens a transaction to which branches are enlisted one by one,
// until [Tx.Commit] or [Tx.Abort]. A branch may also be [External]: the
// application does the work in its own database transaction, prepares that under
// the name which Enlist returned, and hands the vote to Commit. Packages decreepg
// and decreesql of transport/branch do that for PostgreSQL, MariaDB and MySQL.
//
// # Several clusters
//
// Where one leader is not enough, or regions should have their own, [Groups] runs each
// transaction on one of several clusters, which share nothing. Its key or txid determines which,
// so that a retry reaches the same one. A Client of one such cluster makes txids of its group;
// other txids are refused with [ErrOtherGroup], and nothing is done.
//
// # Security
//
// Where nodes have certificates, [Config.Security] names the cluster's authorities and the
// caller's own certificate or token. These files may be replaced while the client runs. A client
// may see and end the transactions that it began. Another's transaction is answered with
// [ErrNotFound] or [ErrReused], a call that its role may not make with [ErrDenied], and an
// unknown caller with [ErrUnauthenticated].
//
// # Errors
//
// A refusal is an *[Error] whose [Reason] is matched by errors.Is with the
// sentinels of this package, such as [ErrUnknownParticipant]. Administration and
// reads give plain protobuf messages: they are for tools.
package client
