package participants

import "context"

// RunCommitter is implemented by participants that can keep branches in order
// without waiting for each acknowledgement.
type RunCommitter interface {
	// CommitRun is Commit for consecutive branches that all have the same,
	// single key. It returns how many of them, from the first, are acknowledged.
	// The error is that of the first branch, and is used only if none is.
	//
	// No branch may take effect before an earlier one has, even if the call
	// fails or is abandoned. CommitRun may stop early, for example where the
	// destination changes. The coordinator passes the rest to a later call.
	CommitRun(ctx context.Context, run []Branch) (acknowledged int, err error)
}

// Redirector is implemented by participants whose waiting deliveries an
// operator can send to another destination.
type Redirector interface {
	// Redirect saves in the branch's journal that what is addressed to from is
	// to be delivered to to. An empty from matches every destination.
	Redirect(b Branch, from, to string) error
}
