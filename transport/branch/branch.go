package branch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// A Branch is this service's part of one transaction.
type Branch struct {
	Cluster string // the ID of the calling decree cluster
	TxID    string // the transaction ID, a lowercase UUIDv7
	Number  int    // the branch number within the transaction, starting at 1
	// Payload describes the work that the service should do. It is stored with the vote,
	// so Commit and Abort see the same payload as Prepare.
	Payload []byte
	// Result is the result that Prepare or Try returned; see [Vote.With]. Commit and Abort
	// can use it, for example to get the ID of an authorization to capture or void.
	Result string
}

// Name returns a permanent, globally unique identifier for the branch. It is printable and
// at most 300 bytes long, which makes it suitable as an idempotency key.
func (b Branch) Name() string { return fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number) }

// BranchName implements [Enlistment], for callers that obtained the branch's identity some
// other way.
func (b Branch) BranchName() (cluster, txid string, number int) { return b.Cluster, b.TxID, b.Number }

// An Enlistment identifies a branch that an application runs itself. The value returned by
// Tx.Enlist in package client implements it. The packages decreepg and decreesql run such
// branches.
type Enlistment interface {
	BranchName() (cluster, txid string, number int)
}

// Local is implemented by a service that keeps its data in the server's bbolt file. Its
// methods are called one at a time. They must read and write only through tx, and their
// writes take effect exactly once. See the package documentation for details.
type Local interface {
	// Prepare validates the branch and reserves what it needs. Its writes are kept if it
	// votes Yes and rolled back otherwise.
	Prepare(tx *Tx, b Branch) (Vote, error)
	// Commit applies a prepared branch. The branch's holds are released afterwards.
	Commit(tx *Tx, b Branch) error
	// Abort undoes what Prepare wrote. The branch's holds are released afterwards.
	Abort(tx *Tx, b Branch) error
}

// Foreign is implemented by a service whose effects are outside the bbolt file. Its
// methods must be idempotent on b.Name(). The package documentation describes when each is
// called again.
type Foreign interface {
	Prepare(ctx context.Context, b Branch) (Vote, error)
	Commit(ctx context.Context, b Branch) error
	Abort(ctx context.Context, b Branch) error
}

// A Vote is the response to Prepare. The zero value is not a valid vote.
type Vote struct {
	kind   voteKind
	result string
	reason string
	retry  bool
}

type voteKind uint8

const (
	voteNone voteKind = iota
	voteYes
	voteReadOnly
	voteNo
)

// Yes returns a vote which guarantees that the branch can be either committed or aborted,
// whenever the decision arrives.
func Yes() Vote { return Vote{kind: voteYes} }

// ReadOnly returns a vote for a branch that changed nothing, holds nothing and does not
// need the decision. Neither Commit nor Abort is called for it.
func ReadOnly() Vote { return Vote{kind: voteReadOnly} }

// With attaches a result, such as a generated ID or a new balance, to a [Yes] or [ReadOnly]
// vote. Other votes are returned unchanged. The result can be JSON or arbitrary bytes, and
// the client receives it after the transaction commits. The limit is 4 KiB per branch and
// 16 KiB per transaction; exceeding it aborts the transaction.
//
// The server stores the result with the vote and returns it again if Prepare is retried.
func (v Vote) With(result string) Vote {
	if v.kind == voteYes || v.kind == voteReadOnly {
		v.result = result
	}
	return v
}

// No returns a vote that permanently rejects the branch and guarantees that nothing was
// kept. The arguments format a human-readable reason, of which the first 512 bytes are
// sent.
func No(format string, args ...any) Vote {
	return Vote{kind: voteNo, reason: clip(fmt.Sprintf(format, args...))}
}

// Conflict is like [No], but for a transient cause such as a lock, so the same work may
// succeed in another transaction. decree retries automatically if the request has an
// idempotency key.
func Conflict(format string, args ...any) Vote {
	v := No(format, args...)
	v.retry = true
	return v
}

