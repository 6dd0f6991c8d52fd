package service_test

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/service"
)

func TestPrepareClassifiesResponses(t *testing.T) {
	tier.From(t, tier.CI)
	many := "200 [" + strings.Repeat("1,", 999) + "1]"
	for name, c := range map[string]struct {
		rules      string
		responses  []string
		kind, want string
	}{
		"typed expect":    {`"expect": {"ok": true, "sum": 10.5, "a[1].b": 2}`, []string{`200 {"ok": true, "sum": 10.50, "a": [0, {"b": 2}]}`}, "yes", ""},
		"wrong field":     {`"expect": {"status": "held"}`, []string{`200 {"pad": "` + strings.Repeat("x", 300) + `", "status": "requires_action"}`}, "no", `status is "requires_action", expected held`},
		"ok_if":           {`"ok_if": "body.a[0].n > 1.5"`, []string{`200 {"a": [{"n": 1}]}`}, "no", "a.0.n is 1, expected body.a[0].n > 1.5"},
		"no_if":           {`"no_if": "body.code.startsWith('E')"`, []string{`200 {"code": "E7"}`}, "no", `(code is "E7")`},
		"missing field":   {`"no_if": "body.code == 'E7'"`, []string{`200 not JSON`}, "yes", ""},
		"retry_if":        {`"retry_if": "headers['x-busy'] == 'yes'"`, []string{"400\nX-Busy: yes"}, "retry", "400"},
		"pending_if":      {`"no": [422], "pending_if": "body.code == 704"`, []string{`422 {"code": 704}`, `422 {"code": 101}`}, "no", "101"},
		"throttled":       {`"no": [402]`, []string{"429\nRetry-After: 0", "503\nRetry-After: 0", "429", "429", "200"}, "yes", ""},
		"400 after a 429": {`"no": [402]`, []string{"429", "400"}, "no", "400"},
		"400 after a 500": {`"no": [402]`, []string{"500", "400"}, "error", "400"},
		"redirect":        {`"no": [402]`, []string{"308\nLocation: https://new.example/hold"}, "retry", "a redirect to https://new.example/hold"},
		"listed 404":      {`"no": [404]`, []string{"404"}, "no", "404"},
		"202, then done":  {`"expect": {"status": "held"}`, []string{`202 {"status": "pending"}`, "202", "202", `200 {"status": "held"}`}, "yes", ""},
		"undeclared 202":  {`"no": [402]`, []string{"202", "202", "402"}, "no", "402"},
		"declared 202":    {`"ok_if": "status == 202"`, []string{"202"}, "yes", ""},
		"see other":       {`"no": [402]`, []string{"303\nLocation: /holds/1"}, "error", "a redirect to /holds/1"},
		"too costly":      {`"no_if": "body.exists(a, body.exists(b, a != b))"`, []string{many}, "error", "exceeds the cost limit"},
		"values":          {`"values": {"sum": "body.a[0].sum", "code": "status"}, "returns": ["sum", "code", "a.1.id", "note?"]`, []string{`201 {"a": [{"sum": 10.50}, {"id": 7, "x": 1}]}`}, "yes", `{"a":[null,{"id":7}],"code":201,"sum":10.50}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startScript(t, c.responses...).open(t, `"prepare": {"post": "/hold", `+c.rules+`}, "abort": {"post": "/void"}`)
			if got := voted(p.Prepare(t.Context(), branch(""))); !strings.HasPrefix(got, c.kind) || !strings.Contains(got, c.want) {
				t.Errorf("got  %s\nwant %s: %s", got, c.kind, c.want)
			}
		})
	}
}

func TestOnlyAStatusAboutTheContentIsAPermanentRejection(t *testing.T) {
	for want, statuses := range map[string]string{"no": "400 402 413 414 422", "retry": "301 403 404 405 410 415 421 423 451"} {
		for status := range strings.FieldsSeq(statuses) {
			s, b := startScript(t, status), branch("")
			p := s.open(t, `"prepare": {"post": "/hold"}, "abort": {"post": "/void"}`)
			if got := voted(p.Prepare(t.Context(), b)); !strings.HasPrefix(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
			if err := p.Abort(t.Context(), b); err != nil || s.targets() != "/hold" {
				t.Errorf("%s: the abort returned %v after %s", status, err, s.targets())
			}
		}
	}
}

func TestPrepareThatStaysAccepted(t *testing.T) {
	tier.From(t, tier.CI)
	const waiting, credit = `202 {"id": "h1", "ok": false}`, hold + `, "abort": {"post": "/credit"}`
	for name, c := range map[string]struct {
		settings, vote, ending, lastTarget string
		interrupted                        bool
	}{
		"is refused and undone":         {voidByID, "no", "done", "/void/h1", false},
		"is undone after a timeout":     {voidByID, "error", "done", "/void/h1", true},
		"is undone without keys":        {voidByID + `, "without_keys": "at-least-once"`, "no", "done", "/void/h1", false},
		"is no yes without expect":      {`"prepare": {"post": "/hold"}, "abort": {"post": "/void/{{result.id}}"}, "without_keys": "at-most-once"`, "no", "done", "/void/h1", false},
		"is not undone by a blind undo": {credit, "error", "undeliverable", "/hold", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, b := startScript(t, waiting), branch("")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if c.interrupted {
				s.onRequest(cancel)
			}
			p := s.open(t, c.settings+settled)
			if got := voted(p.Prepare(ctx, b)); !strings.HasPrefix(got, c.vote) {
				t.Errorf("got %s, want %s", got, c.vote)
			}
			if err := p.Abort(t.Context(), b); ending(err) != c.ending || !strings.HasSuffix(s.targets(), c.lastTarget) {
				t.Errorf("the abort is %s (%v) after %s", ending(err), err, s.targets())
			}
		})
	}
}

func TestPrepareIsNotRepeatedBeforeRetryAfter(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	for response, want := range map[string]string{"429\nRetry-After: 3000": "done", "503\nRetry-After: 3000": "throttled"} {
		s, b := startScript(t, response), branch("")
		p := s.open(t, voidByID)
		_, err := p.Prepare(ctx, b)
		if got := ending(p.Abort(ctx, b)); err == nil || !strings.HasPrefix(got, want) || s.targets() != "/hold" {
			t.Errorf("%q: %v, then %s after %s", response, err, got, s.targets())
		}
	}
}

func TestValuesComeFromListsAndHeaders(t *testing.T) {
	for _, c := range []struct{ path, response, want string }{
		{"/c/{{result.units[0].auths.1.id}}", `201 {"units": [{"auths": [{}, {"id": "a/1"}]}]}`, "/v1/c/a%2F1"},
		{"/c/{{result.0.id}}", `200 [{"id": 5}]`, "/v1/c/5"},
		{"/c/{{header.x-ID}}", "204\nX-Id: 9", "/v1/c/9"},
		{"{{location}}/confirm", "201\nLocation: /v1/holds/7", "/v1/holds/7/confirm"},
		{"{{location}}", "201\nLocation: holds/7", "/v1/holds/7"},
		{"{{location}}", "201\nLocation: https://other.example/holds/7", ""},
	} {
		s, b := startScript(t, c.response, "200"), branch("")
		s.url += "/v1/"
		p := s.open(t, fmt.Sprintf(`"prepare": {"post": "/hold"}, "commit": {"post": %q}, "abort": {"post": "/void"}`, c.path))
		vote, err := p.Prepare(t.Context(), b)
		if c.want == "" {
			if got := voted(vote, err); !strings.Contains(got, "on the service's host") {
				t.Error(got)
			}
			continue
		}
		b.Result = vote.Result
		if err := p.Commit(t.Context(), b); err != nil || s.targets() != "/v1/hold "+c.want {
			t.Errorf("%s: %v after %s", c.path, err, s.targets())
		}
	}
}

func TestCommitClassifiesResponses(t *testing.T) {
	const (
		chat   = `"commit": {"post": "/m", "expect": {"ok": true}, "lost_if": "body.error == 'no_channel'", "gone_if": "body.error == 'duplicate'"}`
		ok     = `200 {"ok": true}`
		atMost = `, "without_keys": "at-most-once"`
	)
	for name, c := range map[string]struct {
		settings  string
		responses []string
		endings   string
	}{
		"lost_if":                 {"", []string{`200 {"error": "no_channel"}`}, "lost"},
		"gone_if":                 {"", []string{`400 {"error": "duplicate"}`}, "done"},
		"fails expect":            {"", []string{`200 {"ok": false}`}, "hazard"},
		"202 fails expect":        {"", []string{`202 {"ok": false}`, "202", ok}, "undeliverable,undeliverable,done"},
		"202 meets expect":        {"", []string{`202 {"ok": true}`}, "done"},
		"202 without keys":        {`, "without_keys": "at-least-once"`, []string{"202"}, "hazard"},
		"stored 500":              {"", []string{"500", "500\nIdempotent-Replayed: true"}, "undeliverable,hazard"},
		"failures":                {"", []string{"400", "502", "lost", "429\nRetry-After: 20", "503\nRetry-After: 2", ok}, "undeliverable,down,down,throttled for 20s,throttled for 2s,done"},
		"keys expired":            {`, "keeps_keys": "1ns"`, []string{"lost"}, "down,hazard"},
		"key was never used":      {`, "keeps_keys": "1ns"`, []string{"401", "400", ok}, "down,undeliverable,done"},
		"at least once":           {`, "without_keys": "at-least-once"`, []string{"lost", "500", ok}, "down,undeliverable,done"},
		"at most once":            {atMost, []string{"429", "400", ok}, "throttled for 1s,undeliverable,done"},
		"at most once, lost":      {atMost, []string{"lost"}, "hazard,hazard"},
		"at most once, with 500s": {atMost, []string{"500"}, "hazard,hazard"},
	} {
		t.Run(name, func(t *testing.T) {
			s, b := startScript(t, c.responses...), branch("")
			for want := range strings.SplitSeq(c.endings, ",") {
				if err := s.open(t, chat+c.settings).Commit(t.Context(), b); ending(err) != want {
					t.Errorf("the commit is %s (%v), want %s", ending(err), err, want)
				}
			}
			if len(s.seen()) != len(c.responses) {
				t.Errorf("%d requests, want %d", len(s.seen()), len(c.responses))
			}
		})
	}
}

func TestTimeoutEndsARequest(t *testing.T) {
	s, release := startScript(t, "200"), make(chan struct{})
	defer close(release)
	s.onRequest(func() { <-release })
	const settings = `"timeout": "50ms", "commit": {"post": "/m"}`
	if err := s.open(t, settings).Commit(t.Context(), branch("")); ending(err) != "down" {
		t.Errorf("got %v", err)
	}
	if got := (service.Driver{}).Traits().Timeout([]byte(`{"url": "https://a", "without_keys": "at-most-once", "commit": {"post": "/m"}}`)); got < 30*time.Second {
		t.Errorf("the coordinator allows a service without keys only %s", got)
	}
}

func TestOptionalFieldsAndNestedForms(t *testing.T) {
	for request, want := range map[string]string{
		`"body": {"a": "{{payload.no?}}", "b": ["{{payload.no?}}", "{{payload.sum?}}"], "c": "x{{payload.no?}}"}`: `{"b":[10.50],"c":"x"}`,
		`"form": {"a": "{{payload.no?}}", "sum": "{{payload.sum}}", "m": "{{payload.m}}", "m[id]": "ours"}`:       "m%5Bid%5D=ours&m%5Bl%5D%5B0%5D=0.0000001&sum=10.50",
	} {
		s := startScript(t, "200")
		p := s.open(t, `"commit": {"post": "/m", "headers": {"X-Note": "{{payload.no?}}"}, `+request+`}`)
		if err := p.Commit(t.Context(), branch(`{"sum": 10.50, "m": {"id": "theirs", "l": [0.0000001]}}`)); err != nil {
			t.Fatal(err)
		}
		if got := s.seen()[0]; got.body != want || got.header["X-Note"] != nil {
			t.Errorf("got  %v\nwant %s", got, want)
		}
	}
}

func TestWholeFloatsAreSentAsIntegers(t *testing.T) {
	for written, want := range map[string]string{
		"1999.0": "1999", "-20.0": "-20", "1.0E7": "10000000", "1e+16": "10000000000000000", "9007199254740993.0": "9007199254740993",
		"1.23456785E7": "12345678.5", "10.50": "10.50", "10.00": "10.00", "100": "100", "0.1": "0.1",
	} {
		s, b := startScript(t, "200"), branch(fmt.Sprintf(`{"n": %s, "all": [{"n": %[1]s, "text": "1.0"}]}`, written))
		p := s.open(t, `"prepare": {"post": "/{{payload.n}}?n={{payload.n}}", "headers": {"N": "{{payload.n}}"}, "form": {"n": "{{payload.n}}"}},
			"commit": {"post": "/c", "body": ["{{payload.n}}", "{{payload.all}}"]}, "abort": {"post": "/void"}`)
		vote := voted(p.Prepare(t.Context(), b))
		if err := p.Commit(t.Context(), b); err != nil {
			t.Fatal(vote, err)
		}
		prepare, commit := s.seen()[0], s.seen()[1]
		got := strings.Join([]string{prepare.target, prepare.header.Get("N"), prepare.body, commit.body}, " ")
		if want := strings.ReplaceAll(`/#?n=# # n=# [#,[{"n":#,"text":"1.0"}]]`, "#", want); got != want {
			t.Errorf("%s was sent as %s, want %s", written, got, want)
		}
	}
}

