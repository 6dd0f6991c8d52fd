package participants

import (
	"regexp"
	"strings"
)

// Quote encloses text from a service or a payload in « and », for use in an error or a reason. Clients and
// operators see the text, but [WithoutQuotes] keeps it out of the log, because a service can echo a payload.
func Quote(text string) string {
	return "«" + strings.NewReplacer("«", "<<", "»", ">>").Replace(text) + "»"
}

// quoted also matches a quotation whose end was truncated.
var quoted = regexp.MustCompile(`«[^»]*»?`)

// WithoutQuotes removes the text that [Quote] has marked.
func WithoutQuotes(text string) string { return quoted.ReplaceAllLiteralString(text, "«…»") }
