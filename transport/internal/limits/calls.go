package limits

import (
	"hash/maphash"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/budget"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

// This file admits a decoded request to the node's calls and connections. A call that finds its share
// used up gets BUSY, because by waiting it would hold the very resources that are short.

const (
	// BusyDelay is the retry delay returned when this node has no capacity for a call.
	BusyDelay = 500 * time.Millisecond
	// bytesPerCall is how much of a small request counts as one call. Config.MaxCalls thus also limits
	// the memory of the requests that memory.go exempts.
	bytesPerCall = 4 << 10
)

var (
	errNoCalls       = &coordinator.BusyError{What: "too many concurrent calls on this node", RetryAfter: BusyDelay}
	errNoConnections = &coordinator.BusyError{What: "too many connections to this node are waiting for a response", RetryAfter: BusyDelay}
)

// startsWork reports whether a method must leave room for the others, which continue or finish a
// transaction, look one up, or serve operators.
func startsWork(method string) bool {
	switch method {
	case decreev1.Transactions_Submit_FullMethodName, decreev1.Transactions_Begin_FullMethodName,
		decreev1.Transactions_Watch_FullMethodName, decreev1.Reads_Read_FullMethodName:
		return true
	}
	return false
}

// classOf returns the class of a request whose content is not known yet.
func (l *Limiter) classOf(who certs.Identity, method string) budget.Class {
	return budget.Class{Identity: maphash.Comparable(l.seed, who), Kind: maphash.String(l.seed, method), Starts: startsWork(method)}
}

// branchesOf returns the branches that a request carries.
func branchesOf(req any) []*decreev1.NewBranch {
	switch req := req.(type) {
	case interface{ GetBranches() []*decreev1.NewBranch }:
		return req.GetBranches()
	case *decreev1.EnlistRequest:
		return []*decreev1.NewBranch{req.GetBranch()}
	}
	return nil
}

// PayloadBytes returns how much memory the branches hold while their call waits.
func PayloadBytes(branches []*decreev1.NewBranch) (size int) {
	for _, b := range branches {
		size += len(b.GetPayload()) + len(b.GetWrittenJson())
	}
	return size
}

// Slot is what an admitted call holds. The zero value holds nothing.
type Slot struct {
	claim budget.Claim
	conn  *portmux.Slot
}

// Enter admits a call, which must later be passed to Leave.
//
// Requests are of one kind if they have the same method and the same set of participants. With a share
// for each participant, calls that wait for a hung service would also use up that of their database.
func (l *Limiter) Enter(conn *portmux.Slot, who certs.Identity, method string, req any) (Slot, error) {
	branches := branchesOf(req)
	claim := budget.Claim{Class: l.classOf(who, method), Amount: 1 + min(PayloadBytes(branches), SmallRequest)/bytesPerCall}
	for _, b := range branches {
		claim.Kind += maphash.String(l.seed, b.GetParticipant())
	}
	begin, _ := req.(*decreev1.BeginRequest)
	continued, continues := req.(apireq.Continuing)
	if continues {
		begin = continued.GetBegin()
	}
	for _, name := range begin.GetExternal() {
		claim.Kind += maphash.String(l.seed, name)
	}
	slot, err := l.takeSlot(conn, claim)
	if err == nil || !continues {
		return slot, err
	}
	// A commit need not name its participants. They are looked up only now, to keep the usual case cheap.
	id, _ := txn.ParseTxID(continued.GetTxid()) // An invalid one is not found.
	if t, known := l.cfg.Transaction(id); known {
		for _, b := range t.Branches {
			claim.Kind += maphash.String(l.seed, b.Participant)
		}
	}
	return l.takeSlot(conn, claim)
}

func (l *Limiter) takeSlot(conn *portmux.Slot, claim budget.Claim) (Slot, error) {
	if !l.pools.Calls.Take(claim) {
		return Slot{}, errNoCalls
	}
	if !conn.Enter(claim.Class) {
		l.pools.Calls.Release(claim)
		return Slot{}, errNoConnections
	}
	return Slot{claim, conn}, nil
}

// Leave ends a call.
func (l *Limiter) Leave(slot Slot) {
	if slot.conn != nil {
		slot.conn.Leave()
		l.pools.Calls.Release(slot.claim)
	}
}
