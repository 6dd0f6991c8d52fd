package apijson

import (
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// This file encodes API messages as JSON. The output matches protojson with .proto field names,
// with three differences:
//   - A response about a transaction starts with a summary.
//   - A branch result that is valid JSON is embedded as JSON, without rounding its numbers.
//   - Zero values are written, so that scripts find "delivered": false, except for omittedIfEmpty.

// omittedIfEmpty lists the fields that only some responses use. They are omitted when empty.
var omittedIfEmpty = map[protoreflect.FullName]bool{
	"decree.v1.AbortReason.no_rerun":             true,
	"decree.v1.AbortReason.retry":                true,
	"decree.v1.AbortReason.values":               true,
	"decree.v1.BeginResponse.branches":           true,
	"decree.v1.BeginResponse.join":               true,
	"decree.v1.BranchSQL.discard":                true,
	"decree.v1.BranchSQL.lock_name":              true,
	"decree.v1.BranchSQL.xid":                    true,
	"decree.v1.BranchSQL.adopt":                  true,
	"decree.v1.BranchSQL.serializable":           true,
	"decree.v1.Branch.result":                    true,
	"decree.v1.CommitResponse.hold_messages":     true,
	"decree.v1.EnlistResponse.result":            true,
	"decree.v1.Result.value":                     true,
	"decree.v1.CheckResponse.warnings":           true,
	"decree.v1.Participant.warnings":             true,
	"decree.v1.ReadResponse.damaged":             true,
	"decree.v1.Result.replayed":                  true,
	"decree.v1.Result.results":                   true,
	"decree.v1.Transaction.labels":               true,
	"decree.v1.Transaction.key":                  true,
	"decree.v1.StatusResponse.access_file_stale": true,
	"decree.v1.Transaction.owner":                true,
	"decree.v1.Result.batch":                     true,
	"decree.v1.Transaction.batch":                true,

	"decree.v1.Branch.resendable":         true,
	"decree.v1.Branch.waits_for_database": true,

	"decree.v1.Branch.waits_for":                    true,
	"decree.v1.GetTimelineResponse.members":         true,
	"decree.v1.GetTimelineResponse.members_partial": true,
	"decree.v1.View.suspended_batches":              true,
}

// resultFields lists the bytes fields that are encoded with resultJSON.
var resultFields = map[protoreflect.FullName]bool{
	"decree.v1.AbortReason.values":              true,
	"decree.v1.Branch.result":                   true,
	"decree.v1.EnlistResponse.result":           true,
	"decree.v1.ReadResponse.ResultsEntry.value": true,
	"decree.v1.Result.ResultsEntry.value":       true,
	"decree.v1.Result.value":                    true,
}

// readPosition is written as a number, so that scripts can compare it. A log index stays far
// below 2^53.
const readPosition protoreflect.FullName = "decree.v1.ReadResponse.position"

// summary holds a transaction's most important facts in readable form. Empty fields are omitted.
type summary struct {
	Outcome  string                    `json:"outcome"` // committed, aborted or undecided
	TxID     string                    `json:"txid,omitzero"`
	State    string                    `json:"state,omitzero"` // empty for a Result, which has no state
	Key      string                    `json:"key,omitzero"`
	Results  map[string]jsontext.Value `json:"results,omitempty"` // by participant
	Value    jsontext.Value            `json:"value,omitzero"`
	Reason   *reasonSummary            `json:"reason,omitzero"` // of an abort
	Damage   string                    `json:"damage,omitzero"`
	Owed     []string                  `json:"owed,omitempty"` // participants that have yet to acknowledge
	Replayed bool                      `json:"replayed,omitzero"`
}

type reasonSummary struct {
	Code        string         `json:"code"`
	Participant string         `json:"participant,omitzero"`
	Detail      string         `json:"detail,omitzero"`
	Retry       bool           `json:"retry"`
	Values      jsontext.Value `json:"values,omitzero"`
	NoRerun     bool           `json:"no_rerun,omitzero"`
}

// summaryOf returns nil for a message that is not about one transaction.
func summaryOf(m proto.Message) *summary {
	switch about := m.(type) {
	case *decreev1.BeginResponse:
		if about.GetResult() == nil {
			return nil
		}
		s := summarizeResult(about.GetResult())
		s.TxID = "" // the response has its own txid field
		return s
	case interface{ GetResult() *decreev1.Result }:
		return summarizeResult(about.GetResult())
	case interface{ GetTransaction() *decreev1.Transaction }:
		t := about.GetTransaction()
		s := summarizeListed(t)
		s.TxID, s.State, s.Key = t.GetTxid(), word(t.GetState()), t.GetKey()
		s.Reason, s.Damage = summarizeReason(t.GetReason()), word(t.GetDamage())
		if _, own := m.(interface{ GetTxid() string }); own {
			s.TxID = ""
		}
		return s
	}
	return nil
}

func summarizeResult(r *decreev1.Result) *summary {
	s := &summary{
		Outcome: OutcomeWord(r.GetOutcome()), TxID: r.GetTxid(),
		Reason: summarizeReason(r.GetReason()), Damage: word(r.GetDamage()), Owed: r.GetOwed().GetParticipants(),
		Replayed: r.GetReplayed(),
	}
	for participant, result := range r.GetResults() {
		s.addResult(participant, result)
	}
	if len(r.GetValue()) > 0 {
		s.Value = resultJSON(r.GetValue())
	}
	return s
}

// summarizeListed returns the summary of a transaction in a list. It shares an object with the
// transaction's own fields, so it does not repeat them.
func summarizeListed(t *decreev1.Transaction) *summary {
	s := &summary{Outcome: OutcomeWord(decreev1.Outcome_OUTCOME_UNSPECIFIED)}
	switch t.GetState() {
	case decreev1.State_STATE_COMMITTING, decreev1.State_STATE_COMMITTED:
		s.Outcome = OutcomeWord(decreev1.Outcome_OUTCOME_COMMITTED)
	case decreev1.State_STATE_ABORTING, decreev1.State_STATE_ABORTED:
		s.Outcome = OutcomeWord(decreev1.Outcome_OUTCOME_ABORTED)
	}
	for _, b := range t.GetBranches() {
		if len(b.GetResult()) > 0 {
			s.addResult(b.GetParticipant(), b.GetResult())
		}
	}
	return s
}

func (s *summary) addResult(participant string, result []byte) {
	if s.Results == nil {
		s.Results = map[string]jsontext.Value{}
	}
	s.Results[participant] = resultJSON(result)
}

func summarizeReason(r *decreev1.AbortReason) *reasonSummary {
	if r == nil {
		return nil
	}
	s := &reasonSummary{Code: word(r.GetCode()), Participant: r.GetParticipant(), Detail: r.GetDetail(), Retry: r.GetRetry(), NoRerun: r.GetNoRerun()}
	if len(r.GetValues()) > 0 {
		s.Values = resultJSON(r.GetValues())
	}
	return s
}

// resultJSON returns a branch's result unchanged if it is valid JSON, and as a base64 string
// otherwise.
func resultJSON(result []byte) jsontext.Value {
	if v := jsontext.Value(result); v.IsValid() {
		return v
	}
	return jsontext.Value(`"` + base64.StdEncoding.EncodeToString(result) + `"`)
}

// OutcomeWord returns "committed", "aborted" or "undecided".
func OutcomeWord(o decreev1.Outcome) string {
	if w := word(o); w != "" {
		return w
	}
	return "undecided"
}

// word returns the short form of an enum value, such as heuristic-commit for
// RECEIPT_HEURISTIC_COMMIT. It returns "" for an unspecified or unknown value.
func word(e protoreflect.Enum) string {
	if v := e.Descriptor().Values().ByNumber(e.Number()); v != nil && v.Number() != 0 {
		return wordOf(v)
	}
	return ""
}

// words caches the result of wordOf for each enum value.
var words sync.Map

func wordOf(v protoreflect.EnumValueDescriptor) string {
	if known, ok := words.Load(v); ok {
		return known.(string)
	}
	zero := v.Parent().(protoreflect.EnumDescriptor).Values().ByNumber(0)
	prefix := strings.TrimSuffix(string(zero.Name()), "UNSPECIFIED")
	word := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(string(v.Name()), prefix)), "_", "-")
	words.Store(v, word)
	return word
}

