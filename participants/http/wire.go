package httpparticipant

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// The types with JSON tags in this package match the bodies in openapi.yaml field by field. A test
// checks this.

// voteAnswer is the response to a prepare. At most one result field is set. Reason and Retry are
// set only if the vote is abort.
type voteAnswer struct {
	Vote         string          `json:"vote"`
	Result       json.RawMessage `json:"result,omitempty"`
	ResultBase64 string          `json:"result_base64,omitempty"`
	Reason       string          `json:"reason,omitempty"`
	Retry        bool            `json:"retry,omitempty"`
}

type statusAnswer struct {
	Status string `json:"status"`
}

type heuristicAnswer struct {
	Heuristic string `json:"heuristic"`
	Detail    string `json:"detail,omitempty"`
}

type errorAnswer struct {
	Error  string `json:"error"`
	Detail string `json:"detail,omitempty"`
}

// recoverAnswer is one page. The last one has no next cursor.
type recoverAnswer struct {
	Branches   []preparedBranch `json:"branches"`
	NextCursor string           `json:"next_cursor,omitempty"`
}

type preparedBranch struct {
	TxID   string `json:"txid"`
	Branch int    `json:"branch"`
}

// These are the protocol's field names and values. They must never be removed or change their
// meaning.
const (
	fieldVote      = "vote"
	fieldStatus    = "status"
	fieldHeuristic = "heuristic"
	fieldError     = "error"

	voteCommit   = "commit"
	voteReadOnly = "read_only"
	voteAbort    = "abort"

	statusUnknown   = "unknown"
	statusPrepared  = "prepared"
	statusCommitted = "committed"
	statusAborted   = "aborted"

	heuristicCommit = "commit"
	heuristicAbort  = "abort"
	heuristicHazard = "hazard"

	// The coordinator interprets only errorStaleEpoch. The others are informational.
	errorStaleEpoch      = "stale_epoch"
	errorInvalid         = "invalid_request"
	errorUnauthenticated = "unauthenticated"
	errorUnsupported     = "unsupported"
	errorUnavailable     = "unavailable"
	errorInternal        = "internal"
)

// operation is the name of a protocol operation, and also its path below the service's URL.
type operation string

const (
	opPrepare operation = "prepare"
	opCommit  operation = "commit"
	opAbort   operation = "abort"
	opStatus  operation = "status"
	opRecover operation = "recover"
)

const contentType = "application/json"

// encode encodes a body as JSON. It does not escape HTML, because no browser reads the result.
func encode(body any) ([]byte, error) {
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	err := enc.Encode(body)
	return text.Bytes(), err
}

// object holds the raw fields of a JSON object.
type object map[string]json.RawMessage

// readObject parses a body that is one JSON object. A duplicate field is an error, because JSON
// parsers disagree on which value wins.
func readObject(body []byte) (object, error) {
	o := object{}
	return o, input.EachField(body, func(name string, value []byte) error {
		o[name] = value
		return nil
	})
}

// text returns the value of a string field, and whether the field is present.
func (o object) text(name string) (text string, there bool, err error) {
	raw, there := o[name]
	if !there {
		return "", false, nil
	}
	if !strings.HasPrefix(string(raw), `"`) {
		return "", true, fmt.Errorf("field %q is not a string", name)
	}
	return text, true, json.Unmarshal(raw, &text)
}

// maxName bounds a quoted name from the other side.
const maxName = 64

// clean makes text from the peer safe for terminals and logs. The result is valid UTF-8 of at most
// limit bytes. Unprintable characters, such as line feeds and bidirectional controls, are escaped.
func clean(s string, limit int) string {
	var b strings.Builder
	for _, r := range s { // Invalid UTF-8 becomes U+FFFD.
		piece := string(r)
		if !unicode.IsPrint(r) && !unicode.Is(unicode.Zs, r) {
			piece = strings.Trim(strconv.QuoteRuneToASCII(r), "'")
		}
		if b.Len()+len(piece) > limit {
			break
		}
		b.WriteString(piece)
	}
	return b.String()
}

// cleanReason cleans s and truncates it to the maximum length of a reason.
func cleanReason(s string) string { return clean(s, txn.MaxReasonDetail) }

// afterColon appends a service's text to an error, if there is one.
func afterColon(text string) string {
	if text == "" {
		return ""
	}
	return ": " + participants.Quote(cleanReason(text))
}
