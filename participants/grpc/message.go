package grpcparticipant

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// kind distinguishes prepare, commit and abort calls.
type kind uint8

const (
	callPrepare kind = iota
	callCommit
	callAbort
)

var kindNames = [...]string{"prepare", "commit", "abort"}

func (k kind) String() string { return kindNames[k] }

// size returns an upper bound on the call's encoded size in bytes.
func (c *call) size() int { return callSize + len(c.branch.Payload) + len(c.branch.Traceparent) }

// message is a request buffer that the sender reuses for each Send. This is safe because nothing
// reads a message after Send returns: this package's connections have no tracing or stats handlers.
// The only memory that it shares with a call is the payload, which is never modified.
type message struct {
	participantv1.CallManyRequest
	now     time.Time
	bytes   int
	buffers []*callBuffer
}

// callBuffer holds one call's part of a message.
type callBuffer struct {
	call    participantv1.Call
	branch  participantv1.Branch
	digest  txn.Digest
	prepare participantv1.PrepareRequest
	commit  participantv1.CommitRequest
	abort   participantv1.AbortRequest
}

func newCallBuffer() *callBuffer {
	r := &callBuffer{}
	r.prepare.Branch, r.commit.Branch, r.abort.Branch = &r.branch, &r.branch, &r.branch
	r.prepare.Digest = r.digest[:]
	return r
}

func (m *message) reset(cancelled []uint64) {
	clear(m.Calls)
	m.Calls = m.Calls[:0]
	m.Cancelled = append(m.Cancelled[:0], cancelled...)
	m.now, m.bytes = time.Now(), 0
}

// add appends c to the message. It returns false if c does not fit, or if its cluster, epoch or
// horizon differs from that of the other calls.
func (m *message) add(c *call) bool {
	n := len(m.Calls)
	horizon := int64(c.branch.Horizon)
	switch {
	case n == 0:
		m.Cluster, m.Epoch, m.Horizon = c.branch.Cluster, c.branch.Epoch, horizon
	case m.bytes+c.size() > maxFrame,
		m.Cluster != c.branch.Cluster, m.Epoch != c.branch.Epoch, m.Horizon != horizon:
		return false
	}
	if n == len(m.buffers) {
		m.buffers = append(m.buffers, newCallBuffer())
	}
	m.buffers[n].fill(c, m.now)
	m.Calls = append(m.Calls, &m.buffers[n].call)
	m.bytes += c.size()
	return true
}

func (r *callBuffer) fill(c *call, now time.Time) {
	r.branch.Txid, r.branch.Number = c.txid, uint32(c.branch.Number)
	r.branch.Traceparent = c.branch.Traceparent
	r.call.Sequence, r.call.PatienceUs = c.sequence, 0
	if !c.deadline.IsZero() {
		r.call.PatienceUs = uint64(max(1, c.deadline.Sub(now).Microseconds()))
	}
	r.prepare.Payload = nil
	r.call.Prepare, r.call.Commit, r.call.Abort = nil, nil, nil
	switch c.kind {
	case callPrepare:
		r.digest, r.prepare.Payload = c.branch.Digest, c.branch.Payload
		r.call.Prepare = &r.prepare
	case callCommit:
		r.call.Commit = &r.commit
	case callAbort:
		r.call.Abort = &r.abort
	}
}
