package service

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	httpparticipant "github.com/decree-tx/decree/participants/http"
)

// answer is the service's. As an error it says nothing certain.
type answer struct {
	httpparticipant.Answer
	to    string // the operation
	token string // which it may quote
}

func (a answer) done() bool { return a.Status >= 200 && a.Status <= 299 }

// expected reports whether the answer has certain fields.
func (a answer) expected(fields map[string]string) bool {
	if len(fields) == 0 {
		return true
	}
	value, err := readValue(a.Body)
	if err != nil {
		return false
	}
	for name, want := range fields {
		found, err := (&values{result: value}).lookup(append([]string{"result"}, strings.Split(name, ".")...))
		if err != nil {
			return false
		}
		if text, err := textOf(found); err != nil || text != want {
			return false
		}
	}
	return true
}

// shownAnswer bounds what people are shown of an answer.
const shownAnswer = 200

func (a answer) String() string {
	text := strings.Join(strings.FieldsFunc(strings.ToValidUTF8(string(a.Body), "?"), func(r rune) bool { return !strconv.IsPrint(r) }), " ")
	if a.token != "" {
		text = strings.ReplaceAll(text, a.token, "{{token}}")
	}
	if len(text) > shownAnswer {
		text = strings.ToValidUTF8(text[:shownAnswer], "") + "…"
	}
	s := fmt.Sprintf("the service answered %s with %d %s", a.to, a.Status, http.StatusText(a.Status))
	if text != "" {
		s += ": " + text
	}
	return s
}

func (a answer) Error() string { return a.String() }

// result keeps of an answer what the end of the branch needs, and what the client is to know. It fails
// where no commit could be made of that.
func (s *service) result(a answer, v *values) (_ string, err error) {
	if len(s.results) == 0 {
		return "", nil
	}
	if v.result, err = readValue(a.Body); err != nil {
		return "", fmt.Errorf("it is no JSON: %w", err)
	}
	if s.commit != nil {
		if _, err := s.commit.request(v); err != nil {
			return "", err
		}
	}
	kept := map[string]any{}
	for _, path := range s.results {
		value, err := v.lookup(append([]string{"result"}, path...))
		if err != nil {
			return "", err
		}
		at := kept
		for _, field := range path[:len(path)-1] {
			next, ok := at[field].(map[string]any)
			if !ok {
				next = map[string]any{}
				at[field] = next
			}
			at = next
		}
		at[path[len(path)-1]] = value
	}
	text, err := json.Marshal(kept)
	return string(text), err
}
