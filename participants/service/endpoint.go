package service

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	httpparticipant "github.com/decree-tx/decree/participants/http"
)

// endpoint is a parsed Request.
type endpoint struct {
	Request
	rules
	op        string
	method    string
	base      string   // the path of the service's URL
	path      template // up to the query
	query     template // with its question mark
	body      body
	form      map[string]template
	headers   headers
	keyHeader string // empty if no key is sent
}

// read compiles a request, except for its expressions. of names its operation.
func (r Request) read(of string, shared headers) (*endpoint, error) {
	e := &endpoint{Request: r, op: of}
	var path string
	for method, p := range map[string]string{http.MethodGet: r.Get, http.MethodPost: r.Post, http.MethodPut: r.Put, http.MethodPatch: r.Patch, http.MethodDelete: r.Delete} {
		if p == "" {
			continue
		}
		if path != "" {
			return nil, errors.New("set only one of post, put, patch and delete")
		}
		e.method, path = method, p
	}
	if path == "" {
		return nil, errors.New(`set one of post, put, patch and delete to a path such as "/authorizations"`)
	}
	var problems []error
	if r.Get != "" && (of != opLookup && of != opPrepare || r.Body != nil || r.Form != nil) {
		problems = append(problems, errors.New("get: allowed only in lookup and prepare, and without a body or form"))
	}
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
		problems = append(problems, errors.New("set either body or form, not both"))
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
	if (&endpoint{body: e.body, form: e.form}).uses("token") {
		problems = append(problems, errors.New("{{token}} is allowed only in a header, a path or a query, because services often store and return a body"))
	}
	own, err := readHeaders(r.Headers)
	e.headers = maps.Clone(shared)
	maps.Copy(e.headers, own)
	return e, errors.Join(append(problems, err, r.checkAnswers(of))...)
}

// cutQuery cuts a path before its question mark, which stays with the query.
func cutQuery(path string) (before, query string, found bool) {
	for i, c := range path {
		inPlaceholder := strings.LastIndex(path[:i], "{{") > strings.LastIndex(path[:i], "}}")
		if c == '?' && !inPlaceholder {
			return path[:i], path[i:], true
		}
	}
	return path, "", false
}

