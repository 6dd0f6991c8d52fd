package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
)

// answer is a response of the service. As an error, it describes the response.
type answer struct {
	httpparticipant.Answer
	to      *endpoint
	url     string // of the request
	token   string // which the response may quote
	json    any    // the body, or nil if it is not JSON
	payload any

	scope     *scope // made when the first expression is evaluated
	undecided bool   // a rule could not be evaluated
	note      string // why the response was classified as it was
}

// verdict is what a response says about its request.
type verdict int

const (
	unclear     verdict = iota // nothing certain, as with a 500
	succeeded                  // a 2xx that has what the registration expects
	unexpected                 // a 2xx that does not
	accepted                   // a 202 that is not declared as a success
	refused                    // matches no or no_if
	conflicted                 // matches retry or retry_if
	lost                       // matches lost or lost_if
	gone                       // matches gone or gone_if
	pending                    // the request is still in progress
	stored                     // nothing certain, and a repeat will get the same response
	turnedAway                 // this attempt was not processed, which says nothing about earlier ones
	unavailable                // the service is down or overloaded, and may have processed the attempt
	invalid                    // HTTP defines the status as a refusal: this attempt had no effect
)

// classify applies the registration's rules to the response, and then HTTP's defaults.
func (a *answer) classify() verdict {
	v := a.firstMatch()
	if a.undecided {
		return unclear
	}
	return v
}

func (a *answer) firstMatch() verdict {
	e := a.to
	switch {
	case a.Status == http.StatusRequestTimeout, // some gateways send it when the service is slow
		a.Status >= http.StatusBadGateway && a.Status <= http.StatusGatewayTimeout:
		return unavailable
	case precedesKeyCheck(a.Status):
		return turnedAway
	}
	for _, rule := range []struct {
		verdict   verdict
		condition *expression
		codes     []int
	}{
		{pending, e.pending, nil}, {stored, e.unknown, nil},
		{conflicted, e.retry, nil}, {refused, e.no, nil}, {lost, e.lost, nil}, {gone, e.gone, nil},
		{conflicted, nil, e.Retry}, {refused, nil, e.No}, {lost, nil, e.Lost}, {gone, nil, e.Gone},
	} {
		if a.meets(rule.condition) {
			a.note = a.fieldsOf(rule.condition)
			return rule.verdict
		}
		if slices.Contains(rule.codes, a.Status) {
			return rule.verdict
		}
	}
	switch {
	case a.Status >= 200 && a.Status <= 299:
		// A commit or abort cannot be refused, so it is enough that the service has taken it on.
		if a.Status == http.StatusAccepted && (e.op == opPrepare || e.op == opLookup) && !e.describesSuccess() {
			a.note = `it counts as pending; if it means success, set "ok_if": "status in [200, 201, 202]"`
			return accepted
		}
		if a.expected() {
			return succeeded
		}
		if a.Status == http.StatusAccepted {
			return accepted
		}
		return unexpected
	case a.Status == http.StatusConflict:
		return pending
	case notCarriedOut(a.Status):
		return invalid
	case a.Status == http.StatusInternalServerError && e.unknown == nil &&
		(a.Header.Get("Idempotent-Replayed") == "true" || a.Header.Get("Stripe-Should-Retry") == "false"):
		return stored
	}
	return unclear
}

// notCarriedOut reports a status code whose definition says that the server has not acted on the request. Others
// do not say so: 302 and 303 also report finished work, 424 can follow a part of it, and a proxy sends codes such
// as 499 while the request is still running.
func notCarriedOut(code int) bool {
	return code >= 400 && code <= 407 || code >= 410 && code <= 417 ||
		slices.Contains([]int{301, 307, 308, 421, 422, 423, 425, 426, 428, 429, 431, 451}, code)
}

// needsBody records that a rule reads the body, which it cannot do if the body is truncated.
func (a *answer) needsBody() {
	if a.Truncated {
		a.undecided, a.note = true, fmt.Sprintf("the registration reads the body, which is larger than %d bytes", maxAnswer)
	}
}

