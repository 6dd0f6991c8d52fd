package service_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/service"
)

func TestRejectionReturnsTheChosenFields(t *testing.T) {
	const settings = `"prepare": {"post": "/hold", "no": [402], "expect": {"ok": true}, "values": {"code": "headers['x-code']"},
		"returns": ["id", "code?", "error.message?"]}, "abort": {"post": "/void/{{result.id}}"}`
	for response, want := range map[string]string{
		`402 {"error": {"message": "Declined", "card": "4242"}}` + "\nX-Code: 51": `{"code":"51","error":{"message":"Declined"}}`,
		`200 {"ok": false, "id": "h1"}`:                                           `{"id":"h1"}`,
		`200 {"error": {"message": "Try later"}}`:                                 `{"error":{"message":"Try later"}}`,
		`402 {"error": {"message": "` + strings.Repeat("x", 5000) + `"}}`:         "",
		"402 not JSON": "",
	} {
		s, b := startScript(t, response), branch("")
		for range 2 { // a new leader votes from the record
			if v, err := s.open(t, settings).Prepare(t.Context(), b); err != nil || v.Reason == "" || v.Values != want || s.targets() != "/hold" {
				t.Errorf("%.60s: got %.300v and %v after %s, want the values %s", response, v, err, s.targets(), want)
			}
		}
	}
}

func TestOversizedResponseCountsByItsStatusUnlessARuleReadsTheBody(t *testing.T) {
	large := ` {"sent": true, "echo": "` + strings.Repeat("x", 300_000) + `"}`
	for _, c := range []struct{ rules, status, want string }{
		{`"gone": [404]`, "200", "done"},
		{`"ok_if": "status == 200"`, "200", "done"},
		{`"expect": {"sent": true}`, "200", "hazard"},
		{`"pending_if": "body.busy"`, "200", "hazard"},
		{`"gone_if": "text.contains('sent')"`, "400", "undeliverable"},
	} {
		p := startScript(t, c.status+large).open(t, `"without_keys": "at-least-once", "commit": {"post": "/send", `+c.rules+`}`)
		if err := p.Commit(t.Context(), branch("")); ending(err) != c.want {
			t.Errorf("%s: got %s (%v), want %s", c.rules, ending(err), err, c.want)
		}
	}
}

func TestPayloadKeepsItsKeyOrder(t *testing.T) {
	const payload = `{"type": "a<b", "items": [{"z": 1.0, "a": 10.50}], "b": null}`
	for _, c := range []struct {
		body, want string
		legacy     bool
	}{
		{`"{{payload}}"`, `{"type":"a<b","items":[{"z":1,"a":10.50}],"b":null}`, false},
		{`{"item": "{{payload.items[0]}}"}`, `{"item":{"z":1,"a":10.50}}`, false},
		{`"{{payload}}"`, `{"b":null,"items":[{"a":10.50,"z":1}],"type":"a<b"}`, true}, // as an older node repeats it
	} {
		s, b := startScript(t, "200"), branch(payload)
		b.Legacy = c.legacy
		if err := s.open(t, `"commit": {"post": "/send", "body": `+c.body+`}`).Commit(t.Context(), b); err != nil || s.seen()[0].body != c.want {
			t.Errorf("got %v and %v, want %s", err, s.seen(), c.want)
		}
	}
}

func TestTokenInAURLIsSentAndNeverShown(t *testing.T) {
	t.Setenv("HOOK", "T01/s3cret?&part")
	s, b := startScript(t, `404 no /hooks/T01/s3cret%3F&part, "T01\/s3cret?&part" or T01%2Fs3cret%3F%26part`), branch("")
	p := s.open(t, `"token": "env:HOOK", "commit": {"post": "/hooks/{{token}}?sig={{token}}"}`)
	err := p.Commit(t.Context(), b)
	if r := s.seen()[0]; r.target != "/hooks/T01/s3cret%3F&part?sig=T01%2Fs3cret%3F%26part" || r.header.Get("Authorization") != "" {
		t.Errorf("the request was %v", r)
	}
	if shown := err.Error() + p.(participants.Describer).Describe(0, b) + string(b.Journal.Last()); strings.Contains(shown, "s3cret") {
		t.Errorf("the token is in %s", shown)
	}
}

func TestMalformedResponseDoesNotShowTheToken(t *testing.T) {
	t.Setenv("HOOK", "s3cret")
	err := startScript(t, "echo").open(t, `"token": "env:HOOK", "commit": {"post": "/{{token}}"}`).Commit(t.Context(), branch(""))
	if text := fmt.Sprint(err); !strings.Contains(text, "malformed") || strings.Contains(text, "s3cret") {
		t.Errorf("got %s", text)
	}
}

func TestLocationCannotStoreATokenFromThePath(t *testing.T) {
	err := service.Driver{}.Check([]byte(`{"url": "https://a.example", "keeps_keys": "24h", "token": "env:T",
		"prepare": {"post": "/{{token}}/holds"}, "abort": {"delete": "{{location}}"}}`))
	if err == nil || !strings.Contains(err.Error(), "could contain the token") {
		t.Errorf("got %v", err)
	}
}

func TestRedactedErrorsHaveNoPayload(t *testing.T) {
	for _, response := range []string{
		`400 {"error": "» ann is unknown"}`, `200 {"state": "ann"}`, `410 {"to": "ann"}`, "302\nLocation: /login?next=ann", "echo",
		`400 {"pad": "` + strings.Repeat("ann ", 100) + `"}`,
	} {
		p := startScript(t, response).open(t, `"commit": {"post": "/to/{{payload.to}}", "expect": {"state": "sent"}, "lost_if": "body.to != ''"}`)
		err := p.Commit(t.Context(), branch(`{"to": "ann"}`))
		if err == nil || !strings.Contains(err.Error(), "ann") {
			t.Fatalf("%s: an operator sees %v", response, err)
		}
		for end := range len(err.Error()) + 1 { // the coordinator truncates long errors
			if logged := participants.Redact(err.Error()[:end]); strings.Contains(logged, "ann") {
				t.Fatalf("the log would get %s", logged)
			}
		}
	}
}
