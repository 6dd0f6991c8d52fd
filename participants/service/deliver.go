package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Commit implements participants.Participant.
func (s *service) Commit(ctx context.Context, b participants.Branch) error {
	if s.commit == nil {
		return nil // the prepare was the whole action
	}
	c, err := s.newCall(opCommit, b)
	if err != nil {
		return &participants.Undeliverable{Err: err}
	}
	// The decision has no result if an operator made it after a restore.
	if !c.useResult(s.commit) && s.commit.needsResult() && c.known.Prepare.State != neverSent && c.known.Prepare.State != rejected {
		if err := c.findOut(ctx, s.commit); err != nil {
			return err
		}
	}
	if p := c.known.Prepare; b.Result == "" && p.Reason != "" && p.answered() {
		return c.hazard(s.prepare, opPrepare, "there is nothing to commit", p.Reason)
	}
	_, err = c.deliver(ctx, s.commit, opCommit)
	return err
}

// Abort implements participants.Participant.
func (s *service) Abort(ctx context.Context, b participants.Branch) error {
	c, err := s.newCall(opAbort, b)
	if err != nil {
		return &participants.Undeliverable{Err: err}
	}
	switch p := c.known.Prepare; {
	case p.State == neverSent, p.State == rejected:
		return nil
	case s.abort == nil:
		return &participants.Undeliverable{Err: errors.New("the prepare was sent, but the registration no longer has an abort")}
	case time.Now().Before(p.NotBefore):
		return &participants.Throttled{Err: errors.New(p.Reason), Wait: time.Until(p.NotBefore)}
	case p.State == inDoubt && s.abort.safeWithoutPrepare():
		return c.undoDirectly(ctx)
	case p.State == inDoubt, !c.useResult(s.abort) && s.abort.needsResult():
		if err := c.findOut(ctx, s.abort); err != nil || c.known.Prepare.State == rejected {
			return err
		}
	}
	_, err = c.deliver(ctx, s.abort, opAbort)
	return err
}

// useResult fills in the result of the prepare, and reports whether e's request can then be built.
func (c *call) useResult(e *endpoint) bool {
	c.values.result, _ = readValue([]byte(cmp.Or(c.branch.Result, string(c.known.Prepare.Result)))) // build reports what is missing
	_, err := c.build(e, e.op)
	return err == nil
}

// settled returns the time after which a prepare that has not taken effect never will.
func (c *call) settled() time.Time {
	return c.known.Prepare.LastSent.Add(time.Duration(c.SettlesWithin))
}

func (c *call) notSettled() error {
	return &participants.Undeliverable{Err: fmt.Errorf("the service has nothing to undo yet, but the prepare can still take effect until %s (settles_within)",
		c.settled().UTC().Format(time.RFC3339))}
}

// undoDirectly aborts a prepare that is in doubt. The undo may overtake the prepare and find nothing.
// In that case it is sent once more when the prepare has settled, under a new key, because the
// service would answer the old one as before.
func (c *call) undoDirectly(ctx context.Context) error {
	if _, _, err := c.original(); err != nil {
		return c.unknownPrepare(err.Error(), "")
	}
	if !c.known.Prepare.AbortAgain {
		sent := time.Now()
		if c.known.Delivery.Op == opAbort {
			sent = c.known.Delivery.FirstSent
		}
		if v, err := c.deliver(ctx, c.abort, opAbort); err != nil || v != gone || !sent.Before(c.settled()) {
			return err
		}
		p := c.known.Prepare
		p.AbortAgain = true
		if err := c.save(record{Prepare: p}); err != nil {
			return err
		}
	}
	if time.Now().Before(c.settled()) {
		return c.notSettled()
	}
	_, err := c.deliver(ctx, c.abort, opAbortAgain)
	return err
}

// findOut asks the service for the outcome of the prepare. It returns nil once the record says that the
// prepare was rejected, or has the result that next needs.
func (c *call) findOut(ctx context.Context, next *endpoint) error {
	var a *answer
	var v verdict
	_, _, err := c.original()
	switch {
	case err != nil:
		return c.unknownPrepare(err.Error(), "")
	case c.lookup != nil:
		a, v, err = c.sendLookup(ctx)
	case c.known.Prepare.Stored:
		v = stored
	default:
		at, cannot := c.prepareAttempt()
		if cannot != nil {
			return c.unknownPrepare(cannot.Error(), "")
		}
		at.last = next.op == opAbort
		a, v, err = c.sendPrepare(ctx, at)
	}
	p := c.known.Prepare
	switch {
	case errors.Is(err, errRequest):
		return &participants.Undeliverable{Err: err}
	case err != nil:
		return fmt.Errorf("determine what to %s: %w", next.op, err)
	case p.State == rejected, p.State == applied && a != nil && a.Status < 300 && c.useFreshResult(next):
		return nil
	case a == nil:
		return c.unknownPrepare("the service has stored an error under the key", "")
	case v == stored:
		return c.unknownPrepare("the service has stored an error under the key", a.Error())
	case v == turnedAway, v == unavailable:
		return a.failure(v)
	case p.UnclearSince.IsZero():
		p.UnclearSince = time.Now()
		if err := c.savePrepare(p); err != nil {
			return err
		}
	case time.Since(p.UnclearSince) >= time.Duration(c.GiveUpAfter):
		return c.unknownPrepare("the service's responses were inconclusive for "+spoken(c.GiveUpAfter), a.Error())
	}
	if p.State == applied && (v == succeeded || v == unexpected) {
		return &participants.Undeliverable{Err: fmt.Errorf("determine what to %s: %s", next.op, p.Reason)}
	}
	return &participants.Undeliverable{Err: fmt.Errorf("determine what to %s: %w", next.op, a)}
}

