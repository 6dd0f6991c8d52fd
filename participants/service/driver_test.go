package service_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/service"
)

const payments = `{"url": %q, "keeps_keys": "24h",
	"prepare": {"post": "/authorizations", "no": [402, 422], "body": {"order": "{{payload.order}}", "cents": "{{payload.cents}}"}},
	"commit":  {"post": "/authorizations/{{result.id}}/capture", "lost": [410]},
	"abort":   {"post": "/authorizations/{{result.id}}/void", "gone": [404]}}`

func open(t *testing.T, config string) participants.Participant {
	t.Helper()
	p, err := service.Driver{}.Open(t.Context(), participants.Registration{Config: []byte(config)}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func branch(payload string) participants.Branch {
	return participants.Branch{Cluster: "shop", TxID: txn.TxID(uuid.Must(uuid.NewV7())), Number: 1, Payload: []byte(payload), Journal: &journal{}}
}

// journal keeps a branch's record in memory.
type journal struct {
	record []byte
	saves  int
	onSave func() error // may be nil
}

func (j *journal) Last() []byte                { return j.record }
func (j *journal) Leadership() context.Context { return context.Background() }
func (j *journal) BeginCommit() bool           { return false }

func (j *journal) SaveYes(record []byte, _ func() []byte) error { return j.Save(record) }

func (j *journal) Save(record []byte) error {
	if j.onSave != nil {
		if err := j.onSave(); err != nil {
			return err
		}
	}
	j.record, j.saves = record, j.saves+1
	return nil
}

// The provider loses one response in five after it has done the work. Each committed order must be
// paid once, and no other order may leave an authorization open. The test calls the driver as a
// coordinator would, including late requests from the previous leader.
func TestLostResponsesNeverChargeTwice(t *testing.T) {
	tier.From(t, tier.CI)
	provider, url := startProvider(t, 5)
	p := open(t, fmt.Sprintf(payments, url))
	repeat := func(call func(context.Context, participants.Branch) error, b participants.Branch) {
		for range 100 {
			if err := call(t.Context(), b); err == nil {
				return
			}
		}
		t.Fatalf("%s does not end", b.Name())
	}
	orders := map[string]bool{} // whether it was committed
	for n := range 300 {
		order := fmt.Sprintf("order-%d", n)
		if n%10 == 0 {
			order = "broke-" + order
		}
		b := branch(fmt.Sprintf(`{"order": %q, "cents": 12345678901234567890}`, order))
		vote, err := p.Prepare(t.Context(), b)
		if orders[order] = err == nil && vote.Kind == txn.VoteCommit && n%7 != 0; orders[order] {
			b.Result = vote.Result
			repeat(p.Commit, b)
		} else {
			repeat(p.Abort, b)
		}
		_, _ = p.Prepare(t.Context(), b) // a late request from the previous leader
	}
	paid := map[string]int{}
	for id, a := range provider.authorizations {
		if a.captured+a.voided != 1 || a.cents != "12345678901234567890" {
			t.Errorf("%s of %s: %+v", id, a.order, a)
		}
		paid[a.order] += a.captured
	}
	committed := 0
	for order, want := range orders {
		if want {
			committed++
		}
		if (paid[order] == 1) != want || paid[order] > 1 {
			t.Errorf("%s, committed %t, was paid %d times", order, want, paid[order])
		}
	}
	if committed < 150 {
		t.Errorf("only %d orders committed", committed)
	}
}

func TestResponsesDetermineOutcomes(t *testing.T) {
	provider, url := startProvider(t, 0)
	p := open(t, fmt.Sprintf(payments, url))
	no, err := p.Prepare(t.Context(), branch(`{"order": "broke", "cents": 5}`))
	if err != nil || no.Kind != txn.VoteAbort || no.Retry || !strings.Contains(participants.Unquote(no.Reason), "402 Payment Required: {\"error\": \"card declined\"}") {
		t.Errorf("refused: %+v, %v", no, err)
	}
	b := branch(`{"order": "o1", "cents": 5}`)
	vote, err := p.Prepare(t.Context(), b)
	if err != nil || vote.Result != `{"id":"auth/1"}` {
		t.Fatalf("%+v, %v", vote, err)
	}
	provider.expire()
	b.Result = vote.Result
	var damage *participants.Heuristic
	if err := p.Commit(t.Context(), b); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicAbort {
		t.Errorf("an expired authorization: %v", err)
	}
	b = branch(`{"order": "o2", "cents": "not a number"}`)
	if no, err := p.Prepare(t.Context(), b); err != nil || no.Retry || !strings.Contains(no.Reason, "400 Bad Request") {
		t.Errorf("an answer that is not named: %+v, %v", no, err)
	}
}

// A client's values are escaped wherever they appear in a request.
func TestPayloadValuesAreEscaped(t *testing.T) {
	var got string
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		text, _ := io.ReadAll(r.Body)
		got = fmt.Sprint(r.Method, " ", r.RequestURI, " ", string(text))
	}))
	defer server.Close()
	for _, c := range []struct{ request, payload, want string }{
		{`"put": "/mails/{{payload.to}}?about={{payload.about}}"`, `{"to": "a/../b?c=d#e", "about": "x&admin=true"}`, "PUT /mails/a%2F..%2Fb%3Fc=d%23e?about=x%26admin%3Dtrue "},
		{`"post": "/m", "body": {"text": "Dear {{payload.to}}!", "n": "{{payload.n}}", "none": null}`, `{"to": "\", \"admin\": \"<b>", "n": 1.10}`, `POST /m {"n":1.10,"none":null,"text":"Dear \", \"admin\": \"<b>!"}`},
		{`"post": "/m", "body": "{{payload}}"`, `{"a": [1, {"b": null}]}`, `POST /m {"a":[1,{"b":null}]}`},
		{`"post": "/m", "form": {"to": "{{payload.to}}"}`, `{"to": "a&b=c"}`, "POST /m to=a%26b%3Dc"},
		{`"delete": "/holds/{{txid}}"`, ``, "DELETE /holds/"},
	} {
		b := branch(c.payload)
		if c.payload == "" {
			c.want += b.TxID.String() + " "
		}
		config := fmt.Sprintf(`{"url": %q, "keeps_keys": "24h", "commit": {%s}}`, server.URL, c.request)
		if err := (service.Driver{}).CheckPayload([]byte(config), b.Payload); err != nil {
			t.Error(err)
		}
		if err := open(t, config).Commit(t.Context(), b); err != nil || got != c.want {
			t.Errorf("got  %s, %v\nwant %s", got, err, c.want)
		}
	}
	for payload, want := range map[string]string{
		`{"to": ".."}`:           `payload.to: ".." is not allowed in a path`,
		`{"to": ""}`:             `is not allowed in a path`,
		`{"to": {"a": 1}}`:       "payload.to: must be a string, a number or a boolean",
		`{"for": "a"}`:           "payload.to: no such field",
		`["a"]`:                  "payload.to: no such field",
		`{"to": "a"`:             "ends",
		`{"to": "a", "to": "b"}`: "duplicate key",
	} {
		config := `{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "/mails/{{payload.to}}"}}`
		if err := (service.Driver{}).CheckPayload([]byte(config), []byte(payload)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", payload, err, want)
		}
	}
}