func TestOAuth2TokenIsCachedAndRenewed(t *testing.T) {
	t.Setenv("CLIENT_SECRET", "s3cret")
	const token = "200 {\"access_token\": %q, \"expires_in\": 3600}\nContent-Type: application/json"
	server := startScript(t, "400 s3cret is wrong", fmt.Sprintf(token, "t1"), fmt.Sprintf(token, "t2"))
	s := startScript(t, "200", "401", "200")
	p := s.open(t, fmt.Sprintf(`"oauth2": {"token_url": %q, "client_id": "shop", "client_secret": "env:CLIENT_SECRET", "scopes": ["pay"]},
		"commit": {"post": "/m"}`, server.url))
	b := branch("")
	if err := p.Commit(t.Context(), b); err == nil || strings.Contains(err.Error(), "s3cret") || b.Journal.Last() != nil {
		t.Errorf("without a token: %v", err)
	}
	for range 3 {
		if err := p.Commit(t.Context(), branch("")); err != nil {
			t.Fatal(err)
		}
	}
	var got string
	for _, r := range s.seen() {
		got += strings.TrimPrefix(r.header.Get("Authorization"), "Bearer")
	}
	asked := server.seen()[1]
	if got != " t1 t1 t2 t2" || asked.body != "grant_type=client_credentials&scope=pay" || asked.header.Get("Authorization") != "Basic c2hvcDpzM2NyZXQ=" {
		t.Errorf("tokens%s, after %v", got, asked)
	}
}