func (v Vote) String() string {
	switch v.kind {
	case voteYes:
		return "yes"
	case voteReadOnly:
		return "read-only"
	case voteNo:
		return "no: " + v.reason
	default:
		return "none"
	}
}

// Wire returns the vote as an API value, for an application to pass to Commit. The zero
// Vote becomes a vote to abort.
func (v Vote) Wire() decreev1.Vote {
	switch v.kind {
	case voteYes:
		return decreev1.Vote_VOTE_COMMIT
	case voteReadOnly:
		return decreev1.Vote_VOTE_READ_ONLY
	default:
		return decreev1.Vote_VOTE_ABORT
	}
}

// Reason returns the human-readable reason for a no vote. It is empty for other votes.
func (v Vote) Reason() string { return v.reason }

// Retry reports whether the vote is a [Conflict].
func (v Vote) Retry() bool { return v.retry }

// Result returns the result attached by [Vote.With].
func (v Vote) Result() string { return v.result }

// A Heuristic is an error that Commit or Abort returns to report that the branch ended
// contrary to the decision, or that its outcome cannot be determined. It is final: the
// server records it and calls no further methods for the branch.
type Heuristic struct {
	outcome State
	detail  string
}

// HeuristicCommit returns the error for Abort to return if the branch has irreversibly
// taken effect.
func HeuristicCommit(evidence string) *Heuristic {
	return &Heuristic{outcome: stateCommitted, detail: clip(evidence)}
}

// HeuristicAbort returns the error for Commit to return if the branch can no longer take
// effect.
func HeuristicAbort(evidence string) *Heuristic {
	return &Heuristic{outcome: stateAborted, detail: clip(evidence)}
}

// HeuristicHazard returns the error for Commit or Abort to return if it is impossible to
// determine whether the branch took effect.
func HeuristicHazard(evidence string) *Heuristic {
	return &Heuristic{outcome: stateHazard, detail: clip(evidence)}
}

func (h *Heuristic) Error() string { return fmt.Sprintf("the branch is %s: %s", h.outcome, h.detail) }

// A Config sets a server's limits. The zero value is ready to use.
type Config struct {
	// MaxPayload is the maximum payload size in bytes. Zero means 1 MiB.
	MaxPayload int
	// MaxOpen is the maximum number of prepared branches per cluster that can wait for a
	// decision. Further prepares are rejected. Zero means 100,000.
	MaxOpen int
	// Grace is how long Serve waits for calls in progress during shutdown. Zero means 10s.
	Grace time.Duration
	// Log receives reports of damage, errors from the service's methods and storage
	// failures. If it is nil, nothing is logged.
	Log hclog.Logger
}

const (
	defaultMaxPayload = 1 << 20
	maxMaxPayload     = 64 << 20 // a payload is held in memory several times
	defaultMaxOpen    = 100_000
	maxMaxOpen        = 1_000_000 // Recover lists them all from memory
	defaultGrace      = 10 * time.Second
)

// Validate returns an error that lists every problem in c, or nil if there are none.
func (c Config) Validate() error {
	var problems []error
	if c.MaxPayload < 0 || c.MaxPayload > maxMaxPayload {
		problems = append(problems, fmt.Errorf("config: MaxPayload is %d, expected 0 to %d", c.MaxPayload, maxMaxPayload))
	}
	if c.MaxOpen < 0 || c.MaxOpen > maxMaxOpen {
		problems = append(problems, fmt.Errorf("config: MaxOpen is %d, expected 0 to %d", c.MaxOpen, maxMaxOpen))
	}
	if c.Grace < 0 {
		problems = append(problems, fmt.Errorf("config: Grace %s is negative", c.Grace))
	}
	return errors.Join(problems...)
}

func (c Config) withDefaults() Config {
	if c.MaxPayload == 0 {
		c.MaxPayload = defaultMaxPayload
	}
	if c.MaxOpen == 0 {
		c.MaxOpen = defaultMaxOpen
	}
	if c.Grace == 0 {
		c.Grace = defaultGrace
	}
	if c.Log == nil {
		c.Log = hclog.NewNullLogger()
	}
	return c
}
