package service

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/input"
)

// Config is the JSON object of a registration with this driver. It says where the service is, as
// for the driver http, and which of its own endpoints prepare, commit and abort a branch:
//
//	{"url": "https://payments.example", "token": "file:/run/secrets/payments", "keeps_keys": "24h",
//	 "prepare": {"post": "/authorizations", "no": [402, 422],
//	             "body": {"order": "{{payload.order}}", "cents": "{{payload.cents}}"}},
//	 "commit":  {"post": "/authorizations/{{result.id}}/capture", "lost": [410]},
//	 "abort":   {"post": "/authorizations/{{result.id}}/void", "gone": [404]}}
type Config struct {
	httpparticipant.Config
	// KeepsKeys is how long the service answers a repeated idempotency key as it did the first
	// time. decree relies on it, and cannot find it out.
	KeepsKeys input.Duration `json:"keeps_keys"`
	// KeyHeader is the header of the idempotency key. The default is Idempotency-Key.
	KeyHeader string `json:"key_header,omitempty"`
	// Headers go with every request. Where one has {{token}}, that is not sent as a bearer token.
	Headers map[string]string `json:"headers,omitempty"`

	Prepare *Request `json:"prepare,omitempty"`
	Commit  *Request `json:"commit,omitempty"`
	Abort   *Request `json:"abort,omitempty"`
}

// Request is one of the service's endpoints, and what its answers mean. Status codes of 200 to 299
// say that it is done. What is not named here says nothing, and decree asks again.
type Request struct {
	// One of these is the path below the url.
	Post   string `json:"post,omitempty"`
	Put    string `json:"put,omitempty"`
	Patch  string `json:"patch,omitempty"`
	Delete string `json:"delete,omitempty"`

	// Headers go before those of the same name that all requests have.
	Headers map[string]string `json:"headers,omitempty"`
	// Body is sent as JSON, Form as a form; one of them at most.
	Body json.RawMessage   `json:"body,omitempty"`
	Form map[string]string `json:"form,omitempty"`

	// Expect are fields that an answer with a status code of 200 to 299 must have to count as done,
	// with their values as text. A prepare without them is a no.
	Expect map[string]string `json:"expect,omitempty"`
	// No are the status codes of a prepare that was refused for good, Retry those where the same
	// may succeed in another transaction. Both promise that nothing was kept. So a code that the
	// service also has for a key whose first request is still under way, often 409, is neither.
	No    []int `json:"no,omitempty"`
	Retry []int `json:"retry,omitempty"`
	// Returns are the fields of a prepare's answer that the client is told with the commit.
	Returns []string `json:"returns,omitempty"`
	// Lost are the status codes of a commit that can't be carried out any more.
	Lost []int `json:"lost,omitempty"`
	// Gone are those of a commit or an abort that was carried out before.
	Gone []int `json:"gone,omitempty"`
}

const defaultKeyHeader = "Idempotency-Key"

// plan is a Config that was read.
type plan struct {
	Config
	prepare, commit, abort *endpoint // nil where there is none
	results                [][]string
}

// endpoint is a Request that was read.
type endpoint struct {
	Request
	method  string
	path    template // up to the query
	query   template // with its question mark
	body    body
	form    map[string]template
	headers headers
}

func readConfig(raw []byte) (*plan, error) {
	p := &plan{}
	if err := input.Decode(raw, &p.Config); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	shared, err := readHeaders(p.Headers)
	problems := []error{p.Validate(), err}
	p.KeyHeader = cmp.Or(p.KeyHeader, defaultKeyHeader)
	if err := checkHeaderName(p.KeyHeader); err != nil {
		problems = append(problems, fmt.Errorf("key_header: %w", err))
	}
	if p.KeepsKeys <= 0 {
		problems = append(problems, errors.New(`keeps_keys: missing, want how long the service answers a repeated idempotency key as before, such as "24h"`))
	}
	for _, of := range []struct {
		name string
		from *Request
		to   **endpoint
	}{{"prepare", p.Config.Prepare, &p.prepare}, {"commit", p.Config.Commit, &p.commit}, {"abort", p.Config.Abort, &p.abort}} {
		if of.from == nil {
			continue
		}
		e, err := of.from.read(of.name, shared)
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", of.name, err))
			continue
		}
		*of.to = e
		if e.headers.haveToken() && p.Token == "" {
			problems = append(problems, fmt.Errorf(`%s: {{token}} needs token, such as "file:/run/secrets/payments"`, of.name))
		}
		for path := range e.names {
			if path[0] == "result" {
				if of.name == "prepare" || p.Config.Prepare == nil {
					problems = append(problems, fmt.Errorf("%s: {{%s}} is not known yet: it comes with the answer to prepare", of.name, strings.Join(path, ".")))
				}
				p.results = append(p.results, path[1:])
			}
		}
	}
	if p.Config.Prepare != nil {
		for _, name := range p.Config.Prepare.Returns {
			p.results = append(p.results, strings.Split(name, "."))
		}
	}
	switch has := [3]bool{p.Config.Prepare != nil, p.Config.Commit != nil, p.Config.Abort != nil}; has {
	case [3]bool{true, true, true}, [3]bool{true, false, true}, [3]bool{false, true, false}:
	case [3]bool{}:
		problems = append(problems, errors.New("want prepare, commit and abort; or prepare and abort for a step and its undo; or commit alone for what nobody can refuse"))
	default:
		if p.Config.Prepare != nil {
			problems = append(problems, errors.New("abort: missing; what prepare has done could not be undone"))
		} else {
			problems = append(problems, errors.New("prepare: missing; without it there is nothing to abort"))
		}
	}
	return p, errors.Join(problems...)
}

