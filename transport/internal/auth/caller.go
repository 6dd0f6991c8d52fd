package auth

import (
	"context"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/certs"
)

// MetadataCaller is the metadata key for the original caller of a forwarded call.
const MetadataCaller = "decree-caller"

// callerKey is the context key for the caller's identity.
type callerKey struct{}

// CallerOf returns the identity on whose behalf a call is made. It returns the zero Identity if the
// API is not secured.
func CallerOf(ctx context.Context) certs.Identity {
	who, _ := ctx.Value(callerKey{}).(certs.Identity)
	return who
}

// WithCaller puts the caller into a context.
func WithCaller(ctx context.Context, who certs.Identity) context.Context {
	return context.WithValue(coordinator.As(ctx, CoordinatorCaller(who)), callerKey{}, who)
}

// CoordinatorCaller converts an identity to a coordinator.Caller.
func CoordinatorCaller(who certs.Identity) coordinator.Caller {
	owner := txn.OwnerOf(who.String())
	switch who.Role {
	case "":
		return coordinator.Caller{} // the API is not secured
	case certs.Operator, certs.Reader:
		return coordinator.Caller{Owner: owner, All: true}
	case certs.Participant:
		return coordinator.Caller{Owner: owner, Participant: who.Name}
	default:
		return coordinator.Caller{Owner: owner}
	}
}
