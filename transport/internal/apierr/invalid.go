package apierr

import (
	"fmt"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

// violation describes one invalid field of a request.
type violation struct {
	reason string
	field  string
	text   string
}

// Invalid lists all violations in a request. The first one determines the reason.
type Invalid []violation

func (e Invalid) Error() string {
	texts := make([]string, len(e))
	for i, v := range e {
		texts[i] = v.field + ": " + v.text
	}
	return strings.Join(texts, "; ")
}

// maxViolations keeps the error about a long list small. It allows for several in every branch.
const maxViolations = 4 * txn.MaxBranches

// InvalidField returns the error for a request with one violation.
func InvalidField(reason, field, text string) Invalid { return Invalid{{reason, field, text}} }

// Add records a violation. field is named as in the .proto, such as branches[2].participant.
func (e *Invalid) Add(reason, field, format string, args ...any) {
	if len(*e) >= maxViolations {
		return
	}
	*e = append(*e, violation{reason: reason, field: field, text: fmt.Sprintf(format, args...)})
}

// Err returns nil if there are no violations.
func (e Invalid) Err() error {
	if len(e) == 0 {
		return nil
	}
	return e
}
