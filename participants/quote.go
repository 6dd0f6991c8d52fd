package participants

import (
	"regexp"
	"strings"
)

// Quote encloses text from a service or a payload in « and », for use in an error or a reason. Clients and
// operators see the text, but [Redact] keeps it out of logs and traces, because a service can echo a payload.
func Quote(text string) string {
	return "«" + strings.NewReplacer("«", "<<", "»", ">>").Replace(text) + "»"
}

// quoted also matches a quotation whose end was truncated.
var quoted = regexp.MustCompile(`«[^»]*»?`)

// Unquote removes the marks that [Quote] has added, and keeps the text.
func Unquote(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "«", ""), "»", "")
}

// Redact removes the text that [Quote] has marked.
func Redact(text string) string { return quoted.ReplaceAllLiteralString(text, "«…»") }
