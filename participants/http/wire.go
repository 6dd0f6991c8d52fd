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

// The types of this package that have JSON tags are the bodies of openapi.yaml,
// field by field; a test holds the two together.

// voteAnswer has at most one of the results, and a reason and retry only where the vote is abort.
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

// The words of the wire. None is ever taken away, and none changes its meaning.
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

	// The one error that has a meaning, and those for people.
	errorStaleEpoch      = "stale_epoch"
	errorInvalid         = "invalid_request"
	errorUnauthenticated = "unauthenticated"
	errorUnsupported     = "unsupported"
	errorUnavailable     = "unavailable"
	errorInternal        = "internal"
)

// operation is one of the five, and its path below the service's url.
type operation string

const (
	opPrepare operation = "prepare"
	opCommit  operation = "commit"
	opAbort   operation = "abort"
	opStatus  operation = "status"
	opRecover operation = "recover"
)

const contentType = "application/json"

// encode makes a body. Strings stay as they are: no browser will read them, so
// no "<" need be escaped.
func encode(body any) ([]byte, error) {
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	err := enc.Encode(body)
	return text.Bytes(), err
}

// object is a JSON object's fields as they were written.
type object map[string]json.RawMessage

// readObject reads a body that is one JSON object. A repeated field is an error, because readers
// differ in which one they take.
func readObject(body []byte) (object, error) {
	o := object{}
	return o, input.EachField(body, func(name string, value []byte) error {
		o[name] = value
		return nil
	})
}

// text is the field's string, and whether the field is there.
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

// clean makes a text from the other side safe for terminals and logs: valid UTF-8, at most limit
// bytes, and with escapes for characters that do not print, such as line feeds and those that
// change the direction of writing.
func clean(s string, limit int) string {
	var b strings.Builder
	for _, r := range s { // what is no UTF-8 reads as U+FFFD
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

// forPeople is clean with the bound of a reason.
func forPeople(s string) string { return clean(s, txn.MaxReasonDetail) }

// afterColon appends a service's text to an error, if there is one.
func afterColon(text string) string {
	if text == "" {
		return ""
	}
	return ": " + participants.Quote(forPeople(text))
}