// read compiles a request, which is one of prepare, commit and abort.
func (r Request) read(of string, shared headers) (*endpoint, error) {
	e := &endpoint{Request: r}
	var path string
	for method, p := range map[string]string{http.MethodPost: r.Post, http.MethodPut: r.Put, http.MethodPatch: r.Patch, http.MethodDelete: r.Delete} {
		if p == "" {
			continue
		}
		if path != "" {
			return nil, errors.New("want one of post, put, patch and delete")
		}
		e.method, path = method, p
	}
	if path == "" {
		return nil, errors.New(`want one of post, put, patch and delete, with a path such as "/authorizations"`)
	}
	var problems []error
	before, query, hasQuery := cutQuery(path)
	var err error
	if e.path, err = parseTemplate(before); err == nil && hasQuery {
		e.query, err = parseTemplate(query)
	}
	problems = append(problems, err)
	if err == nil {
		problems = append(problems, e.checkPath())
	}
	if r.Body != nil && r.Form != nil {
		problems = append(problems, errors.New("want body or form, not both"))
	}
	if r.Body != nil {
		value, err := readValue(r.Body)
		if err == nil {
			e.body, err = parseBody(value)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("body: %w", err))
		}
	}
	e.form = make(map[string]template, len(r.Form))
	for name, text := range r.Form {
		if e.form[name], err = parseTemplate(text); err != nil {
			problems = append(problems, fmt.Errorf("form: %s: %w", name, err))
		}
	}
	for path := range e.names { // it has no headers yet
		if path[0] == "token" {
			problems = append(problems, errors.New("{{token}} belongs into a header: services log the rest"))
		}
	}
	own, err := readHeaders(r.Headers)
	e.headers = maps.Clone(shared)
	maps.Copy(e.headers, own)
	return e, errors.Join(append(problems, err, r.checkAnswers(of))...)
}

// cutQuery cuts a path before its question mark, which stays with the query.
func cutQuery(path string) (before, query string, found bool) {
	i := strings.IndexByte(path, '?')
	if i < 0 {
		return path, "", false
	}
	return path[:i], path[i:], true
}

// checkPath makes the path of a request once, so that no branch meets its mistakes.
func (e *endpoint) checkPath() error {
	v := &values{draft: true}
	sample := template{}
	for _, p := range append(slices.Clone(e.path), e.query...) {
		if p.path != nil {
			p = part{text: "x"}
		}
		sample = append(sample, p)
	}
	text, err := sample.text(v, asItIs)
	if err != nil {
		return err
	}
	u, err := url.ParseRequestURI(text)
	if err != nil || !strings.HasPrefix(text, "/") || strings.HasPrefix(text, "//") || strings.Contains(text, "#") || u.Host != "" {
		return fmt.Errorf(`%q: want a path below the url, such as "/authorizations"`, text)
	}
	return nil
}

// checkAnswers refuses status codes that would say nothing, or the contrary.
func (r Request) checkAnswers(of string) error {
	var problems []error
	for _, list := range []struct {
		name  string
		codes []int
		in    []string
	}{{"no", r.No, []string{"prepare"}}, {"retry", r.Retry, []string{"prepare"}}, {"lost", r.Lost, []string{"commit"}}, {"gone", r.Gone, []string{"commit", "abort"}}} {
		if len(list.codes) > 0 && !slices.Contains(list.in, of) {
			problems = append(problems, fmt.Errorf("%s: belongs to %s", list.name, strings.Join(list.in, " and ")))
		}
		for _, code := range list.codes {
			if code < 400 || code > 499 {
				problems = append(problems, fmt.Errorf("%s: %d, want status codes of 400 to 499: others don't say that nothing was done", list.name, code))
			}
			if unheard(code) {
				problems = append(problems, fmt.Errorf("%s: %d does not say what an earlier request with the same key has done: leave it out, and decree asks again", list.name, code))
			}
		}
	}
	if len(r.Returns) > 0 && of != "prepare" {
		problems = append(problems, errors.New("returns: belongs to prepare"))
	}
	return errors.Join(problems...)
}

// unheard reports a status code with which a request is turned away before its key is looked at.
// Taken for a no, it would end the abort of something that is reserved.
func unheard(code int) bool {
	return slices.Contains([]int{
		http.StatusUnauthorized, http.StatusProxyAuthRequired, http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests,
	}, code)
}

// names are the values that a request needs.
func (e *endpoint) names(yield func([]string) bool) {
	each := func(t template) bool {
		for _, p := range t {
			if p.path != nil && !yield(p.path) {
				return false
			}
		}
		return true
	}
	if !each(e.path) || !each(e.query) || !eachTemplate(e.body, each) {
		return
	}
	for _, named := range []map[string]template{e.form, e.headers} {
		for _, name := range slices.Sorted(maps.Keys(named)) {
			if !each(named[name]) {
				return
			}
		}
	}
}

func eachTemplate(b body, each func(template) bool) bool {
	switch b := b.(type) {
	case template:
		return each(b)
	case []body:
		return !slices.ContainsFunc(b, func(item body) bool { return !eachTemplate(item, each) })
	case map[string]body:
		for _, name := range slices.Sorted(maps.Keys(b)) {
			if !eachTemplate(b[name], each) {
				return false
			}
		}
	}
	return true
}

// shortKeys is where a registration is warned of: decree repeats a request for as long as a
// participant is away, which may be a day.
const shortKeys = 24 * time.Hour
