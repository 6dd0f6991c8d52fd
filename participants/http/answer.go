package httpparticipant

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file interprets a service's responses. It does no I/O, so that it can be fuzzed. A response
// either matches exactly one that the protocol defines, or becomes an error, which means that the
// outcome is unknown.

// reply is a complete HTTP response.
type reply struct {
	code        int
	contentType string
	body        []byte
}

// answerKey identifies a protocol response by its status code and the name and value of its main
// field. Keys are compared as a whole, so all three must match.
type answerKey struct {
	code  int
	field string
	word  string
}

func (s answerKey) String() string {
	return fmt.Sprintf("%d %s %q", s.code, s.field, clean(s.word, maxName))
}

// answer is a parsed response: its key, its human-readable text and its body.
type answer struct {
	answerKey
	text string
	body object
}

// answerFields lists the possible main fields of a response, each with the field that holds its
// human-readable text.
var answerFields = [...]struct{ field, text string }{
	{fieldVote, "reason"},
	{fieldStatus, "detail"},
	{fieldHeuristic, "detail"},
	{fieldError, "detail"},
}

// vote parses the response to a prepare.
func (r reply) vote() (participants.Vote, error) {
	a, err := r.answer()
	if err != nil {
		return participants.Vote{}, err
	}
	switch a.answerKey {
	case answerKey{http.StatusOK, fieldVote, voteCommit}:
		return a.withResult(participants.Yes())
	case answerKey{http.StatusOK, fieldVote, voteReadOnly}:
		return a.withResult(participants.ReadOnly())
	case answerKey{http.StatusConflict, fieldVote, voteAbort}:
		no := participants.No("%s", cleanReason(a.text))
		if retry, there := a.body["retry"]; there {
			if err := json.Unmarshal(retry, &no.Retry); err != nil {
				return participants.Vote{}, errors.New(`field "retry" must be true or false`)
			}
		}
		return no, nil
	default:
		return participants.Vote{}, fmt.Errorf("%s is not a valid response to prepare", a)
	}
}

// withResult adds the response's result to v, as compact JSON or as raw bytes. null counts as no
// result, because many services write it for an omitted field.
func (a answer) withResult(v participants.Vote) (participants.Vote, error) {
	var value bytes.Buffer
	if raw := a.body["result"]; len(raw) > 0 && string(raw) != "null" {
		if err := json.Compact(&value, raw); err != nil {
			return participants.Vote{}, fmt.Errorf(`field "result": %w`, err)
		}
	}
	text, _, err := a.body.text("result_base64")
	if err != nil {
		return participants.Vote{}, err
	}
	raw, err := base64.StdEncoding.DecodeString(text)
	switch {
	case err != nil:
		return participants.Vote{}, fmt.Errorf(`field "result_base64": %w`, err)
	case len(raw) > 0 && value.Len() > 0:
		return participants.Vote{}, errors.New("the response has both result and result_base64; at most one is allowed")
	}
	return v.With(value.String() + string(raw)), nil
}

// receipt parses the response to a commit or abort. done is the status that means success, and
// against is the heuristic outcome that contradicts the call. For example, a heuristic commit is
// not a valid response to a commit.
func (r reply) receipt(call operation, done, against string) error {
	a, err := r.answer()
	if err != nil {
		return err
	}
	switch a.answerKey {
	case answerKey{http.StatusOK, fieldStatus, done}:
		return nil
	case answerKey{http.StatusConflict, fieldHeuristic, against}, answerKey{http.StatusConflict, fieldHeuristic, heuristicHazard}:
		return &participants.Heuristic{Receipt: heuristicFromWire(a.word), Detail: cleanReason(a.text)}
	default:
		return fmt.Errorf("%s is not a valid response to %s", a, call)
	}
}

// status parses the response to a status request.
func (r reply) status() (participants.Status, error) {
	a, err := r.answer()
	if err != nil {
		return participants.StatusUnknown, r.orUnsupported(err)
	}
	switch a.answerKey {
	case answerKey{http.StatusOK, fieldStatus, statusUnknown}:
		return participants.StatusUnknown, nil
	case answerKey{http.StatusOK, fieldStatus, statusPrepared}:
		return participants.StatusPrepared, nil
	case answerKey{http.StatusOK, fieldStatus, statusCommitted}:
		return participants.StatusCommitted, nil
	case answerKey{http.StatusOK, fieldStatus, statusAborted}:
		return participants.StatusAborted, nil
	default:
		return participants.StatusUnknown, fmt.Errorf("%s is not a valid branch status", a)
	}
}

