package service

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/input"
)

// Config is the JSON configuration of a service participant. It locates the
// service in the same way as the http driver, and names the endpoints that
// prepare, commit and abort a branch. For example:
//
//	{"url": "https://payments.example", "token": "file:/run/secrets/payments", "keeps_keys": "24h",
//	 "prepare": {"post": "/authorizations", "no": [402, 422],
//	             "body": {"order": "{{payload.order}}", "cents": "{{payload.cents}}"}},
//	 "commit":  {"post": "/authorizations/{{result.id}}/capture", "lost": [410]},
//	 "abort":   {"post": "/authorizations/{{result.id}}/void", "gone": [404]}}
type Config struct {
	httpparticipant.Config
	// KeepsKeys is how long the service returns the original response for a
	// repeated idempotency key. decree depends on this value and cannot verify
	// it.
	KeepsKeys input.Duration `json:"keeps_keys"`
	// WithoutKeys declares, instead of KeepsKeys, that the service has no
	// idempotency keys. It is [AtLeastOnce] or [AtMostOnce], and applies to
	// commit and abort. A prepare is never repeated.
	WithoutKeys string `json:"without_keys,omitempty"`
	// KeyHeader is the header that carries the idempotency key. The default is
	// Idempotency-Key.
	KeyHeader string `json:"key_header,omitempty"`
	// Headers are sent with every request. If one of them contains {{token}},
	// the token is not also sent as a bearer token.
	Headers map[string]string `json:"headers,omitempty"`
	// OAuth2 obtains the token from an authorization server, instead of Token.
	OAuth2 *OAuth2 `json:"oauth2,omitempty"`
	// Sign refers to the secret with which requests are signed, as Standard
	// Webhooks specifies.
	Sign participants.Reference `json:"sign,omitempty"`

	// Timeout limits each request.
	Timeout input.Duration `json:"timeout,omitempty"`
	// SettlesWithin is how long after it was sent a prepare can still take
	// effect. Unless the prepare has succeeded, no undo is sent and "not found"
	// proves nothing until then. The default is 30s.
	SettlesWithin input.Duration `json:"settles_within,omitempty"`
	// GiveUpAfter is how long the service may answer inconclusively about a
	// prepare before decree reports a hazard. The default is 15m.
	GiveUpAfter input.Duration `json:"give_up_after,omitempty"`

	// PrepareLast sends the prepare only after all other branches have voted yes.
	// Once it may have taken effect, the transaction is not run again
	// automatically.
	PrepareLast bool `json:"prepare_last,omitempty"`

	// Accept lists the findings whose risk the user takes.
	Accept participants.Accepted `json:"accept,omitempty"`

	Prepare *Request `json:"prepare,omitempty"`
	Commit  *Request `json:"commit,omitempty"`
	Abort   *Request `json:"abort,omitempty"`
	// Lookup finds out the outcome of a prepare whose response is unknown.
	Lookup *Request `json:"lookup,omitempty"`
}

// The values of [Config.WithoutKeys].
const (
	AtLeastOnce = "at-least-once" // repeat a request that may have taken effect
	AtMostOnce  = "at-most-once"  // report a hazard instead
)

