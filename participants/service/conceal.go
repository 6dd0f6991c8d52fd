package service

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Any header can hold an API key, so the text that a registration gives for one is never shown. Its placeholders are.

// maskPattern matches what Conceal writes.
var maskPattern = regexp.MustCompile(`\(hidden [0-9a-f]{8}\)`)

// Conceal implements [participants.Concealer]. A mask has 32 bits of the value's hash, which is enough to notice a
// change, and reveals nothing useful about a random key.
func (Driver) Conceal(config map[string]any) {
	for name, value := range config {
		object, _ := value.(map[string]any)
		if !strings.EqualFold(name, "headers") {
			if slices.Contains([]string{opPrepare, opCommit, opAbort, opLookup}, strings.ToLower(name)) {
				Driver{}.Conceal(object)
			}
			continue
		}
		for header, value := range object {
			if text, ok := value.(string); ok && !maskPattern.MatchString(text) {
				t, _ := parseTemplate(text) // An invalid one becomes empty.
				sum := sha256.Sum256([]byte(text))
				object[header] = t.concealed(header, fmt.Sprintf("(hidden %x)", sum[:4])).String()
			}
		}
	}
}

// concealed returns a header's template with mask in place of each text that may be a secret.
func (t template) concealed(header, mask string) template {
	t = slices.Clone(t)
	for i, p := range t {
		if p.maybeSecret(header) {
			t[i].text = mask
		}
	}
	return t
}

func (p part) maybeSecret(header string) bool {
	return p.path == nil && p.text != "Bearer " && p.text != "Basic " &&
		!strings.EqualFold(header, "Content-Type") && !strings.EqualFold(header, "Accept")
}

// concealed returns the headers for a request that is only displayed.
func (h headers) concealed() headers {
	h = maps.Clone(h)
	for name, t := range h {
		h[name] = t.concealed(name, hidden)
	}
	return h
}

// hidden replaces the text of a header in a request or a response that is displayed.
const hidden = "(hidden)"

// hideIn removes the headers' texts from a response, because some services quote a key that they refuse.
func (h headers) hideIn(text string) string {
	for name, t := range h {
		for _, p := range t {
			if !p.maybeSecret(name) {
				continue
			}
			for _, secret := range append([]string{p.text}, strings.Fields(p.text)...) {
				if len(secret) >= minSecretSegment {
					text = strings.ReplaceAll(text, secret, hidden)
				}
			}
		}
	}
	return text
}

// masked returns the names of the headers that have a mask from Conceal instead of a value.
func (p *plan) masked() (names []string) {
	for _, e := range p.endpoints() {
		for name, t := range e.headers {
			if maskPattern.MatchString(t.String()) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
