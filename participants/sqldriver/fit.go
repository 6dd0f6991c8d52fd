package sqldriver

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/async"
)

const (
	// A database that is unfit, or down, is inspected again after the first pause, then
	// less and less often.
	minInspectPause = 250 * time.Millisecond
	maxInspectPause = 30 * time.Second
	// InspectTimeout bounds one inspection. Somebody who alters a table can keep the
	// server from answering.
	InspectTimeout = 30 * time.Second
)

// UntilFit inspects a database until nothing keeps it from taking part, and logs what
// does, each reason once. False means that ctx has ended.
func UntilFit(ctx context.Context, log hclog.Logger, inspect func(context.Context) error) bool {
	said := ""
	for pause := minInspectPause; ; pause = min(2*pause, maxInspectPause) {
		call, cancel := context.WithTimeout(ctx, InspectTimeout)
		err := inspect(call)
		cancel()
		switch {
		case err == nil:
			if said != "" {
				log.Info("the database is usable again")
			}
			return true
		case ctx.Err() == nil && err.Error() != said:
			said = err.Error()
			log.Error("the database is not usable as a participant", "error", err)
		}
		if !async.Sleep(ctx, pause) {
			return false
		}
	}
}

// Sleep blocks until d has passed or ctx is done. It returns false if ctx is done.
//
// Deprecated: Use [async.Sleep].
func Sleep(ctx context.Context, d time.Duration) bool { return async.Sleep(ctx, d) }
