package client

import (
	"cmp"
	"context"
	"os"
	"strings"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/decree-tx/decree/transport/operatortoken"
)

// attemptAsOperator is attempt for a call that may need the operator token. If a node asks for the token, it
// repeats the call with it. If the node still refuses, it tries the others, because a node on another
// machine has its own token, and any node can forward the call.
func attemptAsOperator[A any](ctx context.Context, c *Client, at target, send func(context.Context, *grpc.ClientConn) (A, error)) (A, error) {
	answering := func(ctx context.Context, conn *grpc.ClientConn) (A, error) {
		answer, err := send(ctx, conn)
		challenge := challengeOf(err)
		if challenge == "" {
			return answer, err
		}
		tokens, failure := operatorTokens(ctx, conn, challenge)
		if len(tokens) == 0 { // A timeout or a lost connection must not look like a missing token.
			return answer, cmp.Or(failure, err)
		}
		for _, token := range tokens {
			ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
		}
		return send(ctx, conn)
	}
	answer, err := attempt(ctx, at.endpoint, at.untilDeposed, answering)
	for _, e := range c.endpoints.all {
		if challengeOf(err) != "" && e != at.endpoint && e.ready(ctx) == nil {
			answer, err = attempt(ctx, e, nil, answering)
		}
	}
	return answer, err
}

// challengeOf returns the challenge in a refusal that asks for the operator token, or else "".
func challengeOf(err error) string {
	if err == nil {
		return ""
	}
	return fromStatus(err).challenge
}

// operatorTokens returns the token in the environment, and a proof of each token that this account can read.
func operatorTokens(ctx context.Context, conn *grpc.ClientConn, challenge string) (tokens []string, err error) {
	// gRPC reveals the address that it is connected to only through a call.
	var server peer.Peer
	if _, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.Peer(&server)); err != nil {
		return nil, err
	}
	if token := strings.TrimSpace(os.Getenv(operatortoken.Env)); token != "" {
		tokens = append(tokens, token)
	}
	for _, token := range operatortoken.Find() {
		tokens = append(tokens, operatortoken.Proof(token, challenge, server.Addr.String()))
	}
	return tokens, nil
}
