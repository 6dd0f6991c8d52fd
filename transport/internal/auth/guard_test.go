package auth

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/transport/certs"
)

func TestMethodWithoutRolesIsDenied(t *testing.T) {
	g := NewGuard(Config{})
	handler := func(context.Context, any) (any, error) { return nil, errors.New("it was called") }
	_, err := g.Unary(gatewayContext(t, "operator/ada"), nil, &grpc.UnaryServerInfo{FullMethod: "/decree.v1.New/Method"}, handler)
	if status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "no role may call") {
		t.Error(err)
	}
}

// FuzzCaller checks that the caller in forwarded metadata either parses to exactly that identity or
// is rejected.
func FuzzCaller(f *testing.F) {
	for _, seed := range []string{"client/web", "operator/ada", "node/n1", "", "/", "client/web\x00", "client/web,operator/ada", "CLIENT/web"} {
		f.Add(seed)
	}
	roles := slices.DeleteFunc(slices.Clone(certs.Roles), func(r certs.Role) bool { return r == certs.Node })
	f.Fuzz(func(t *testing.T, sent string) {
		who, err := forwardedCaller(metadata.NewIncomingContext(t.Context(), metadata.Pairs(MetadataCaller, sent)))
		if err != nil {
			if who != (certs.Identity{}) {
				t.Fatalf("%q is refused, and is %s", sent, who)
			}
			return
		}
		if who.String() != sent || !slices.Contains(roles, who.Role) {
			t.Fatalf("%q is %s", sent, who)
		}
	})
}

// gatewayContext is the context of a call that came through the gateway.
func gatewayContext(t *testing.T, who string) context.Context {
	id, err := certs.Parse(who)
	if err != nil {
		t.Fatal(err)
	}
	return context.WithValue(t.Context(), httpCallerKey{}, &Admission{who: id})
}
