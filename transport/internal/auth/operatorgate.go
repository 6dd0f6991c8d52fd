package auth

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc/metadata"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// This file requires the operator token on a node without TLS. The node that a client calls checks the
// token. The leader trusts a connection on which a member has identified itself (MarkMember), so nodes
// on different machines need not share a token.

// inspections are the operators' methods that need no token, because they only report.
var inspections = []string{
	decreev1.Participants_Check_FullMethodName,
	decreev1.Commits_Verify_FullMethodName,
	decreev1.Operations_ExamineBranch_FullMethodName,
	decreev1.Deliveries_GetDelivery_FullMethodName,
	decreev1.Unresolved_ListUnresolved_FullMethodName,
	decreev1.Unresolved_GetEvidence_FullMethodName,
	decreev1.Recovery_GetRecovery_FullMethodName,
	decreev1.Recovery_ListRecoveredCommits_FullMethodName,
}

func needsOperatorToken(method string) bool {
	return slices.Equal(methodRoles[method], operators) && !slices.Contains(inspections, method)
}

// OperatorGate checks the operator token. A nil gate allows every call.
type OperatorGate struct {
	file      operatortoken.File
	challenge string // random, so that a proof ends with this server
}

// NewOperatorGate returns a gate that requires the token in a file, or nil if file is empty.
func NewOperatorGate(file operatortoken.File) *OperatorGate {
	if file == "" {
		return nil
	}
	return &OperatorGate{file: file, challenge: rand.Text()}
}

// authorizationKey is the context key for the Authorization headers of an HTTP request.
type authorizationKey struct{}

// WithHeader adds to ctx what Check needs from the header of an HTTP request.
func (g *OperatorGate) WithHeader(ctx context.Context, header http.Header) context.Context {
	if sent := header["Authorization"]; sent != nil && g != nil {
		return context.WithValue(ctx, authorizationKey{}, sent)
	}
	return ctx
}

// Check returns a gRPC status unless the caller may call the method.
func (g *OperatorGate) Check(ctx context.Context, method string) error {
	if g == nil || !needsOperatorToken(method) {
		return nil
	}
	conn := connectionInfoOf(ctx)
	if conn.member.Load() {
		return nil
	}
	token, err := g.file.Token()
	if err != nil {
		return apierr.Status(err, "")
	}
	sent, overHTTP := ctx.Value(authorizationKey{}).([]string)
	if !overHTTP {
		sent = metadata.ValueFromIncomingContext(ctx, "authorization")
	}
	for _, valid := range []string{token, g.sessionToken(token), operatortoken.Proof(token, g.challenge, conn.local.String())} {
		for _, header := range sent {
			scheme, value, _ := strings.Cut(header, " ")
			if strings.EqualFold(scheme, "bearer") && subtle.ConstantTimeCompare([]byte(value), []byte(valid)) == 1 {
				return nil
			}
		}
	}
	return apierr.Status(apierr.WithMetadata(&operatorTokenError{gate: g, wrong: len(sent) > 0}, operatortoken.ChallengeKey, g.challenge), "")
}

// sessionToken is a proof that is valid at any address of this server.
func (g *OperatorGate) sessionToken(token string) string {
	return operatortoken.Proof(token, g.challenge, "")
}

// SessionToken returns a substitute for the operator token that only this gate accepts. It is empty if g is nil.
func (g *OperatorGate) SessionToken() (string, error) {
	if g == nil {
		return "", nil
	}
	token, err := g.file.Token()
	if err != nil {
		return "", err
	}
	return g.sessionToken(token), nil
}

// operatorTokenError refuses a call that has no valid operator token.
type operatorTokenError struct {
	gate  *OperatorGate
	wrong bool // the caller has sent another token
}

func (e *operatorTokenError) Error() string {
	rejected := ""
	if e.wrong {
		rejected = "the token that was sent is not this node's; "
	}
	return rejected + fmt.Sprintf("this call needs the node's operator token, because anyone who can reach the node could otherwise change the cluster and read its secrets: "+
		"run the command under the node's account, or set %s to the content of %s, which \"decree token show\" prints there "+
		"(over HTTP, send it as Authorization: Bearer TOKEN); to accept the risk instead, set anonymous_operators on the nodes", operatortoken.Env, e.gate.file)
}

func (*operatorTokenError) Unwrap() error { return apierr.ErrUnauthenticated }
