package auth

import (
	"cmp"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/statements"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This file limits the branches of a client or operator to the participants that the access file
// grants it. scope.go limits what else readers and operators can do.
//
// The node that receives a request checks it, and so does the leader, each against its own file.
// A denial does not reveal whether a participant outside the grant exists.

// grantError is apierr.ErrDenied with a message of its own.
type grantError string

func (e grantError) Error() string { return string(e) }
func (grantError) Unwrap() error   { return apierr.ErrDenied }

// checkGrant returns an error if a request adds a branch that its caller may not use. It also
// caps the request's timeout.
func (g *Guard) checkGrant(who certs.Identity, request any) error {
	g.capTimeout(who, request)
	grant, limited := g.cfg.Access.Grant(who)
	if !limited {
		return nil
	}
	err := limitedClient{who, grant, g.lacksCatalogue}.check(request)
	if keyed, ok := request.(apireq.Keyed); ok && err != nil && keyed.GetKey() != "" {
		return fmt.Errorf("%w; if this key was sent before, inquire about it, because that request may have committed", err)
	}
	return err
}

// lacksCatalogue reports whether a participant is registered and is not a SQL database. A follower
// may not know a new participant yet, but the leader does.
func (g *Guard) lacksCatalogue(participant string) bool {
	r, registered := g.cfg.Machine.Participant(participant)
	_, isSQL := g.cfg.Drivers[r.Driver].(participants.SQLDriver)
	return registered && !isSQL
}

// limitedClient is a caller that has a grant.
type limitedClient struct {
	who            certs.Identity
	grant          access.Grant
	lacksCatalogue func(participant string) bool
}

func (c limitedClient) check(request any) error {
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
	case *decreev1.RecoverBranchesRequest:
		return c.checkExternal(r.GetParticipant())
	case *decreev1.AcknowledgeBranchesRequest:
		return c.checkExternal(r.GetParticipant())
	case *decreev1.AbortRequest:
		// A client can always abort. Without the Begin request, the abort writes a tombstone and
		// calls no participant.
		if c.checkExternal(r.GetBegin().GetExternal()...) != nil {
			r.Begin = nil
		}
	}
	return nil
}

// checkBranches checks branches that decree runs.
func (c limitedClient) checkBranches(branches ...*decreev1.NewBranch) error {
	for _, b := range branches {
		switch name := b.GetParticipant(); c.grant.At(name) {
		case access.None:
			return c.denyParticipant(name)
		case access.Catalogue:
			if c.lacksCatalogue(name) {
				return grantError(fmt.Sprintf("%s may run only catalogue statements at %.64q, which is not a SQL database; ask an operator to list it without :catalogue in the access file", c.who, name))
			}
			// The handler reports a malformed branch.
			if payload, _ := apijson.Payload(b); statements.HasRawSQL(payload) {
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
	return grantError(fmt.Sprintf("%s may not use the participant %.64q; check the name, or ask an operator to add it to participants= in the access file",
		c.who, name))
}

func (c limitedClient) denySQL(name, action string) error {
	return grantError(fmt.Sprintf("%s may not %s at %.64q; use a statement from the participant's catalogue, or ask an operator to remove :catalogue in the access file",
		c.who, action, name))
}