func TestWebhookIsSigned(t *testing.T) {
	key := []byte("twenty-four secret bytes")
	t.Setenv("HOOK_SECRET", "whsec_"+base64.StdEncoding.EncodeToString(key))
	s, b := startScript(t, "500", "204"), branch(`{"type": "order.paid"}`)
	p := s.open(t, `"sign": "env:HOOK_SECRET", "without_keys": "at-least-once", "commit": {"post": "/hook", "body": "{{payload}}"}`)
	if first, second := p.Commit(t.Context(), b), p.Commit(t.Context(), b); first == nil || second != nil {
		t.Fatal(first, second)
	}
	id := s.seen()[0].header.Get("Webhook-Id")
	for _, r := range s.seen() {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + r.header.Get("Webhook-Timestamp") + "." + r.body))
		if want := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)); id == "" || r.header.Get("Webhook-Signature") != want {
			t.Errorf("got %v, want the signature %s", r.header, want)
		}
	}
}

func TestMistakesInRulesAndCredentials(t *testing.T) {
	const commit = `"commit": {"post": "/a"}`
	for settings, want := range map[string]string{
		`"commit": {"post": "/a", "ok_if": "code == 1"}`:    "commit: ok_if: column 1: undeclared reference to 'code'",
		`"commit": {"post": "/a", "ok_if": "status"}`:       "expected a condition",
		`"commit": {"post": "/a", "no_if": "true"}`:         "no_if: allowed only in prepare and lookup",
		`"commit": {"post": "/a", "expect": {"a": [1]}}`:    "must be a string, a number or a boolean",
		`"commit": {"get": "/a"}`:                           "get: allowed only in lookup",
		`"commit": {"post": "/a/{{payload.id?}}"}`:          "cannot be optional",
		hold + `, "abort": {"post": "/a/{{location}}"}`:     "must begin the path",
		voidByID + `, "lookup": {"get": "/{{result.id}}"}`:  "is not available here",
		commit + `, "without_keys": "at-most-once"`:         "either keeps_keys or without_keys",
		commit + `, "sign": "whsec_AAAA"`:                   "sign: expected a secret reference",
		commit + `, "oauth2": {"token_url": "http://a.b/"}`: "oauth2: token_url: plain http",

		`"commit": {"post": "/a", "ok_if": "` + strings.Repeat("true && ", 300) + `true"}`: "exceeds limit",
	} {
		err := service.Driver{}.Check([]byte(`{"url": "https://a", "keeps_keys": "24h", ` + settings + `}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got  %v\nwant %s", err, want)
		}
	}
}
