package participanttest

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// probeService detects the service's features, and checks that it matches its Service description.
func (x *examination) probeService(ctx context.Context) error {
	var mistake error
	a, _, _ := x.attempt(ctx, func(s *scene) {
		for _, look := range []func(*scene) error{x.tryEffect, x.tryPayloads, x.tryConflict, x.tryStatus} {
			if mistake = look(s); mistake != nil {
				return
			}
		}
	})
	if mistake == nil && a.Failed() {
		mistake = errors.New(a.problems[0])
	}
	return mistake
}

func mistaken(field, format string, args ...any) error {
	return &Mistake{field, fmt.Errorf(format, args...)}
}

// tryEffect takes one branch through the protocol.
func (x *examination) tryEffect(s *scene) error {
	b, n := s.branch()
	if x.Count != nil {
		if before, err := x.Count(s.ctx(), n); err != nil {
			return &Mistake{"Count", err}
		} else if before != 0 {
			return mistaken("Count", "it returned %d for the unused counter %s, expected 0", before, n)
		}
	}
	if err := x.votes(s, "Effect", b, txn.VoteCommit); err != nil {
		return err
	}
	if err := s.p.Commit(s.ctx(), s.phaseTwo(b)); err != nil {
		return fmt.Errorf("the service failed to commit a prepared branch: %w", err)
	}
	if x.Count == nil {
		return nil
	}
	after, err := x.Count(s.ctx(), n)
	switch {
	case err != nil:
		return &Mistake{"Count", err}
	case after == 0:
		return mistaken("Count", "it returned 0 for the counter %s after %s was committed: either it reads the wrong place, or the service commits without applying the change", n, b.Payload)
	}
	return nil
}

// votes checks that a payload gets the vote that the Service description implies.
func (x *examination) votes(s *scene, field string, b participants.Branch, want txn.Vote) error {
	v, err := s.p.Prepare(s.ctx(), b)
	switch {
	case err != nil:
		return mistaken(field, "the service did not vote on %s: %w", b.Payload, err)
	case v.Kind != want && v.Reason != "":
		return mistaken(field, "the service voted %s on %s, expected %s; its reason was %q", v.Kind, b.Payload, want, v.Reason)
	case v.Kind != want:
		return mistaken(field, "the service voted %s on %s, expected %s", v.Kind, b.Payload, want)
	case field == "WithResult" && v.Result == "":
		return mistaken(field, "the vote on %s has no result", b.Payload)
	}
	return nil
}

func (x *examination) tryPayloads(s *scene) error {
	var errs []error
	if x.Refused != nil {
		errs = append(errs, x.votes(s, "Refused", s.branchOf(x.Refused), txn.VoteAbort))
	}
	if x.ReadOnly != nil {
		errs = append(errs, x.votes(s, "ReadOnly", s.branchOf(x.ReadOnly), txn.VoteReadOnly))
	}
	if x.WithResult != nil {
		errs = append(errs, x.votes(s, "WithResult", s.branchOf(x.WithResult("n"+randomName())), txn.VoteCommit))
	}
	return errors.Join(errs...)
}

// tryConflict detects whether a prepared branch blocks other changes to its counter.
func (x *examination) tryConflict(s *scene) error {
	first, n := s.branch()
	if err := x.votes(s, "Effect", first, txn.VoteCommit); err != nil {
		return err
	}
	v, err := s.p.Prepare(s.ctx(), s.branchOf(x.Effect(n)))
	x.conflicts = err == nil && v.Kind == txn.VoteAbort
	if err := s.p.Abort(s.ctx(), s.phaseTwo(first)); err != nil {
		return fmt.Errorf("the service failed to abort a prepared branch: %w", err)
	}
	return nil
}

func (x *examination) tryStatus(s *scene) error {
	if reporter, ok := x.p.(participants.StatusReporter); ok {
		b, _ := s.branch()
		_, err := reporter.Status(s.ctx(), s.phaseTwo(b))
		x.reportsStatus = !errors.Is(err, errors.ErrUnsupported)
	}
	return nil
}
