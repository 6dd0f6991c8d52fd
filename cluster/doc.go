// Package cluster runs one Raft node: its storage, its connections, its cluster membership and the terms in
// which it is the leader. It works with a [raft.FSM] and opaque bytes, and does not interpret them.
//
// It adds the following to hashicorp/raft v1.8.0:
//
//   - Leadership is a context ([Node.Lead]). The leader's work starts after a barrier in its term, and only
//     after the previous term's work has returned.
//   - A failed proposal was either definitely not appended ([ErrNotLeader]) or has an unknown outcome
//     ([ErrUnknown]).
//   - A disk that fails or hangs ends the process, so that another node takes over.
//   - Each disk has an identity. A node with an empty disk does not bootstrap or vote until every configured
//     peer has confirmed that it never knew another disk under that id, or until a leader admits it.
//   - Known bugs in the library have workarounds, which DESIGN.md lists.
package cluster