// useFreshResult reports whether e's request can be built from the response that has just arrived.
func (c *call) useFreshResult(e *endpoint) bool {
	_, err := c.build(e, e.op)
	return err == nil
}

// sendLookup asks the lookup endpoint, and records the outcome if the response proves it.
func (c *call) sendLookup(ctx context.Context) (*answer, verdict, error) {
	asked := time.Now()
	a, err := c.send(ctx, attempt{endpoint: c.lookup, op: opLookup})
	if err != nil {
		return nil, unclear, err
	}
	v, p := a.classify(), c.known.Prepare
	switch {
	case v == succeeded:
		err = c.savePrepare(c.withResult(a, v))
	case v != refused || p.State == applied:
	case asked.Before(c.settled()):
		err = c.notSettled()
	default:
		err = c.savePrepare(prepareRecord{State: rejected, FirstSent: p.FirstSent, Reason: a.Error()})
	}
	return a, v, err
}

// deliver makes one attempt at a commit or abort. It returns nil if the service has carried it out.
func (c *call) deliver(ctx context.Context, e *endpoint, op string) (verdict, error) {
	before, at := c.known, attempt{endpoint: e, op: op}
	switch {
	case c.WithoutKeys == AtLeastOnce:
	case before.Delivery.Op != op:
		at.ahead = &record{Prepare: before.Prepare, Delivery: deliveryRecord{Op: op, FirstSent: time.Now()}}
	case c.WithoutKeys == AtMostOnce:
		return unclear, c.hazard(e, op, "it may have been sent, and the registration says "+AtMostOnce, "")
	default:
		if at.notAfter = keyExpiry(before.Delivery.FirstSent, time.Duration(c.KeepsKeys)); time.Now().After(at.notAfter) {
			return unclear, c.hazard(e, op, "it may have been sent, and cannot be repeated because keeps_keys has passed", "")
		}
	}
	a, err := c.send(ctx, at)
	switch {
	case errors.Is(err, errRequest):
		return unclear, &participants.Undeliverable{Err: err}
	case err != nil && c.WithoutKeys == AtMostOnce && c.known.Delivery.Op == op:
		return unclear, c.hazard(e, op, "it may have been sent, and the registration says "+AtMostOnce, err.Error())
	case err != nil:
		return unclear, err
	}
	v := a.classify()
	switch {
	case v == succeeded, v == gone:
		return v, nil
	case v == lost:
		return v, &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: a.Error()}
	case v == unexpected, v == stored:
		return v, c.hazard(e, op, "the response is final, but not a success", a.Error())
	case v == accepted && c.WithoutKeys != "":
		return v, c.hazard(e, op, "the service has accepted it, and cannot be asked again without an idempotency key", a.Error())
	case v == invalid, v == turnedAway, a.throttled() && c.WithoutKeys != "":
		if at.ahead != nil && !a.Repeated { // nothing has taken effect, so the key's lifetime has not begun
			err = c.save(before)
		}
	case c.WithoutKeys == AtMostOnce:
		return v, c.hazard(e, op, "it may have taken effect, and the registration says "+AtMostOnce, a.Error())
	}
	return v, cmp.Or(err, a.failure(v))
}

// unknownPrepare gives up on a prepare. last is the latest response, if it is not the recorded one.
func (c *call) unknownPrepare(why, last string) error {
	e, _, err := c.original()
	if err != nil {
		e = c.prepare
	}
	return c.hazard(e, opPrepare, why, cmp.Or(last, c.known.Prepare.Reason))
}

// hazard hands a request to the operator. The key comes first, because long details are truncated.
func (c *call) hazard(e *endpoint, op, why, last string) error {
	detail := fmt.Sprintf("check the service for the %s with idempotency key %s", op, idempotencyKey(op, c.branch))
	if e != nil {
		if r, err := c.build(e, op); err == nil {
			detail += fmt.Sprintf(" (%s %.100s)", r.Method, r.Path)
		}
	}
	if detail += ": " + why; last != "" {
		detail += "; " + last
	}
	return &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: detail}
}

// shownRequest bounds the body that Describe returns, in characters.
const shownRequest = 2048

// Describe implements [participants.Describer].
func (s *service) Describe(kind txn.WorkKind, b participants.Branch) string {
	e, op := s.commit, opCommit
	if kind == txn.AbortBranch {
		e, op = s.abort, opAbort
	}
	c, err := s.newCall(op, b)
	if err != nil {
		return err.Error()
	}
	p := c.known.Prepare
	if e == nil || op == opAbort && (p.State == neverSent || p.State == rejected) {
		return "nothing is sent"
	}
	ready := c.useResult(e) || !e.needsResult()
	switch {
	case op == opAbort && p.AbortAgain:
		op = opAbortAgain
	case ready && (op == opCommit || p.State == applied || e.safeWithoutPrepare()):
	case s.lookup != nil:
		e, op = s.lookup, opLookup
	default:
		op = opPrepare
		if e, _, err = c.original(); err != nil {
			return err.Error()
		}
	}
	r, err := c.build(e, op)
	if err != nil {
		return err.Error()
	}
	lines := []string{r.Method + " " + s.origin + r.Path}
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		lines = append(lines, name+": "+r.Header.Get(name))
	}
	if len(r.Body) > 0 {
		lines = append(lines, "", fmt.Sprintf("%.*s", shownRequest, r.Body))
	}
	return strings.Join(lines, "\n")
}