func TestMistakesInARegistration(t *testing.T) {
	for name, c := range map[string]struct{ config, want string }{
		"empty":            {`{}`, "url: missing"},
		"no requests":      {`{"url": "https://a", "keeps_keys": "24h"}`, "configure prepare, commit and abort"},
		"no undo":          {`{"url": "https://a", "keeps_keys": "24h", "prepare": {"post": "/a"}, "commit": {"post": "/b"}}`, "abort: missing"},
		"no keys":          {`{"url": "https://a", "commit": {"post": "/a"}}`, "keeps_keys: missing"},
		"unknown name":     {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "/a/{{order}}"}}`, "use {{payload.FIELD}}"},
		"no path":          {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "https://b/a"}}`, "expected a path relative to the url"},
		"another host":     {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "//b/a"}}`, "expected a path relative to the url"},
		"early result":     {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "/a/{{result.id}}"}}`, "is not available here"},
		"500 as a no vote": {`{"url": "https://a", "keeps_keys": "24h", "prepare": {"post": "/a", "no": [500]}, "abort": {"post": "/b"}}`, "no: 500 is not a status code from 400 to 499"},
		"secret":           {`{"url": "https://a", "keeps_keys": "24h", "headers": {"authorization": "Bearer x"}, "commit": {"post": "/a"}}`, "set token"},
		"no token":         {`{"url": "https://a", "keeps_keys": "24h", "headers": {"X-API-Key": "{{token}}"}, "commit": {"post": "/a"}}`, "{{token}} requires the token"},
		"token in a form":  {`{"url": "https://a", "keeps_keys": "24h", "token": "env:T", "commit": {"post": "/a", "form": {"key": "{{token}}"}}}`, "allowed only in a header"},
		"rate limit":       {`{"url": "https://a", "keeps_keys": "24h", "prepare": {"post": "/a", "retry": [429]}, "abort": {"post": "/b"}}`, "retry: 429 does not reveal"},
		"two methods":      {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "/a", "put": "/a"}}`, "one of post, put"},
		"filled name":      {`{"url": "https://a", "keeps_keys": "24h", "commit": {"post": "/a", "body": {"{{payload.a}}": 1}}}`, "allowed only in values"},
	} {
		t.Run(name, func(t *testing.T) {
			if err := (service.Driver{}).Check([]byte(c.config)); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v\nwant %s", err, c.want)
			}
		})
	}
}

// If a branch has no journal and a new registration needs fields that its payload lacks, the driver
// must not assume that there is nothing to undo.
func TestAbortNeedsItsPayload(t *testing.T) {
	_, url := startProvider(t, 0)
	b := branch(`{"order": "o1", "cents": 5}`)
	if _, err := open(t, fmt.Sprintf(payments, url)).Prepare(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	b.Journal = nil
	anew := open(t, strings.Replace(fmt.Sprintf(payments, url), "{{payload.order}}", "{{payload.number}}", 1))
	if err := anew.Abort(t.Context(), b); err == nil || !strings.Contains(err.Error(), "payload.number: no such field") {
		t.Errorf("got %v", err)
	}
}

// A yes vote guarantees that the commit is possible, so a response without the fields for the
// commit causes a no vote. Its reservation is still undone.
func TestResponseWithoutRequiredFieldsVotesNo(t *testing.T) {
	for answer, want := range map[string]string{
		`{"id": "a1", "capture": "c1", "card": {"last4": "4242", "holder": "x"}}`: `{"capture":"c1","card":{"last4":"4242"},"id":"a1"}`,
		`{"id": "a1", "capture": "c1"}`:                                           "result.card.last4: no such field",
		`{"id": "a1", "capture": null, "card": {"last4": "4242"}}`:                "result.capture: must be a string",
	} {
		paths := make(chan string, 3)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			paths <- r.URL.Path
			fmt.Fprint(w, answer)
		}))
		defer server.Close()
		p := open(t, fmt.Sprintf(`{"url": %q, "keeps_keys": "24h", "prepare": {"post": "/hold", "returns": ["card.last4"]},
			"commit": {"post": "/capture/{{result.capture}}"}, "abort": {"post": "/void/{{result.id}}"}}`, server.URL))
		b := branch("")
		vote, err := p.Prepare(t.Context(), b)
		if yes := want[0] == '{'; err != nil || yes != (vote.Kind == txn.VoteCommit) || !strings.Contains(vote.Result+vote.Reason, want) {
			t.Errorf("%s: got %+v, %v, want %s", answer, vote, err, want)
		}
		if err := p.Abort(t.Context(), b); err != nil {
			t.Fatalf("%s: %v", answer, err)
		}
		if got := <-paths + <-paths; got != "/hold/void/a1" {
			t.Errorf("%s: asked for %s", answer, got)
		}
	}
}

func TestKeyCanBeUsedInAPath(t *testing.T) {
	const config = `{"url": "https://a", "keeps_keys": "24h", "commit": {"put": "/mails/{{key}}"}}`
	if err := (service.Driver{}).CheckPayload([]byte(config), nil); err != nil {
		t.Error(err)
	}
}

// After a restore, an operator may commit a transaction whose results were lost.
func TestCommitFindsOutItsResult(t *testing.T) {
	provider, url := startProvider(t, 0)
	p, b := open(t, fmt.Sprintf(payments, url)), branch(`{"order": "o1", "cents": 5}`)
	if _, err := p.Prepare(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	b.Journal = nil
	if err := p.Commit(t.Context(), b); err != nil || len(provider.authorizations) != 1 || provider.authorizations["auth/1"].captured != 1 {
		t.Errorf("%v, and the provider has %v", err, provider.authorizations)
	}
	var damage *participants.Heuristic
	b = branch(`{"order": "broke", "cents": 5}`)
	b.Journal = nil
	if err := p.Commit(t.Context(), b); !errors.As(err, &damage) {
		t.Errorf("commit of a refused branch: %v", err)
	}
}