// expected reports whether the response satisfies expect and ok_if, and notes the field that does not.
func (a *answer) expected() bool {
	if len(a.to.Expect) > 0 && a.Truncated {
		a.needsBody()
		return false
	}
	for _, name := range slices.Sorted(maps.Keys(a.to.Expect)) {
		want := a.to.Expect[name]
		found, ok := field(a.json, splitPath(name))
		if !ok {
			a.note = fmt.Sprintf("%s is missing, expected %s", name, want)
			return false
		}
		if text, err := textOf(found); err != nil || text != want && !sameNumber(found, want) {
			a.note = fmt.Sprintf("%s is %s, expected %s", name, a.quote(found), want)
			return false
		}
	}
	if ok := a.to.ok; ok != nil && !a.meets(ok) {
		if !a.undecided {
			a.note = strings.TrimPrefix(fmt.Sprintf("%s, expected %.120s", a.fieldsOf(ok), ok.source), ", ")
		}
		return false
	}
	return true
}

// sameNumber reports whether a JSON number differs from want only by zeros after the decimal point.
func sameNumber(found any, want string) bool {
	trim := func(text string) string {
		if !strings.Contains(text, ".") || strings.ContainsAny(text, "eE") {
			return text
		}
		return strings.TrimSuffix(strings.TrimRight(text, "0"), ".")
	}
	number, ok := found.(json.Number)
	return ok && trim(number.String()) == trim(want)
}

// mayMeanInProgress reports a rejection that rests only on a status code which services also use
// while the first request with the same key is running.
func (a *answer) mayMeanInProgress() bool {
	return (a.Status == http.StatusConflict || a.Status == http.StatusUnprocessableEntity) && a.to.pending == nil && !a.meets(a.to.no)
}

// rejectsContent reports a status code that judges the request itself, which will therefore never
// succeed. Others, such as 403 or 404, can come from a proxy or a deployment and may pass.
func (a *answer) rejectsContent() bool {
	switch a.Status {
	case http.StatusBadRequest, http.StatusPaymentRequired, http.StatusRequestEntityTooLarge,
		http.StatusRequestURITooLong, http.StatusUnprocessableEntity:
		return true
	}
	return false
}

// throttled reports whether the service as a whole asks for a pause.
func (a *answer) throttled() bool {
	_, hasRetryAfter := httpparticipant.RetryAfter(a.Header)
	return a.Status == http.StatusTooManyRequests || a.Status == http.StatusServiceUnavailable && hasRetryAfter
}

// failure returns an error that shows whether a failed delivery concerns the service or only this branch.
func (a *answer) failure(v verdict) error {
	switch {
	case a.throttled():
		wait, hasRetryAfter := httpparticipant.RetryAfter(a.Header)
		if !hasRetryAfter {
			wait = time.Second
		}
		return &participants.Throttled{Err: a, Wait: wait}
	case v == turnedAway || v == unavailable:
		return a
	}
	return &participants.Undeliverable{Err: a}
}

// headers returns the response headers by their lower-case names.
func (a *answer) headers() map[string]string {
	all := make(map[string]string, len(a.Header))
	for name, values := range a.Header {
		all[strings.ToLower(name)] = strings.Join(values, ", ")
	}
	return all
}

// shownAnswer limits how much of a response appears in errors.
const shownAnswer = 200

// shown prepares text from the service for display. It removes unprintable characters, the
// token and the request's headers, and truncates the result.
func (a *answer) shown(text string, limit int) string {
	text = strings.Join(strings.FieldsFunc(strings.ToValidUTF8(text, "?"), func(r rune) bool { return !strconv.IsPrint(r) }), " ")
	for _, secret := range spellings(a.token) {
		text = strings.ReplaceAll(text, secret, tokenPlaceholder)
	}
	if text = a.to.headers.hideIn(text); len(text) > limit {
		text = strings.ToValidUTF8(text[:limit], "") + "…"
	}
	return text
}

func (a *answer) quote(value any) string {
	text, _ := writeValue(value) // it was read from JSON
	return participants.Quote(a.shown(string(text), shownAnswer/2))
}