// checkPath builds the path with sample values, so that errors are found at registration instead of
// in a transaction.
func (e *endpoint) checkPath() error {
	v := &values{draft: true}
	sample := template{}
	for i, p := range append(slices.Clone(e.path), e.query...) {
		switch {
		case p.optional && i < len(e.path):
			return errors.New("a placeholder in a path cannot be optional, because that would change the endpoint")
		case p.is("location") && i > 0:
			return errors.New(`{{location}} must begin the path, as in "{{location}}/confirm"`)
		case p.is("location"):
			p = part{text: "/x"}
		case p.path != nil:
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
		return fmt.Errorf(`%q: expected a path relative to the url, such as "/authorizations"`, text)
	}
	return nil
}

// checkAnswers rejects status codes that cannot prove the outcome that they are listed for.
func (r Request) checkAnswers(of string) error {
	var problems []error
	for _, list := range []struct {
		name  string
		codes []int
		in    []string
	}{{"no", r.No, []string{"prepare", "lookup"}}, {"retry", r.Retry, []string{"prepare"}}, {"lost", r.Lost, []string{"commit"}}, {"gone", r.Gone, []string{"commit", "abort"}}} {
		if len(list.codes) > 0 && !slices.Contains(list.in, of) {
			problems = append(problems, fmt.Errorf("%s: allowed only in %s", list.name, strings.Join(list.in, " and ")))
		}
		for _, code := range list.codes {
			if code < 400 || code > 499 {
				problems = append(problems, fmt.Errorf("%s: %d is not a status code from 400 to 499; other codes do not guarantee that the request had no effect (to classify by the body, use %[1]s_if)", list.name, code))
			}
			if precedesKeyCheck(code) {
				problems = append(problems, fmt.Errorf("%s: %d does not reveal the outcome of an earlier request with the same key: remove it, and decree will retry on that code", list.name, code))
			}
		}
	}
	if len(r.Returns) > 0 && of != "prepare" {
		problems = append(problems, errors.New("returns: allowed only in prepare"))
	}
	if len(r.Values) > 0 && of != opPrepare && of != opLookup {
		problems = append(problems, errors.New("values: allowed only in prepare and lookup"))
	}
	if r.SafeWithoutPrepare && of != opAbort {
		problems = append(problems, errors.New("safe_without_prepare: allowed only in abort"))
	}
	return errors.Join(problems...)
}

// precedesKeyCheck reports whether a service can return code without checking the idempotency
// key. Treating such a code as a no vote could complete an abort while a reservation still
// exists.
func precedesKeyCheck(code int) bool {
	return slices.Contains([]int{
		http.StatusUnauthorized, http.StatusProxyAuthRequired, http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests,
	}, code)
}

// describesSuccess reports whether the registration says which 2xx responses are a success.
func (e *endpoint) describesSuccess() bool { return len(e.Expect) > 0 || e.OKIf != "" }

// needsResult reports whether the request requires a value from the response to prepare.
func (e *endpoint) needsResult() bool {
	return slices.ContainsFunc(slices.Collect(e.placeholders), func(p part) bool { return p.inResult() != nil && !p.optional })
}

// safeWithoutPrepare reports whether an abort can be sent without knowing that the prepare took
// effect. An undo that only repeats the payload, such as a credit of its amount, cannot.
func (e *endpoint) safeWithoutPrepare() bool {
	return !e.needsResult() && (e.SafeWithoutPrepare || e.uses("prepare_key"))
}

// uses reports whether the request has a placeholder with the given root.
func (e *endpoint) uses(root string) bool {
	return slices.ContainsFunc(slices.Collect(e.placeholders), func(p part) bool { return p.is(root) })
}

func (e *endpoint) tokenInURL() bool { return e.path.hasToken() || e.query.hasToken() }

// placeholders yields the placeholders of a request.
func (e *endpoint) placeholders(yield func(part) bool) {
	each := func(t template) bool {
		for _, p := range t {
			if p.path != nil && !yield(p) {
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

// request builds a request by filling in the endpoint's placeholders.
func (e *endpoint) request(v *values) (r httpparticipant.Request, err error) {
	inPath, inQuery, inForm := *v, *v, *v
	if inForm.written = nil; v.token != tokenPlaceholder {
		inPath.token, inQuery.token = tokenInPath(v.token), url.QueryEscape(v.token)
	}
	path, err := e.path.text(&inPath, asSegment)
	if err != nil {
		return r, err
	}
	query, err := e.query.text(&inQuery, asQuery)
	if err != nil {
		return r, err
	}
	if len(e.path) == 0 || !e.path[0].is("location") {
		path = e.base + path
	}
	r = httpparticipant.Request{Method: e.method, Path: path + query, Header: http.Header{"Accept": {"application/json"}}}
	switch {
	case e.Body != nil:
		value, err := fill(e.body, v)
		if err != nil {
			return r, err
		}
		r.Header.Set("Content-Type", "application/json")
		if r.Body, err = writeValue(value); err != nil {
			return r, err
		}
	case e.Form != nil:
		form := make(url.Values, len(e.form))
		// In reverse order, metadata[order] is set before metadata, whose values then cannot replace it.
		for _, name := range slices.Backward(slices.Sorted(maps.Keys(e.form))) {
			if e.form[name].omitted(v) {
				continue
			}
			value, err := fill(e.form[name], &inForm)
			if err == nil {
				err = addToForm(form, name, value)
			}
			if err != nil {
				return r, err
			}
		}
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Body = []byte(form.Encode())
	}
	r.HasToken = e.headers.haveToken() || e.tokenInURL()
	if err := e.headers.fill(r.Header, v); err != nil {
		return r, err
	}
	if e.keyHeader != "" && e.op != opLookup && e.Get == "" { // a key would make the service repeat an earlier "not found"
		r.Header.Set(e.keyHeader, v.key)
	}
	return r, nil
}
