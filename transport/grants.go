package transport

import (
	"cmp"
	"fmt"

	"github.com/decree-tx/decree/participants/statements"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// This file limits clients to the participants that the access file grants them.
//
// The node that receives a request checks it, and so does the leader, each against its own file.
// The check reads only the request. It does not depend on registrations, which a follower may
// learn late, and it does not reveal whether a participant exists.

// checkGrant returns an error if a request adds a branch that its caller may not use.
func (g *guard) checkGrant(who certs.Identity, request any) error {
	grant, limited := g.access.Grant(who)
	if !limited {
		return nil
	}
	c := limitedClient{who, grant}
	switch r := request.(type) {
	case *decreev1.SubmitRequest:
		return c.checkBranches(r.GetBranches()...)
	case *decreev1.ReadRequest:
		return c.checkBranches(r.GetBranches()...)
	case *decreev1.BeginRequest:
		return c.checkExternal(r.GetExternal()...)
	case *decreev1.EnlistRequest:
		if r.GetExternal() {
			return cmp.Or(c.checkExternal(r.GetBegin().GetExternal()...), c.checkExternal(r.GetBranch().GetParticipant()))
		}
		return cmp.Or(c.checkExternal(r.GetBegin().GetExternal()...), c.checkBranches(r.GetBranch()))
	case *decreev1.CommitRequest:
		return cmp.Or(c.checkExternal(r.GetBegin().GetExternal()...), c.checkBranches(r.GetBranches()...))
	case *decreev1.AbortRequest:
		// A client can always abort. Without the Begin request, the abort writes a tombstone and
		// calls no participant.
		if c.checkExternal(r.GetBegin().GetExternal()...) != nil {
			r.Begin = nil
		}
	}
	return nil
}

// limitedClient is a client that has a grant.
type limitedClient struct {
	who   certs.Identity
	grant access.Grant
}

// checkBranches checks branches that decree runs.
func (c limitedClient) checkBranches(branches ...*decreev1.NewBranch) error {
	for _, b := range branches {
		switch name := b.GetParticipant(); c.grant.At(name) {
		case access.None:
			return c.denyParticipant(name)
		case access.Catalogue:
			// The handler reports a malformed branch.
			if statements.HasRawSQL(parseBranch(onlyBranch, b, new(invalidError)).Payload) {
				return c.denySQL(name, "send raw SQL")
			}
		}
	}
	return nil
}

// checkExternal checks branches that the client runs on its own connection.
func (c limitedClient) checkExternal(names ...string) error {
	for _, name := range names {
		switch c.grant.At(name) {
		case access.None:
			return c.denyParticipant(name)
		case access.Catalogue:
			return c.denySQL(name, "run a branch on its own connection")
		}
	}
	return nil
}

func (c limitedClient) denyParticipant(name string) error {
	return fmt.Errorf("%w: %s may not use the participant %.64q; check the name, or ask an operator to add it to participants= in the access file",
		errDenied, c.who, name)
}

func (c limitedClient) denySQL(name, action string) error {
	return fmt.Errorf("%w: %s may not %s at %.64q; use a statement from the participant's catalogue, or ask an operator to remove :catalogue in the access file",
		errDenied, c.who, action, name)
}
