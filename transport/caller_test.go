package transport

import (
	"slices"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

func TestStatusReportsTheCallersMethodsOnRequest(t *testing.T) {
	token, line := access.NewToken(certs.Identity{Role: certs.Reader, Name: "ada"})
	c := newSecuredCluster(t, line)
	api := decreev1.NewClusterClient(c.dial(c.leaderNode("n1"), ""))
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)

	answer, err := api.Status(ctx, &decreev1.StatusRequest{Caller: true})
	if err != nil {
		t.Fatal(err)
	}
	caller := answer.GetCaller()
	if methods := caller.GetMethods(); caller.GetIdentity() != "reader/ada" ||
		!slices.Contains(methods, "Transactions/List") || slices.Contains(methods, "Transactions/Abort") {
		t.Errorf("a reader is described as %v", caller)
	}
	if answer, err = api.Status(ctx, &decreev1.StatusRequest{}); err != nil || answer.GetCaller() != nil {
		t.Errorf("without the request, the caller is %v and the error is %v", answer.GetCaller(), err)
	}
}