// Request describes one endpoint of the service and how to interpret its
// responses. By default, a status code from 200 to 299 means success, and an
// ordinary 4xx to the first attempt of a prepare is a rejection. A 202 to a
// prepare or a lookup is a success only if it meets Expect or OKIf.
//
// The fields that end in If are conditions in the Common Expression Language
// (CEL) over status, headers, body, text and payload. A condition that reads a
// missing field is false.
type Request struct {
	// Exactly one of these fields is set. It selects the HTTP method and holds
	// the path, relative to the service's URL.
	Get    string `json:"get,omitempty"` // for a lookup, or a prepare that checks an existing reservation
	Post   string `json:"post,omitempty"`
	Put    string `json:"put,omitempty"`
	Patch  string `json:"patch,omitempty"`
	Delete string `json:"delete,omitempty"`

	// Headers override the headers of the same name in [Config.Headers].
	Headers map[string]string `json:"headers,omitempty"`
	// Body is sent as JSON and Form as form data. At most one may be set.
	Body json.RawMessage   `json:"body,omitempty"`
	Form map[string]string `json:"form,omitempty"`

	// Expect lists fields, with their values as text, that a 2xx response must
	// contain to count as success. A response to prepare that lacks them is a
	// no vote with an unknown outcome, unless it matches NoIf or RetryIf.
	Expect Fields `json:"expect,omitempty"`
	// OKIf is a condition that a 2xx response must meet, like Expect.
	OKIf string `json:"ok_if,omitempty"`
	// PendingIf recognizes a response that asks for the same request again. It
	// takes precedence over the other fields.
	PendingIf string `json:"pending_if,omitempty"`
	// UnknownIf recognizes a response that leaves the outcome open and will not
	// change, such as an error that the service has stored under the key.
	UnknownIf string `json:"unknown_if,omitempty"`
	// No lists the status codes with which the service permanently refuses a
	// prepare. Retry lists those after which the same work may succeed in a new
	// transaction. Both must guarantee that the request had no effect. For a
	// lookup, No means that there is nothing to undo.
	No      []int  `json:"no,omitempty"`
	Retry   []int  `json:"retry,omitempty"`
	NoIf    string `json:"no_if,omitempty"`
	RetryIf string `json:"retry_if,omitempty"`
	// Values defines fields of the result as CEL expressions over the response
	// to a prepare or a lookup.
	Values map[string]string `json:"values,omitempty"`
	// Returns lists the fields of the response to prepare that the client
	// receives when the transaction commits, or with a rejection that has them.
	Returns []string `json:"returns,omitempty"`
	// Lost lists the status codes that mean a commit is no longer possible.
	Lost   []int  `json:"lost,omitempty"`
	LostIf string `json:"lost_if,omitempty"`
	// Gone lists the status codes that mean a commit or abort was already done.
	Gone   []int  `json:"gone,omitempty"`
	GoneIf string `json:"gone_if,omitempty"`
	// SafeWithoutPrepare declares that an abort is harmless if the prepare never
	// took effect. An abort that uses {{prepare_key}} is assumed to be.
	SafeWithoutPrepare bool `json:"safe_without_prepare,omitempty"`
}

// Fields maps the names of response fields to their values as text. In JSON, a
// value may also be written as a number or a boolean.
type Fields map[string]string

