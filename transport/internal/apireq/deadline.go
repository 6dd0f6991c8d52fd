package apireq

import (
	"context"
	"time"
)

const (
	// answerMargin is how long before the client's deadline this node responds with what it knows,
	// such as "committed, not yet delivered". A later response would be lost. The margin allows for
	// a network round trip and scheduling delays.
	answerMargin = 50 * time.Millisecond
	// answerShare limits the margin to 1/answerShare of the remaining time.
	answerShare = 8
)

// WithBudget returns a context that ends shortly before the client's deadline, or after budget if
// there is no deadline.
func WithBudget(ctx context.Context, budget time.Duration) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithTimeout(ctx, budget)
	}
	return context.WithDeadline(ctx, deadline.Add(-Margin(time.Until(deadline))))
}

// Margin returns how long before the client's deadline this node responds.
func Margin(left time.Duration) time.Duration {
	return min(answerMargin, max(0, left/answerShare))
}