// Write writes a message on one line, as the HTTP API does.
func Write(m proto.Message) ([]byte, error) {
	w := answerWriter{out: make([]byte, 0, 384)} // room for a typical result
	w.message(m.ProtoReflect(), summaryOf(m))
	if w.err != nil {
		return nil, fmt.Errorf("write %s as JSON: %w", m.ProtoReflect().Descriptor().Name(), w.err)
	}
	return append(w.out, '\n'), nil
}

// answerWriter appends JSON to out. A jsontext.Encoder would spend most of its time on checking
// the structure.
type answerWriter struct {
	out []byte
	err error // the first error
}

// keep takes the result of a function that appends to w.out.
func (w *answerWriter) keep(out []byte, err error) { w.out, w.err = out, cmp.Or(w.err, err) }

func (w *answerWriter) raw(text string) { w.out = append(w.out, text...) }

func (w *answerWriter) quote(text string) { w.keep(jsontext.AppendQuote(w.out, text)) }

// json writes a JSON text without its spaces.
func (w *answerWriter) json(text []byte, err error) {
	w.err = cmp.Or(w.err, err)
	w.keep(jsontext.AppendFormat(w.out, text))
}

// comma starts a member of an object or an array.
func (w *answerWriter) comma() {
	if last := w.out[len(w.out)-1]; last != '{' && last != '[' {
		w.raw(",")
	}
}

