package transport

import (
	"context"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// ServerAccepter is implemented by a [Registrar] that supports Failovers.AcceptServer. The change
// is audited, and the errors are those of a Registrar.
type ServerAccepter interface {
	AcceptServer(ctx context.Context, by fsm.Operator, name string) error
}

// ServerChooser is implemented by a [Registrar] that follows a database to the server that its DSN leads to.
type ServerChooser interface {
	// ChooseServer is AcceptServer for a named host. If it returns nil, that host is in use.
	ChooseServer(ctx context.Context, by fsm.Operator, name, host string) error
	// ServerWarning returns why a participant's DSN does not lead to the server in use, or "". It does not block.
	ServerWarning(name string) string
}

// serverName matches the names that drivers give servers. It keeps a pasted DSN out of the audit trail.
var serverName = regexp.MustCompile(`^[\w.:/-]{0,200}$`)

func (s *Server) serverWarning(name string) string {
	if chooser, ok := s.cfg.Registrar.(ServerChooser); ok {
		return clean(chooser.ServerWarning(name))
	}
	return ""
}

// failovers serves decree.v1.Failovers.
type failovers struct {
	decreev1.UnimplementedFailoversServer
	*Server
}

// AcceptServer implements the RPC.
func (s *failovers) AcceptServer(ctx context.Context, req *decreev1.AcceptServerRequest) (*decreev1.AcceptServerResponse, error) {
	if strings.TrimSpace(req.GetReason()) == "" {
		var bad invalidError
		bad.add(reasonInvalidRequest, "reason", "is required for the audit trail; describe how you know that this server is the right one")
		return nil, refuse(bad, "")
	}
	if !serverName.MatchString(req.GetServer()) {
		var bad invalidError
		bad.add(reasonInvalidRequest, "server", "must be a name of at most 200 characters, such as db2:5432; copy it from decree status")
		return nil, refuse(bad, "")
	}
	accepter, ok := s.cfg.Registrar.(ServerAccepter)
	chooser, chooses := s.cfg.Registrar.(ServerChooser)
	if !ok || !chooses && req.GetServer() != "" {
		return nil, status.Error(codes.Unimplemented, "this node does not track database failovers")
	}
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.AcceptServerResponse]{
		budget: callBudget,
		local: func(ctx context.Context) (*decreev1.AcceptServerResponse, error) {
			by := operatorOf(ctx, req.GetReason())
			if host := req.GetServer(); host != "" {
				return &decreev1.AcceptServerResponse{Server: host}, chooser.ChooseServer(ctx, by, req.GetName(), host)
			}
			err := accepter.AcceptServer(ctx, by, req.GetName())
			p, _ := s.cfg.Machine.Participant(req.GetName())
			return &decreev1.AcceptServerResponse{Pending: p.Lineage.Accept}, err
		},
		remote: rpc(decreev1.NewFailoversClient, decreev1.FailoversClient.AcceptServer, req),
	})
}

// CommitVerifier is implemented by a [Registrar] that supports Commits.Verify.
type CommitVerifier interface {
	// VerifyCommits blocks until a full check has finished. Its errors are those of a Registrar, and
	// coordinator.ErrUnverified.
	VerifyCommits(ctx context.Context, name string) (coordinator.Verification, error)
	// CommitCheckError returns why the leader cannot check a participant's commits, or nil. It does not block.
	CommitCheckError(name string) error
}

// verifyBudget bounds a Verify whose client has set no deadline.
const verifyBudget = 5 * time.Minute

// commits serves decree.v1.Commits.
type commits struct {
	decreev1.UnimplementedCommitsServer
	*Server
}

// Verify implements the RPC.
func (s *commits) Verify(ctx context.Context, req *decreev1.VerifyCommitsRequest) (*decreev1.VerifyCommitsResponse, error) {
	verifier, ok := s.cfg.Registrar.(CommitVerifier)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node does not verify commits")
	}
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.VerifyCommitsResponse]{
		budget:   verifyBudget,
		readOnly: true,
		local: func(ctx context.Context) (*decreev1.VerifyCommitsResponse, error) {
			found, err := verifier.VerifyCommits(ctx, req.GetName())
			return s.verificationMessage(req.GetName(), found), err
		},
		remote: rpc(decreev1.NewCommitsClient, decreev1.CommitsClient.Verify, req),
	})
}

func (s *Server) verificationMessage(name string, found coordinator.Verification) *decreev1.VerifyCommitsResponse {
	return &decreev1.VerifyCommitsResponse{
		Intact: number(found.Intact), Lost: number(found.Lost), PossiblyLost: number(found.PossiblyLost),
		CommittedAgain: number(found.Completed), Unknown: number(found.Unknown),
		Oldest: timeMessage(found.Oldest), Horizon: timeMessage(found.Horizon), Warning: s.serverWarning(name),
	}
}
