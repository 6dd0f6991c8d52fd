package service

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// The checks in this file are not part of Check or Open, because a stored registration must still open and finish
// its branches.

// Probe implements [participants.Prober]. It does not contact the service, and refuses only a new or changed
// registration. The identity is always empty, because a service has none.
func (Driver) Probe(_ context.Context, r participants.Registration, _ hclog.Logger) (string, error) {
	p, err := readConfig(r.Config)
	if err != nil || r.Revision != 0 {
		return "", err
	}
	problems := []error{p.Accept.Refuse(p.findings())}
	if names := p.masked(); len(names) > 0 {
		problems = append(problems, fmt.Errorf("headers: %s: got the mask that decree shows instead of a value, and this participant has no such value stored: give the value itself", strings.Join(names, ", ")))
	}
	if strings.Contains(p.URL, "{{") {
		problems = append(problems, errors.New(`url: placeholders are not replaced here: move that part to each endpoint's path, as in "post": "/{{token}}"`))
	}
	if p.lacksRejection() {
		problems = append(problems, errors.New(`prepare: a response that fails expect or ok_if does not prove that the service did nothing, so each one could need an operator: `+
			`describe the service's rejections, as in "no": [402] or "no_if": "body.status == 'declined'"`))
	}
	if err := errors.Join(problems...); err != nil {
		return "", fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	return "", nil
}

// lacksRejection reports whether the prepare expects a 2xx that is no success, but has no way to end such a branch.
func (p *plan) lacksRejection() bool {
	e := p.prepare
	return e != nil && e.Get == "" && e.describesSuccess() && len(e.No) == 0 && e.NoIf == "" &&
		!p.abort.safeWithoutPrepare() && p.lookup == nil
}

// ownKey is the finding that a request seems to name the reservation by {{key}} instead of {{prepare_key}}.
const ownKey = "own-key"

// CheckFitness implements [participants.FitnessChecker]. It does not contact the service.
func (s *service) CheckFitness(context.Context) ([]participants.Finding, error) {
	return s.findings(), nil
}

func (p *plan) findings() (findings []participants.Finding) {
	if p.prepare == nil || p.prepare.Get != "" {
		return nil
	}
	for _, e := range []*endpoint{p.commit, p.abort, p.lookup} {
		if e == nil || !e.uses("key") || e.uses("prepare_key") || e.needsResult() {
			continue
		}
		// The payload or the transaction ID may name the reservation, and then the request may be right.
		mayBeRight := e.uses("payload") || e.uses("txid")
		if !mayBeRight || e.usesKeyAsName() {
			findings = append(findings, participants.Finding{
				Name:   ownKey + ":" + e.op,
				Detail: "{{key}} in " + e.op + " is that request's own idempotency key, so the service cannot find the reservation by it: use {{prepare_key}}",
				Latent: mayBeRight,
			})
		}
	}
	return findings
}

var (
	// keyField matches {{key}} with the name of its JSON field or query parameter. In a path, the name is empty.
	keyField = regexp.MustCompile(`(?:([\w-]+)(?:=|"\s*:\s*"))?\{\{\s*key\s*\}\}`)
	// idempotencyField matches the names that services give to a request's own key.
	idempotencyField = regexp.MustCompile(`(?i)idempot|request|nonce|dedup|client.?token|^key$`)
)

// usesKeyAsName reports whether {{key}} is in the path, or in a field that is not named like an idempotency key.
func (e *endpoint) usesKeyAsName() bool {
	text, _ := writeValue([]any{e.Get, e.Post, e.Put, e.Patch, e.Delete, e.Body, e.Form}) // it was read from JSON
	for _, match := range keyField.FindAllSubmatch(text, -1) {
		if !idempotencyField.Match(match[1]) {
			return true
		}
	}
	return false
}