// page parses one page of prepared branches and the cursor of the next page. The cursor is empty on
// the last page.
func (r reply) page(cluster string) ([]participants.Branch, string, error) {
	if r.code != http.StatusOK {
		return nil, "", r.orUnsupported(r.refusal())
	}
	o, err := r.object()
	if err != nil {
		return nil, "", err
	}
	// A missing list is an error, because treating it as empty could hide prepared branches.
	var listed []preparedBranch
	if err := json.Unmarshal(o["branches"], &listed); err != nil || listed == nil {
		return nil, "", errors.New(`the response has no "branches" list`)
	}
	next, _, err := o.text("next_cursor")
	if err != nil {
		return nil, "", err
	}
	if len(next) > maxCursor {
		return nil, "", fmt.Errorf("the cursor is %d bytes; the limit is %d", len(next), maxCursor)
	}
	branches := make([]participants.Branch, len(listed))
	for i, l := range listed {
		if branches[i], err = (branchRequest{Cluster: cluster, TxID: l.TxID, Branch: l.Branch}).branch(); err != nil {
			return nil, "", fmt.Errorf("the service listed an invalid branch: %w", err)
		}
	}
	return branches, next, nil
}

// answer parses a response, which must have exactly one of the answerFields.
func (r reply) answer() (answer, error) {
	if r.code != http.StatusOK && r.code != http.StatusConflict {
		return answer{}, r.refusal()
	}
	a, err := r.parseAnswer()
	if err != nil {
		return answer{}, fmt.Errorf("HTTP %d with %w", r.code, err)
	}
	if a.answerKey == (answerKey{http.StatusConflict, fieldError, errorStaleEpoch}) {
		return answer{}, fmt.Errorf("%w%s", participants.ErrStaleEpoch, afterColon(a.text))
	}
	return a, nil
}

func (r reply) parseAnswer() (answer, error) {
	o, err := r.object()
	if err != nil {
		return answer{}, err
	}
	var found []answer
	for _, s := range answerFields {
		word, there, err := o.text(s.field)
		if err != nil {
			return answer{}, err
		}
		if !there {
			continue
		}
		text, _, err := o.text(s.text)
		if err != nil {
			return answer{}, err
		}
		found = append(found, answer{answerKey{r.code, s.field, word}, text, o})
	}
	if len(found) != 1 {
		return answer{}, fmt.Errorf("a body that has %d of the fields vote, status, heuristic and error; expected exactly one", len(found))
	}
	return found[0], nil
}

// object parses the body if its content type is JSON. The check keeps a proxy's error page from
// being mistaken for the service's response.
func (r reply) object() (object, error) {
	if kind, _, err := mime.ParseMediaType(r.contentType); err != nil || kind != contentType {
		return nil, fmt.Errorf("content type %q; expected %s", clean(r.contentType, maxName), contentType)
	}
	o, err := readObject(r.body)
	if err != nil {
		return nil, fmt.Errorf("an invalid body: %w", err)
	}
	return o, nil
}

// refusal returns the error for a status code that the protocol does not define. It includes the
// usual cause and any text from the service.
func (r reply) refusal() error {
	text := fmt.Sprintf("HTTP %d", r.code)
	if hint := hintFor(r.code); hint != "" {
		text += ": " + hint
	}
	if a, err := r.parseAnswer(); err == nil && a.field == fieldError {
		text += fmt.Sprintf(" (%s%s)", clean(a.word, maxName), afterColon(a.text))
	}
	return errors.New(text)
}

func hintFor(code int) string {
	switch {
	case code/100 == 3:
		return "decree does not follow redirects: register the service's final URL"
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return "the service denied access: check that it accepts the participant's token and certificate"
	case code == http.StatusProxyAuthRequired:
		return "the proxy denied access: check the proxy settings in the node's environment"
	case code == http.StatusNotFound, code == http.StatusMethodNotAllowed:
		return "endpoint not found: check the path in the participant's url"
	case code == http.StatusRequestEntityTooLarge:
		return "the payload is too large for the service"
	case code == http.StatusBadRequest, code == http.StatusUnsupportedMediaType, code == http.StatusUnprocessableEntity:
		return "the service rejected the request as invalid: check that the url points to a participant endpoint"
	case code == http.StatusTooManyRequests, code == http.StatusServiceUnavailable:
		return "the service is too busy"
	default:
		return ""
	}
}

// orUnsupported adds errors.ErrUnsupported to err if the status code means that the service has no
// such route. It is used only for the optional operations.
func (r reply) orUnsupported(err error) error {
	switch r.code {
	case http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return fmt.Errorf("%w by the service: %w", errors.ErrUnsupported, err)
	default:
		return err
	}
}

func heuristicFromWire(word string) txn.Receipt {
	switch word {
	case heuristicCommit:
		return txn.HeuristicCommit
	case heuristicAbort:
		return txn.HeuristicAbort
	default:
		return txn.HeuristicHazard
	}
}

func heuristicToWire(r txn.Receipt) (word string, ok bool) {
	switch r {
	case txn.HeuristicCommit:
		return heuristicCommit, true
	case txn.HeuristicAbort:
		return heuristicAbort, true
	case txn.HeuristicHazard:
		return heuristicHazard, true
	default:
		return "", false
	}
}
