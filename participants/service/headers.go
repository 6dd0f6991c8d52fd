package service

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// headers holds a registration's header templates by canonical name.
type headers map[string]template

// readHeaders compiles headers.
func readHeaders(texts map[string]string) (headers, error) {
	h := make(headers, len(texts))
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		t, err := readHeader(name, texts[name])
		if err != nil {
			problems = append(problems, fmt.Errorf("headers: %w", err))
		}
		h[http.CanonicalHeaderKey(name)] = t
	}
	return h, errors.Join(problems...)
}

func readHeader(name, text string) (template, error) {
	if err := checkHeaderName(name); err != nil {
		return nil, err
	}
	t, err := parseTemplate(text)
	secret := slices.Contains([]string{"Authorization", "Proxy-Authorization", "Cookie", "Api-Key", "X-Api-Key"}, http.CanonicalHeaderKey(name))
	if secret && !t.hasToken() {
		return nil, fmt.Errorf("%s would be stored in decree's log and backups: set token, and use {{token}} here", name)
	}
	if _, invalid := asHeader(text); err == nil && invalid != nil {
		err = fmt.Errorf("the value %w", errNotInHeader) // It may be a secret.
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return t, nil
}

func checkHeaderName(name string) error {
	if name == "" || strings.ContainsFunc(name, notInName) {
		return fmt.Errorf("invalid header name %q", name)
	}
	return nil
}

// notInName reports whether r is not allowed in a header name (RFC 9110).
func notInName(r rune) bool {
	return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && !strings.ContainsRune("!#$%&'*+-.^_`|~", r)
}

// haveToken reports whether a header contains {{token}}, in which case no bearer token is sent.
func (h headers) haveToken() bool {
	for _, t := range h {
		if t.hasToken() {
			return true
		}
	}
	return false
}

// fill sets the headers of a request.
func (h headers) fill(to http.Header, v *values) error {
	for name, t := range h {
		if t.omitted(v) {
			continue
		}
		text, err := t.text(v, asHeader)
		if err != nil {
			return err
		}
		to.Set(name, text)
	}
	return nil
}