func (a *answer) Error() string {
	s := fmt.Sprintf("the service answered %s with HTTP %d %s", a.to.op, a.Status, http.StatusText(a.Status))
	if to := a.Header.Get("Location"); to != "" && a.Status >= 300 && a.Status <= 399 {
		s += ", a redirect to " + participants.Quote(a.shown(to, shownAnswer)) + " that decree does not follow"
	}
	if a.note != "" {
		s += " (" + a.shown(a.note, shownAnswer) + ")"
	}
	if text := a.shown(string(a.Body), shownAnswer); text != "" {
		s += ": " + participants.Quote(text)
	}
	return s
}

// result returns the values of the response that the registration uses. If one is missing, it
// returns the others with an error, because they may be enough for the abort.
func (a *answer) result(needed []part) (kept any, problem error) {
	kept = map[string]any{}
	for _, p := range needed {
		path := p.inResult()
		root, err := a.root(path[0])
		if _, found := field(root, path); err == nil && !found {
			err = errMissing
		}
		switch {
		case err == nil:
			kept = copyField(kept, root, path)
		case problem == nil && !p.optional:
			problem = fmt.Errorf("%s: %w", strings.Join(p.path, "."), err)
		}
	}
	return kept, problem
}

// rejectionValues returns the listed fields that a rejection has, as JSON, or nil if it has none.
func (a *answer) rejectionValues(returns []part) json.RawMessage {
	kept, _ := a.result(returns) // a rejection need not have all of them
	text, _ := writeValue(kept)  // it was read from JSON
	if fields, _ := kept.(map[string]any); len(fields) == 0 || len(text) > txn.MaxResult {
		return nil
	}
	return text
}

// root returns an object that has the named field of the result, if the response provides it.
func (a *answer) root(name string) (any, error) {
	var value any
	var err error
	switch x := a.to.values[name]; {
	case x != nil:
		if value, err = a.value(x); err != nil {
			err = errors.New(participants.Quote(a.shown(err.Error(), shownAnswer)))
		}
	case name == locationField:
		value, err = a.location()
	case name == headersField:
		all := map[string]any{}
		for name, text := range a.headers() {
			all[name] = text
		}
		value = all
	case a.Truncated:
		return nil, fmt.Errorf("%w, because the response is larger than %d bytes", errMissing, maxAnswer)
	case a.json == nil:
		return nil, fmt.Errorf("%w, because the response is not valid JSON", errMissing)
	default:
		list, ok := a.json.([]any)
		if !ok {
			return a.json, nil
		}
		if value, ok = field(list, []string{name}); !ok {
			err = errMissing
		}
	}
	return map[string]any{name: value}, err
}

// location returns the path that the Location header names. It must be on the service's own host,
// because the request to it carries the service's credentials.
func (a *answer) location() (string, error) {
	text := a.Header.Get("Location")
	from, err := url.Parse(a.url)
	if err != nil || text == "" {
		return "", errMissing
	}
	to, err := from.Parse(text)
	if err != nil || !sameOrigin(from, to) || to.RawQuery != "" || len(text) > maxText {
		return "", fmt.Errorf("%s is not a path without a query on the service's host", participants.Quote(a.shown(text, shownAnswer)))
	}
	return to.EscapedPath(), nil
}

func sameOrigin(a, b *url.URL) bool {
	usual := map[string]string{"http": ":80", "https": ":443"}[a.Scheme]
	return a.Scheme == b.Scheme && strings.EqualFold(strings.TrimSuffix(a.Host, usual), strings.TrimSuffix(b.Host, usual))
}

// copyField copies the field at path, which from must have, to the same place in to. A list keeps
// its indexes, with null for the items that are left out.
func copyField(to, from any, path []string) any {
	if len(path) == 0 {
		return from
	}
	next, _ := field(from, path[:1])
	if _, ok := from.([]any); ok {
		i, _ := strconv.Atoi(path[0])
		list, _ := to.([]any)
		list = append(list, make([]any, max(0, i+1-len(list)))...)
		list[i] = copyField(list[i], next, path[1:])
		return list
	}
	object, ok := to.(map[string]any)
	if !ok {
		object = map[string]any{}
	}
	object[path[0]] = copyField(object[path[0]], next, path[1:])
	return object
}
