package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
)

// Abort implements participants.Participant. It returns nil only with proof that the prepare had no effect, or
// that an undo which cannot have overtaken it has succeeded.
func (s *service) Abort(ctx context.Context, b participants.Branch) error {
	c, err := s.newCall(opAbort, b)
	if err != nil {
		return &participants.Undeliverable{Err: err}
	}
	switch p := c.known.Prepare; {
	case c.nothingToUndo():
		return nil
	case s.abort == nil:
		return &participants.Undeliverable{Err: errors.New("the prepare was sent, but the registration no longer has an abort")}
	case time.Now().Before(p.NotBefore):
		return &participants.Throttled{Err: errors.New(p.Reason), Wait: time.Until(p.NotBefore)}
	case c.undoesDirectly():
		if _, _, err := c.original(); err != nil {
			return c.unknownPrepare(err.Error(), "")
		}
	case p.State != applied, !c.useResult(s.abort) && s.abort.needsResult():
		if err := c.findOut(ctx, s.abort); err != nil || c.known.Prepare.State == rejected {
			return err
		}
	}
	err = c.undo(ctx)
	_, failed := errors.AsType[*participants.Undeliverable](err)
	empty, all := c.emptyResults()
	if ids := c.emptyIDs(); len(ids) > 0 && !all {
		empty, all = ids, true
	}
	switch {
	case all && (err == nil || failed), err == nil && len(empty) > 0 && c.known.Prepare.Unsettled:
		return c.unknownPrepare("the undo may have missed it, because the response had no value for "+strings.Join(empty, ", "), "")
	case err == nil && c.prepareKeyExpired():
		return c.unknownPrepare("the undo was sent, but it names the prepare by a key that the service may have forgotten (keeps_keys)", "")
	}
	return err
}

// emptyResults returns the fields of the result that the undo requires and that are null or empty, and whether it
// has nothing else to name the prepare by. A service can report success for undoing such a value.
func (c *call) emptyResults() (names []string, all bool) {
	if c.abort.uses("prepare_key") {
		return nil, false
	}
	required := 0
	for p := range c.abort.placeholders {
		if p.inResult() == nil || p.optional {
			continue
		}
		required++
		if c.isEmpty(p) {
			names = append(names, strings.Join(p.path, "."))
		}
	}
	return names, required > 0 && len(names) == required
}

// idField matches field names such as id, charge_id and paymentId.
var idField = regexp.MustCompile(`(^|[_-])(?i:id)$|[a-z]I[dD]$`)

// emptyIDs returns the IDs that the undo takes from the result, if all of them are null or empty. Other fields, such
// as an amount, do not make up for them. An optional ID counts only if nothing else can name the prepare.
func (c *call) emptyIDs() (names []string) {
	if c.abort.uses("prepare_key") {
		return nil
	}
	onlyOptional := !c.abort.needsResult() && !c.abort.uses("payload") && !c.abort.uses("txid")
	for p := range c.abort.placeholders {
		switch {
		case p.inResult() == nil, !idField.MatchString(p.path[len(p.path)-1]):
		case !c.isEmpty(p):
			return nil
		case !p.optional || onlyOptional:
			names = append(names, strings.Join(p.path, "."))
		}
	}
	return names
}

func (c *call) isEmpty(p part) bool {
	value, _ := c.values.lookup(p) // a missing field counts as null
	text, _ := writeValue(value)   // it was read from JSON
	return slices.Contains([]string{"null", `""`, "[]", "{}"}, string(text))
}

// prepareKeyExpired reports whether the undo names the prepare only by an idempotency key that has expired, and so
// may have found nothing. A key in the prepare's path is the name of a resource, and does not expire.
func (c *call) prepareKeyExpired() bool {
	byKey := c.abort.uses("prepare_key") && !c.abort.needsResult() && !(&endpoint{path: c.prepare.path}).uses("key")
	return byKey && c.WithoutKeys == "" && time.Since(c.known.Prepare.FirstSent) > time.Duration(c.KeepsKeys)
}

// nothingToUndo reports whether the abort is complete without a request. A reservation that the application has
// made exists even if the prepare was never sent. It is kept if another run can follow and use it.
func (c *call) nothingToUndo() bool {
	p := c.known.Prepare
	if p.Existing || p.State == neverSent && c.prepare != nil && c.prepare.Get != "" {
		return p.State == rejected || c.branch.MayRerun
	}
	return p.State == neverSent || p.State == rejected
}

// undoesDirectly reports whether a prepare that is in doubt can be undone without finding out its outcome.
func (c *call) undoesDirectly() bool {
	return c.known.Prepare.State == inDoubt && !c.known.Prepare.Existing && c.abort.safeWithoutPrepare()
}

// undo sends the abort request. While the prepare can still take effect, an undo could overtake it and report
// success for doing nothing, so it waits. Sending it both early and late could refund twice.
func (c *call) undo(ctx context.Context) error {
	p, sent := c.known.Prepare, c.known.Delivery
	if (p.State == inDoubt || p.Unsettled) && time.Now().Before(c.settled()) {
		return c.notSettled()
	}
	if !p.AbortAgain {
		early := p.State == inDoubt && sent.Op == opAbort && sent.FirstSent.Before(c.settled())
		if v, err := c.deliver(ctx, c.abort, opAbort); err != nil || v != gone || !early {
			return err
		}
		// An older release has sent the undo early, and the service may only have repeated its answer to that.
		p.AbortAgain = true
		if err := c.savePrepare(p); err != nil {
			return err
		}
	}
	_, err := c.deliver(ctx, c.abort, opAbortAgain)
	return err
}

// settled returns the time after which a prepare that has not taken effect never will.
func (c *call) settled() time.Time {
	return c.known.Prepare.LastSent.Add(time.Duration(c.SettlesWithin))
}

func (c *call) notSettled() error {
	return &participants.Postponed{Wait: time.Until(c.settled()), Err: fmt.Errorf("the abort waits until %s, because the prepare can take effect until then (settles_within)",
		c.settled().UTC().Format(time.RFC3339))}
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
	case p.State == rejected, p.State == applied && a != nil && a.Status < 300 && c.canBuild(next) && (v == succeeded || next != c.abort || c.canUndo()):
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
		return c.unknownPrepare("the service's responses were inconclusive for "+formatDuration(c.GiveUpAfter), a.Error())
	}
	if p.State == applied && v == succeeded {
		return &participants.Undeliverable{Err: fmt.Errorf("determine what to %s: %s", next.op, p.Reason)}
	}
	return &participants.Undeliverable{Err: fmt.Errorf("determine what to %s: %w", next.op, a)}
}

// canBuild reports whether e's request can be built with the result in c.values.
func (c *call) canBuild(e *endpoint) bool {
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

// unknownPrepare gives up on a prepare. last is the latest response, if it is not the recorded one.
func (c *call) unknownPrepare(why, last string) error {
	e, _, err := c.original()
	if err != nil {
		e = c.prepare
	}
	return c.hazard(e, opPrepare, why, cmp.Or(last, c.known.Prepare.Reason))
}
