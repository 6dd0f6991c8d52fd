// Package grpcparticipant connects decree to participants in other processes,
// using the gRPC service in decree.participant.v1. It implements both sides:
//
//   - [Driver] is the coordinator's side. It turns calls of
//     [participants.Participant] into RPCs and translates the responses.
//   - [NewServer] is the service's side. It exposes any
//     [participants.Participant] over gRPC, and [Serve] runs such a server.
//
// Only the typed vote and receipt fields of a response count as an answer. A
// gRPC error with any code, or a response that this package does not
// understand, means that the outcome of the call is unknown. The one exception
// is FAILED_PRECONDITION with an ErrorInfo whose reason is STALE_EPOCH and
// whose domain is "decree", which becomes [participants.ErrStaleEpoch].
//
// The same Driver works with services written in Go with transport/branch and
// with services in any other language.
//
// # Streams
//
// If a service implements the CallMany RPC, the driver keeps a stream open
// while it has calls to make, and batches prepares, commits and aborts into the
// stream's messages. This is much cheaper than separate RPCs and has the same
// guarantees: each call has one result, any error means an unknown outcome, and
// calls for one branch can be reordered, so a participant must refuse a prepare
// that arrives after the abort (rule R8).
//
// The driver falls back to a unary RPC if the stream is not open yet, has
// broken or is at its limits, if the payload is large, or if the service does
// not implement CallMany. Recover and Status never use it. See DESIGN.md in
// this directory for the reasons.
package grpcparticipant