// UnmarshalJSON implements [json.Unmarshaler].
func (f *Fields) UnmarshalJSON(text []byte) error {
	value, err := readValue(text)
	object, ok := value.(map[string]any)
	if err != nil || !ok && value != nil {
		return errors.New(`expected an object such as {"status": "authorized"}`)
	}
	*f = make(Fields, len(object))
	for name, value := range object {
		if (*f)[name], err = textOf(value); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

const (
	defaultKeyHeader = "Idempotency-Key"
	// defaultTimeout is long enough for the slowest card networks and mail APIs.
	defaultTimeout = 30 * time.Second
	// maxTimeout bounds how long one request can hold up an abort.
	maxTimeout = 10 * time.Minute
	// defaultSettlesWithin matches the time for which decree itself waits for a response.
	defaultSettlesWithin = defaultTimeout
	// defaultGiveUpAfter is long enough to roll back a failed deployment of the service.
	defaultGiveUpAfter = 15 * time.Minute
)

// The operations. Their names are part of the idempotency keys, so they must never change.
const (
	opPrepare = "prepare"
	opCommit  = "commit"
	opAbort   = "abort"
	opLookup  = "lookup"
	// opAbortAgain is a second abort, after an older release has sent the first before the prepare had settled.
	opAbortAgain = "abort-again"
)

// plan is a parsed Config. Its expressions are not compiled until compile is called, because
// checking a payload does not need them.
type plan struct {
	Config
	origin, base                   string    // the URL's scheme and host, and its path
	prepare, commit, abort, lookup *endpoint // nil where there is none
	results                        []part    // the values to keep from the response to prepare
	returns                        []part    // those of them that the client also receives with a rejection
}

func readConfig(raw []byte) (*plan, error) {
	p := &plan{}
	if err := input.Decode(raw, &p.Config); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	shared, err := readHeaders(p.Headers)
	problems := append([]error{p.Validate(), err}, p.readSettings()...)
	for _, of := range []struct {
		name string
		from *Request
		to   **endpoint
	}{{opPrepare, p.Prepare, &p.prepare}, {opCommit, p.Commit, &p.commit}, {opAbort, p.Abort, &p.abort}, {opLookup, p.Lookup, &p.lookup}} {
		if of.from == nil {
			continue
		}
		e, err := of.from.read(of.name, shared)
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", of.name, err))
			continue
		}
		e.base, e.keyHeader = p.base, p.KeyHeader
		*of.to = e
		if e.uses("token") && p.Token == "" && p.OAuth2 == nil {
			problems = append(problems, fmt.Errorf(`%s: {{token}} requires the token setting, such as "file:/run/secrets/payments"`, of.name))
		}
		for name := range e.placeholders {
			if name.inResult() == nil {
				continue
			}
			if of.name == opPrepare || of.name == opLookup || p.Prepare == nil {
				problems = append(problems, fmt.Errorf("%s: {{%s}} is not available here, because it comes from the response to prepare", of.name, strings.Join(name.path, ".")))
			}
			p.results = append(p.results, name)
		}
	}
	if slices.ContainsFunc(p.results, func(name part) bool { return name.is("location") }) &&
		slices.ContainsFunc(p.endpoints(), func(e *endpoint) bool { return e.path.hasToken() }) {
		problems = append(problems, errors.New("{{location}} cannot be combined with {{token}} in a path, because the location is stored and could contain the token: use a field such as {{result.id}}"))
	}
	if p.Prepare != nil {
		for _, name := range p.Prepare.Returns {
			name, optional := strings.CutSuffix(name, "?")
			p.returns = append(p.returns, part{path: append([]string{"result"}, splitPath(name)...), optional: optional})
		}
		p.results = append(p.results, p.returns...)
	}
	return p, errors.Join(append(problems, p.checkPattern())...)
}

// readSettings checks the settings that apply to every endpoint, and fills in their defaults.
func (p *plan) readSettings() (problems []error) {
	if u, err := url.Parse(p.URL); err == nil {
		p.origin, p.base = u.Scheme+"://"+u.Host, strings.TrimRight(u.EscapedPath(), "/")
	}
	switch {
	case p.WithoutKeys == "" && p.KeepsKeys <= 0:
		problems = append(problems, errors.New(`keeps_keys: missing; set it to how long the service remembers idempotency keys, such as "24h", or set without_keys if it has none`))
	case p.WithoutKeys == "":
		p.KeyHeader = cmp.Or(p.KeyHeader, defaultKeyHeader)
	case p.WithoutKeys != AtLeastOnce && p.WithoutKeys != AtMostOnce:
		problems = append(problems, fmt.Errorf("without_keys: expected %q or %q", AtLeastOnce, AtMostOnce))
	case p.KeepsKeys != 0:
		problems = append(problems, errors.New("set either keeps_keys or without_keys, not both"))
	default: // a request that is cut short is duplicated or flagged, so allow it more time
		p.Timeout = cmp.Or(p.Timeout, input.Duration(defaultTimeout))
	}
	if err := checkHeaderName(p.KeyHeader); err != nil && p.KeyHeader != "" {
		problems = append(problems, fmt.Errorf("key_header: %w", err))
	}
	if p.Timeout < 0 || time.Duration(p.Timeout) > maxTimeout {
		problems = append(problems, fmt.Errorf("timeout: %s is out of range; it must be positive and at most %s", formatDuration(p.Timeout), formatDuration(input.Duration(maxTimeout))))
	}
	if p.SettlesWithin < 0 || p.GiveUpAfter < 0 {
		problems = append(problems, errors.New("settles_within and give_up_after must not be negative"))
	}
	p.SettlesWithin = cmp.Or(p.SettlesWithin, max(p.Timeout, input.Duration(defaultSettlesWithin)))
	p.GiveUpAfter = cmp.Or(p.GiveUpAfter, input.Duration(defaultGiveUpAfter))
	if err := p.Sign.Validate(); err != nil && p.Sign != "" {
		problems = append(problems, fmt.Errorf("sign: %w", err))
	}
	if p.OAuth2 != nil {
		if err := p.OAuth2.Validate(p.Insecure); err != nil {
			problems = append(problems, fmt.Errorf("oauth2: %w", err))
		}
		if p.Token != "" {
			problems = append(problems, errors.New("oauth2: cannot be used together with token"))
		}
	}
	return problems
}

// checkPattern checks that the endpoints form one of the supported combinations.
func (c Config) checkPattern() error {
	switch {
	case c.Prepare == nil && c.Commit == nil && c.Abort == nil:
		return errors.New("configure prepare, commit and abort (a reservation); prepare and abort (a step and its undo); or only commit (an action that cannot be refused)")
	case c.Prepare != nil && c.Abort == nil:
		return errors.New("abort: missing; it is required to undo prepare")
	case c.Prepare == nil && c.Abort != nil:
		return errors.New("prepare: missing; abort requires it")
	case c.Prepare == nil && c.Lookup != nil:
		return errors.New("prepare: missing; lookup requires it")
	case c.Prepare == nil && c.PrepareLast:
		return errors.New("prepare: missing; prepare_last requires it")
	case c.Lookup != nil && c.Prepare.Get != "":
		return errors.New("lookup: remove it; a prepare that uses get is its own lookup")
	}
	return nil
}

// endpoints returns the endpoints that the registration has.
func (p *plan) endpoints() (all []*endpoint) {
	for _, e := range []*endpoint{p.prepare, p.commit, p.abort, p.lookup} {
		if e != nil {
			all = append(all, e)
		}
	}
	return all
}
