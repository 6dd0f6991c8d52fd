package bank

import (
	"context"
	"fmt"
	"math"
	"os/exec"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

const (
	// failingFor is how long clients may fail before status has to report a problem.
	failingFor = 10 * time.Second
	// statusEvery is how often the clients' results are examined.
	statusEvery = time.Second
	// leastFailures is the fewest failures that status has to report.
	leastFailures = 5
	// statusTimeout only detects a hang.
	statusTimeout = time.Minute
)

// StatusCheck checks that decree status does not say "All is well" when clients or the audit know better.
type StatusCheck struct {
	Ledger *Ledger
	// AllIsWell runs decree status. See [AskStatus].
	AllIsWell func(context.Context) (bool, error)

	Asked int // how often status had to report a problem
	Found Findings
}

// AskStatus returns a function that runs the binary's status command as an operator of the
// cluster, with additional environment variables.
func AskStatus(binary string, c *localcluster.Cluster, env []string) func(context.Context) (bool, error) {
	return func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, binary, "status", "--endpoints", strings.Join(c.Endpoints(), ","))
		cmd.Env = append(localcluster.Environment(), env...)
		out, err := cmd.Output()
		if cmd.ProcessState == nil {
			return false, fmt.Errorf("run decree status: %w", err)
		}
		return strings.HasPrefix(string(out), "All is well"), nil
	}
}

// tally counts responses as an application would.
type tally struct{ committed, refused, failed int }

func (t *tally) add(e Entry) {
	switch {
	case e.Committed():
		t.committed++
	case e.Err != nil || e.Result.Reason.Retry:
		t.failed++
	default:
		t.refused++ // for example an overdraft
	}
}

// Watch runs status about once a second whenever clients have been failing for ten seconds, until
// ctx ends. It runs only while nothing else uses the StatusCheck.
//
// Status may see a recovery before the clients do. So it is wrong only if it says that all is well,
// orders that were submitted after that fail too, and it says so again.
func (s *StatusCheck) Watch(ctx context.Context) {
	var (
		_, cursor    = s.Ledger.after(math.MaxInt)
		failingSince time.Time // zero while clients succeed
		healthyAt    time.Time // zero unless that was status's latest verdict
		since        tally     // of the orders submitted after healthyAt
	)
	tick := time.NewTicker(statusEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var entries []Entry
		var latest tally
		entries, cursor = s.Ledger.after(cursor)
		for _, e := range entries {
			if latest.add(e); !healthyAt.IsZero() && e.Submitted.After(healthyAt) {
				since.add(e)
			}
		}
		switch {
		case latest.failed < 3*latest.committed:
			failingSince, healthyAt = time.Time{}, time.Time{}
			continue
		case latest.failed == 0:
			continue
		case failingSince.IsZero():
			failingSince = time.Now()
		}
		confirmed := since.failed >= leastFailures && since.failed >= 3*(since.committed+since.refused)
		if time.Since(failingSince) < failingFor || !healthyAt.IsZero() && !confirmed {
			continue
		}
		well := s.ask(ctx)
		if well && !healthyAt.IsZero() && !s.recovered(cursor) {
			s.Found.Note("status said that all is well, although clients had been failing for %s", time.Since(failingSince).Round(time.Second))
		}
		if healthyAt, since = (time.Time{}), (tally{}); well {
			healthyAt = time.Now()
		}
	}
}

// recovered reports whether an order has committed since the ledger was at cursor.
func (s *StatusCheck) recovered(cursor int) bool {
	var t tally
	entries, _ := s.Ledger.after(cursor)
	for _, e := range entries {
		t.add(e)
	}
	return t.committed > 0
}

// AfterAudit runs status if the audit has found that nodes or participants differ from the ledger.
func (s *StatusCheck) AfterAudit(ctx context.Context, a Audit) {
	if n := a.Nodes.Count + a.Damage.Count + a.Branches.Count + a.Money.Count; n > 0 && s.ask(ctx) {
		s.Found.Note("status said that all is well, although the audit found %d differences", n)
	}
}

func (s *StatusCheck) ask(ctx context.Context) bool {
	s.Asked++
	well, err := s.AllIsWell(ctx)
	if err != nil && ctx.Err() == nil {
		s.Found.Note("%v", err)
	}
	return well
}