func (w *answerWriter) name(name string) {
	w.comma()
	w.quote(name)
	w.raw(":")
}

func (w *answerWriter) message(m protoreflect.Message, s *summary) {
	w.raw("{")
	if s != nil {
		w.summary(s)
	}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if !m.Has(f) && (f.HasPresence() || omittedIfEmpty[f.FullName()]) {
			continue
		}
		w.name(f.TextName())
		switch value := m.Get(f); {
		case f.FullName() == readPosition:
			w.out = strconv.AppendUint(w.out, value.Uint(), 10)
		case f.IsMap():
			w.object(f.MapValue(), value.Map())
		case f.IsList():
			w.array(f, value.List())
		default:
			w.value(f, value)
		}
	}
	w.raw("}")
}

// summary writes the fields of s into the current object.
func (w *answerWriter) summary(s *summary) {
	text, err := json.Marshal(s, json.Deterministic(true))
	if err != nil {
		w.err = cmp.Or(w.err, err)
		return
	}
	w.out = append(w.out, text[1:len(text)-1]...)
}

// object writes a map, whose keys are strings in this API.
func (w *answerWriter) object(of protoreflect.FieldDescriptor, entries protoreflect.Map) {
	values := make(map[string]protoreflect.Value, entries.Len())
	entries.Range(func(key protoreflect.MapKey, value protoreflect.Value) bool {
		values[key.String()] = value
		return true
	})
	w.raw("{")
	for _, key := range slices.Sorted(maps.Keys(values)) {
		w.name(key)
		w.value(of, values[key])
	}
	w.raw("}")
}

func (w *answerWriter) array(f protoreflect.FieldDescriptor, list protoreflect.List) {
	w.raw("[")
	for i := range list.Len() {
		w.comma()
		if value := list.Get(i); f.Message() != nil && f.Message().FullName() == transactionName {
			m := value.Message()
			w.message(m, summarizeListed(m.Interface().(*decreev1.Transaction)))
		} else {
			w.value(f, value)
		}
	}
	w.raw("]")
}

const transactionName protoreflect.FullName = "decree.v1.Transaction"

func (w *answerWriter) value(f protoreflect.FieldDescriptor, value protoreflect.Value) {
	switch f.Kind() {
	case protoreflect.MessageKind:
		if f.Message().ParentFile().Package() == "google.protobuf" {
			w.json(protojson.Marshal(value.Message().Interface()))
		} else {
			w.message(value.Message(), nil)
		}
	case protoreflect.EnumKind:
		if v := f.Enum().Values().ByNumber(value.Enum()); v != nil {
			w.quote(string(v.Name()))
		} else { // from a newer node
			w.out = strconv.AppendInt(w.out, int64(value.Enum()), 10)
		}
	case protoreflect.BytesKind:
		if resultFields[f.FullName()] {
			w.json(resultJSON(value.Bytes()), nil)
		} else {
			w.quote(base64.StdEncoding.EncodeToString(value.Bytes()))
		}
	case protoreflect.BoolKind:
		w.raw(strconv.FormatBool(value.Bool()))
	case protoreflect.Int32Kind:
		w.out = strconv.AppendInt(w.out, value.Int(), 10)
	case protoreflect.Uint32Kind:
		w.out = strconv.AppendUint(w.out, value.Uint(), 10)
	case protoreflect.DoubleKind:
		if number := jsontext.Float(value.Float()); number.Kind() == '0' {
			w.raw(number.String())
		} else { // NaN or infinite
			w.quote(number.String())
		}
	default: // a string, or a number of 64 bits, which JavaScript would round
		w.quote(value.String())
	}
}
