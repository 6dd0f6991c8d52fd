package transport

import (
	"context"
	"hash/maphash"
	"time"

	"github.com/decree-tx/decree/coordinator"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/budget"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

// This file admits a decoded request to the node's calls and connections. A call that finds its share
// used up gets BUSY, because by waiting it would hold the very resources that are short.

const (
	// busyDelay is the retry delay returned when this node has no capacity for a call.
	busyDelay = 500 * time.Millisecond
	// bytesPerCall is how much of a small request counts as one call. Config.MaxCalls thus also limits
	// the memory of the requests that memorybudget.go exempts.
	bytesPerCall = 4 << 10
)

var (
	errNoCalls       = &coordinator.BusyError{What: "too many concurrent calls on this node", RetryAfter: busyDelay}
	errNoConnections = &coordinator.BusyError{What: "too many connections to this node are waiting for a response", RetryAfter: busyDelay}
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
func (s *Server) classOf(who certs.Identity, method string) budget.Class {
	return budget.Class{Identity: maphash.Comparable(s.seed, who), Kind: maphash.String(s.seed, method), Starts: startsWork(method)}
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

func payloadBytes(branches []*decreev1.NewBranch) (size int) {
	for _, b := range branches {
		size += len(b.GetPayload()) + len(b.GetWrittenJson())
	}
	return size
}

// callSlot is what an admitted call holds. The zero value holds nothing.
type callSlot struct {
	claim budget.Claim
	conn  *portmux.Slot
}

// enter admits a call, which must later be passed to leave.
//
// Requests are of one kind if they have the same method and the same set of participants. With a share
// for each participant, calls that wait for a hung service would also use up that of their database.
func (s *Server) enter(conn *portmux.Slot, who certs.Identity, method string, req any) (callSlot, error) {
	branches := branchesOf(req)
	claim := budget.Claim{Class: s.classOf(who, method), Amount: 1 + min(payloadBytes(branches), smallRequest)/bytesPerCall}
	for _, b := range branches {
		claim.Kind += maphash.String(s.seed, b.GetParticipant())
	}
	begin, _ := req.(*decreev1.BeginRequest)
	continued, continues := req.(apireq.Continuing)
	if continues {
		begin = continued.GetBegin()
	}
	for _, name := range begin.GetExternal() {
		claim.Kind += maphash.String(s.seed, name)
	}
	slot, err := s.takeSlot(conn, claim)
	if err == nil || !continues {
		return slot, err
	}
	// A commit need not name its participants. They are looked up only now, to keep the usual case cheap.
	id, _ := txidOf(continued.GetTxid()) // An invalid one is not found.
	if t, known := s.cfg.Machine.Transaction(id); known {
		for _, b := range t.Branches {
			claim.Kind += maphash.String(s.seed, b.Participant)
		}
	}
	return s.takeSlot(conn, claim)
}

func (s *Server) takeSlot(conn *portmux.Slot, claim budget.Claim) (callSlot, error) {
	if !s.calls.Take(claim) {
		return callSlot{}, errNoCalls
	}
	if !conn.Enter(claim.Class) {
		s.calls.Release(claim)
		return callSlot{}, errNoConnections
	}
	return callSlot{claim, conn}, nil
}

func (s *Server) leave(slot callSlot) {
	if slot.conn != nil {
		slot.conn.Leave()
		s.calls.Release(slot.claim)
	}
}

// enterCall is enter for an authorized RPC, and returns a status. Health checks are exempt, and so is
// a SubmitMany stream, because each of its submissions counts.
func (s *Server) enterCall(ctx context.Context, method string, req any) (callSlot, error) {
	if auth.IsPublic(method) || method == decreev1.Transactions_SubmitMany_FullMethodName {
		auth.ConnectionOf(ctx).Receiving()
		return callSlot{}, nil
	}
	slot, err := s.enter(auth.ConnectionOf(ctx), auth.CallerOf(ctx), method, req)
	if named, ok := req.(interface{ GetTxid() string }); ok && named.GetTxid() != noTxID {
		return slot, apierr.Status(err, named.GetTxid())
	}
	return slot, apierr.Status(err, "")
}
