package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets an operator read and resend a delivery.

// Resend implements [participants.Resender]. A prepare keeps its key, because a new one would make a second
// reservation. If its outcome is unknown, the abort tries again to find it out.
func (s *service) Resend(kind txn.WorkKind, b participants.Branch, newKey bool) ([]byte, error) {
	_, op := s.endpointFor(kind)
	c, err := s.newCall(op, b)
	if err != nil {
		return nil, err
	}
	r := c.known
	r.Prepare.Stored, r.Prepare.UnclearSince = false, time.Time{}
	switch {
	case newKey:
		r.Delivery = deliveryRecord{Renewals: r.Delivery.Renewals + 1}
	case s.WithoutKeys != "", r.Delivery.Op == "":
		r.Delivery = deliveryRecord{Renewals: r.Delivery.Renewals, Resent: true}
	default: // It is still in doubt, but the operator accepts that the key may have expired.
		r.Delivery.FirstSent = time.Now()
	}
	return r.encode()
}

func (s *service) endpointFor(kind txn.WorkKind) (*endpoint, string) {
	if kind == txn.AbortBranch {
		return s.abort, opAbort
	}
	return s.commit, opCommit
}

// shownRequest bounds the body that Describe returns, in characters.
const shownRequest = 64 << 10

// Describe implements [participants.Describer].
func (s *service) Describe(kind txn.WorkKind, b participants.Branch) string {
	e, op := s.endpointFor(kind)
	c, err := s.newCall(op, b)
	if err != nil {
		return err.Error()
	}
	p := c.known.Prepare
	if e == nil || op == opAbort && c.nothingToUndo() {
		return "nothing is sent"
	}
	ready := c.useResult(e) || !e.needsResult()
	switch {
	case op == opAbort && p.AbortAgain:
		op = opAbortAgain
	case ready && (op == opCommit || p.State == applied || c.undoesDirectly()):
	case s.lookup != nil:
		e, op = s.lookup, opLookup
	default:
		op = opPrepare
		if e, _, err = c.original(); err != nil {
			return err.Error()
		}
	}
	shown := *e
	shown.headers = e.headers.concealed()
	r, err := c.build(&shown, op)
	if err != nil {
		return err.Error()
	}
	lines := []string{r.Method + " " + s.origin + r.Path}
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		lines = append(lines, name+": "+r.Header.Get(name))
	}
	if len(r.Body) > 0 {
		lines = append(lines, "", fmt.Sprintf("%.*s", shownRequest, r.Body))
	}
	return strings.Join(lines, "\n")
}
