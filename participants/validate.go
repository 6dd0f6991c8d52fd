package participants

import "context"

// Validator is implemented by the participants of a driver that has [Traits.Serializable].
type Validator interface {
	// Validate is called when all serializable branches of a transaction are prepared (rule R17). It votes yes
	// only if the branch is still prepared, and no transaction that prepared or committed before the call has
	// changed anything that the branch read, including the result of a search. It may vote no without such a
	// conflict, and should then set [Vote.Retry].
	//
	// Validate changes nothing, and may be repeated with a different result. An error counts as a no vote.
	Validate(ctx context.Context, b Branch) (Vote, error)
}
