package service_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	hold      = `"prepare": {"post": "/hold", "no": [402, 422], "expect": {"ok": true}}`
	voidByID  = hold + `, "abort": {"post": "/void/{{result.id}}"}`
	voidByKey = hold + `, "abort": {"post": "/void", "body": {"of": "{{prepare_key}}"}, "gone": [404]}`
	refund    = hold + `, "abort": {"post": "/refund", "body": {"of": "{{result.id}}", "note": "{{result.note}}"}}`
	credit    = hold + `, "abort": {"post": "/credit", "body": "{{payload}}"}`
	find      = `, "lookup": {"get": "/find", "no_if": "size(body.data) == 0", "values": {"id": "body.data[0].id"}}`
	settled   = `, "settles_within": "1ns"`
	declined  = `200 {"ok": false}`
	strict    = `"prepare": {"post": "/hold", "expect": {"ok": true}, "no_if": "false"}, "abort": {"post": "/credit"}`
	held      = `200 {"ok": true, "id": "h1"}`
)

// Each case prepares, and then aborts once for each expected ending. The aborts go through another
// instance of the driver, as after a failover.
func TestAbortActsOnWhatIsKnown(t *testing.T) {
	const thrice = "/hold /hold /hold"
	unknown := func(then ...string) []string { return append([]string{"lost", "500", "502"}, then...) }
	for name, c := range map[string]struct {
		settings  string
		responses []string
		endings   string
		targets   string
	}{
		"succeeded":                     {voidByID, []string{held}, "done", "/hold /void/h1"},
		"succeeded, keys expired":       {voidByID + `, "keeps_keys": "1ns"`, []string{held}, "done", "/hold /void/h1"},
		"rejected":                      {voidByID, []string{"402"}, "done", "/hold"},
		"rejected, code not listed":     {voidByID, []string{"400"}, "done", "/hold"},
		"never processed":               {voidByID, []string{"401"}, "done", thrice},
		"undeclared 200":                {credit, []string{declined}, "undeliverable", "/hold /hold"},
		"undeclared 200, then done":     {credit, []string{declined, held}, "done", "/hold /hold /credit"},
		"undeclared 200, no keys":       {credit + `, "without_keys": "at-most-once"`, []string{declined}, "hazard", "/hold"},
		"undeclared, with a null ID":    {refund, []string{`200 {"id": null, "note": null}`}, "undeliverable", "/hold /hold"},
		"undeclared 424":                {credit, []string{"424"}, "undeliverable", thrice + " /hold"},
		"declared 424":                  {`"prepare": {"post": "/hold", "no": [424]}, "abort": {"post": "/credit"}`, []string{"424"}, "done", "/hold"},
		"refused, undo by key":          {voidByKey + settled, []string{declined}, "done", "/hold /void"},
		"only repeats are refused":      {credit, []string{"504", declined, "424", declined}, "undeliverable", thrice + " /hold"},
		"200 that no_if leaves out":     {strict, []string{declined}, "undeliverable", "/hold /hold"},
		"202 is not a refusal":          {credit + `, "without_keys": "at-most-once"`, []string{`202 {"ok": false}`}, "hazard", "/hold"},
		"303 is not a refusal":          {credit, []string{"303"}, "undeliverable", thrice + " /hold"},
		"null ID beside another field":  {refund, []string{`200 {"ok": true, "id": null, "note": "paid"}`}, "hazard", "/hold /refund"},
		"only an optional null ID":      {hold + `, "abort": {"post": "/void", "body": {"of": "{{result.holdId?}}"}}`, []string{held}, "hazard", "/hold /void"},
		"optional null ID and a txid":   {hold + `, "abort": {"post": "/void", "body": {"of": "{{result.holdId?}}", "tx": "{{txid}}"}}`, []string{held}, "done", "/hold /void"},
		"refused debit, by no_if":       {`"prepare": {"post": "/hold", "no_if": "!body.ok"}, "abort": {"post": "/credit"}`, []string{`200 {"ok": false}`}, "done", "/hold"},
		"throttled with 200, then held": {voidByID, []string{"504", `200 {"errors": []}`, `200 {"errors": []}`, held}, "done", thrice + " /hold /void/h1"},
		"timeout at a gateway":          {voidByID, []string{"408", "408", "408", held}, "done", thrice + " /hold /void/h1"},
		"status without a meaning":      {voidByID, []string{"499", "424", "304", held}, "done", thrice + " /hold /void/h1"},
		"accepted, not settled":         {voidByID, []string{`202 {"ok": true, "id": "h1"}`}, "postponed", "/hold"},
		"unexpected, not settled":       {voidByID, []string{`200 {"ok": false, "id": "h1"}`}, "postponed", "/hold"},
		"unexpected, but has an ID":     {voidByID + settled, []string{`200 {"ok": false, "id": "h1"}`}, "done", "/hold /void/h1"},
		"null ID, then the real one":    {refund + settled, []string{"504", `200 {"id": null, "note": ""}`, `200 {"ok": true, "id": "h1", "note": null}`}, "done", thrice + " /refund"},
		"unexpected, with a null ID":    {refund + settled, []string{`200 {"id": null, "note": "busy"}`}, "hazard", "/hold /refund"},
		"succeeded with an empty ID":    {refund, []string{`200 {"ok": true, "id": "", "note": null}`}, "hazard", "/hold /refund"},
		"no ID, then a null one":        {refund, []string{`200 {"ok": true}`, `200 {"id": null, "note": null}`}, "undeliverable", "/hold /hold"},
		"empty ID is refused":           {refund, []string{`200 {"ok": true, "id": "", "note": null}`, "400"}, "hazard", "/hold /refund"},
		"replay succeeds":               {voidByID, unknown(held), "done", thrice + " /hold /void/h1"},
		"replay is rejected":            {credit, unknown("402"), "done", thrice + " /hold"},
		"replay is throttled":           {voidByID, unknown("429\nRetry-After: 7", held), "throttled for 7s,done", thrice + " /hold /hold /void/h1"},
		"replay is in progress":         {voidByID, unknown("422", "409", held), "undeliverable,undeliverable,done", thrice + " /hold /hold /hold /void/h1"},
		"replay stays unclear":          {voidByID + `, "give_up_after": "1ns"`, unknown("503", "400", "500"), "down,undeliverable,hazard", thrice + " " + thrice},
		"stored 500":                    {voidByID, []string{"500\nStripe-Should-Retry: false"}, "hazard", "/hold"},
		"unknown, keys expired":         {voidByID + `, "keeps_keys": "1ns"`, []string{"lost"}, "hazard", "/hold"},
		"unknown, no keys":              {credit + `, "without_keys": "at-least-once"`, []string{"lost"}, "hazard", "/hold"},
		"succeeded without an ID":       {voidByID + `, "give_up_after": "1ns"`, []string{`200 {"ok": true}`}, "undeliverable,hazard", thrice},
		"direct undo":                   {voidByKey + settled, unknown("200"), "done", thrice + " /void"},
		"direct undo, declared safe":    {hold + `, "abort": {"post": "/void", "safe_without_prepare": true}` + settled, unknown("200"), "done", thrice + " /void"},
		"direct undo is too early":      {voidByKey + `, "settles_within": "1h"`, unknown("204"), "postponed,postponed", thrice},
		"direct undo finds nothing":     {voidByKey + `, "settles_within": "1ns"`, unknown("404"), "done", thrice + " /void"},
		"undo by an expired key":        {voidByKey + `, "keeps_keys": "1ns"`, []string{held}, "hazard", "/hold /void"},
		"lookup finds it":               {voidByID + find, unknown(`200 {"data": [{"id": "h2"}]}`), "done", thrice + " /find /void/h2"},
		"lookup is only accepted":       {credit + `, "lookup": {"get": "/find"}`, unknown("202"), "undeliverable", thrice + " /find"},
		"lookup is too early":           {voidByID + find + `, "settles_within": "1h"`, unknown(`200 {"data": []}`), "postponed", thrice + " /find"},
		"lookup finds nothing":          {voidByID + find + `, "settles_within": "1ns"`, unknown(`200 {"data": []}`), "done", thrice + " /find"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, b := startScript(t, c.responses...), branch(`{"cents": 5}`)
			t.Log(voted(s.open(t, c.settings).Prepare(t.Context(), b)))
			for want := range strings.SplitSeq(c.endings, ",") {
				if err := s.open(t, c.settings).Abort(t.Context(), b); ending(err) != want {
					t.Errorf("the abort is %s (%v), want %s", ending(err), err, want)
				}
			}
			if got := s.targets(); got != c.targets {
				t.Errorf("requests: %s\nwant:     %s", got, c.targets)
			}
		})
	}
}

// Older releases sent the undo at once, so its key may have a stored "not found".
func TestUndoThatAnOlderReleaseSentEarlyIsRepeatedWithANewKey(t *testing.T) {
	s, b := startScript(t, "404", "200"), branch("")
	sent := time.Now().Add(-time.Minute).Format(time.RFC3339)
	b.Journal = &journal{record: fmt.Appendf(nil, `{"v": 1, "prepare": {"state": "unknown", "first_sent": %q, "last_sent": %[1]q},
		"delivery": {"op": "abort", "first_sent": %[1]q}}`, sent)}
	if err := s.open(t, voidByKey).Abort(t.Context(), b); err != nil || s.targets() != "/void /void" || len(s.keys()) != 2 {
		t.Errorf("%v after %s with the keys %q", err, s.targets(), s.keys())
	}
}

func TestAbortOfAnExistingReservation(t *testing.T) {
	const settings = `"prepare": {"get": "/holds/{{payload.id}}", "no_if": "body.order != payload.order", "expect": {"cents": 5}},
		"abort": {"post": "/void/{{result.id}}"}`
	const ours, both = `200 {"id": "h1", "order": "o1", "cents": 5}`, "/holds/h1 /void/h1"
	for name, c := range map[string]struct {
		response, vote, ending, targets string // without a vote, it is never prepared
		mayRerun                        bool
	}{
		"checked":              {ours, "yes", "done", both, false},
		"never checked":        {ours, "", "done", both, false},
		"kept for a rerun":     {ours, "yes", "done", "/holds/h1", true},
		"unchecked, for rerun": {ours, "", "done", "", true},
		"wrong amount":         {`200 {"id": "h1", "order": "o1", "cents": 1}`, "no", "done", both, false},
		"another order's":      {`200 {"id": "h1", "order": "o2", "cents": 5}`, "no", "done", "/holds/h1", false},
		"owner unknown":        {`200 {"id": "h1", "cents": 5}`, "", "undeliverable", "/holds/h1", false},
		"does not exist":       {"404", "", "done", "/holds/h1", false},
		"may not be read":      {"403", "", "undeliverable", "/holds/h1", false},
	} {
		t.Run(name, func(t *testing.T) {
			s, b := startScript(t, c.response, "200"), branch(`{"id": "h1", "order": "o1"}`)
			if c.vote != "" {
				if got := voted(s.open(t, settings).Prepare(t.Context(), b)); !strings.HasPrefix(got, c.vote) {
					t.Errorf("got %s, want %s", got, c.vote)
				}
			}
			b.MayRerun = c.mayRerun
			if err := s.open(t, settings).Abort(t.Context(), b); ending(err) != c.ending || s.targets() != c.targets {
				t.Errorf("the abort is %s (%v) after %q, want %s after %q", ending(err), err, s.targets(), c.ending, c.targets)
			}
		})
	}
}

func TestUnsentPrepareIsNotUndone(t *testing.T) {
	s := startScript(t, held)
	for name, spoil := range map[string]func(*journal, context.CancelFunc) string{
		"the node is deposed": func(j *journal, _ context.CancelFunc) string {
			j.onSave = func() error { return errors.New("not the leader") }
			return ""
		},
		"the transaction ends during the write-ahead": func(j *journal, cancel context.CancelFunc) string {
			j.onSave = func() error { cancel(); return nil }
			return ""
		},
		"the handshake fails": func(*journal, context.CancelFunc) string {
			server := httptest.NewTLSServer(http.NotFoundHandler())
			t.Cleanup(server.Close)
			return server.URL
		},
	} {
		b, j := branch(""), &journal{}
		b.Journal = j
		ctx, cancel := context.WithCancel(t.Context())
		p := s.open(t, voidByID)
		if url := spoil(j, cancel); url != "" {
			p = (&script{url: url}).open(t, voidByID)
		}
		for range 3 {
			if _, err := p.Prepare(ctx, b); err == nil || len(j.record) > 0 {
				t.Errorf("%s: got %v and the record %s", name, err, j.record)
			}
		}
		cancel()
		if err := s.open(t, voidByID).Abort(t.Context(), b); err != nil || s.targets() != "" || j.saves > 2 {
			t.Errorf("%s: got %v, requests %q and %d saves", name, err, s.targets(), j.saves)
		}
	}
}

func TestPrepareInFlightIsNotCanceled(t *testing.T) {
	s, b := startScript(t, held), branch("")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.onRequest(cancel)
	if got := voted(s.open(t, voidByID).Prepare(ctx, b)); got != `yes: {"id":"h1"}` {
		t.Error(got)
	}
	// A new leader votes from the record.
	if got := voted(s.open(t, voidByID).Prepare(t.Context(), b)); got != `yes: {"id":"h1"}` || s.targets() != "/hold" {
		t.Error(got, s.targets())
	}
}

func TestReplayIsIdenticalAfterTheRegistrationChanged(t *testing.T) {
	t.Setenv("SERVICE_TOKEN", "s3cret")
	s, b := startScript(t, "500", "500", "500", held), branch(`{"cents": 10.50}`)
	const config = `{"url": "%s/v%[2]d", "keeps_keys": "24h", "token": "env:SERVICE_TOKEN", "key_header": "Key-%[2]d",
		"headers": {"x-api-key": "{{token}}", "Version": "%[2]d"},
		"prepare": {"post": "/hold%[2]d", "body": {"amount%[2]d": "{{payload.cents}}", "fee": 1.0}}, "abort": {"post": "/void/{{result.id}}"}}`
	t.Log(voted(open(t, fmt.Sprintf(config, s.url, 1)).Prepare(t.Context(), b)))
	if record := string(b.Journal.Last()); strings.Contains(record, "s3cret") {
		t.Errorf("the record has the token: %s", record)
	}
	other := startScript(t, held)
	if err := open(t, fmt.Sprintf(config, other.url, 1)).Abort(t.Context(), b); ending(err) != "hazard" || other.targets() != "" {
		t.Errorf("at another host: %v after %q", err, other.targets())
	}
	p := open(t, fmt.Sprintf(config, s.url, 2))
	shown := p.(participants.Describer).Describe(txn.AbortBranch, b)
	if !strings.HasPrefix(shown, "POST "+s.url+"/v1/hold1\n") || !strings.Contains(shown, "X-Api-Key: {{token}}") {
		t.Errorf("described as %s", shown)
	}
	if err := p.Abort(t.Context(), b); err != nil || len(s.seen()) != 5 {
		t.Fatal(err, s.targets())
	}
	if seen := s.seen(); !reflect.DeepEqual(seen[0], seen[3]) || seen[4].target != "/v2/void/h1" {
		t.Errorf("requests: %v", seen)
	}
}

func TestLargeRegistrationFitsInARecord(t *testing.T) {
	large := `"prepare": {"post": "/hold", "body": "` + strings.Repeat("x", txn.MaxRecord) + `"}, "abort": {"post": "/void/{{result.id}}"}`
	s, b := startScript(t, "500", "500", "500", held), branch("")
	t.Log(voted(s.open(t, large).Prepare(t.Context(), b)))
	if size := len(b.Journal.Last()); size == 0 || size > txn.MaxRecord {
		t.Errorf("the record has %d bytes", size)
	}
	if err := s.open(t, voidByID).Abort(t.Context(), b); ending(err) != "hazard" {
		t.Errorf("after a change: %v", err)
	}
	if err := s.open(t, large).Abort(t.Context(), b); err != nil || !strings.HasSuffix(s.targets(), "/void/h1") {
		t.Errorf("without a change: %v after %s", err, s.targets())
	}
}

// A branch from before an upgrade has no journal, and its requests must match those of the old release.
func TestBranchWithoutAJournalIsReplayedWithItsOldKey(t *testing.T) {
	s, b := startScript(t, held), branch(`{"cents": 5}`)
	id, err := txn.ParseTxID("019b5891-0000-7000-8000-000000000001")
	if err != nil {
		t.Fatal(err)
	}
	b.TxID, b.Journal = id, nil
	if err := s.open(t, credit+`, "keeps_keys": "1h"`).Abort(t.Context(), b); ending(err) != "hazard" || !strings.Contains(err.Error(), "f7bac6dc-baf3-8f2f-8278-6f68b8f8bdc9 (POST «/hold»)") {
		t.Errorf("after keeps_keys: %v", err)
	}
	if err := s.open(t, credit+`, "keeps_keys": "900000h"`).Abort(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	var got string
	for _, r := range s.seen() {
		got += fmt.Sprintln(r.target, r.header.Get("Idempotency-Key"), r.body)
	}
	if want := "/hold f7bac6dc-baf3-8f2f-8278-6f68b8f8bdc9 \n/credit a58b386e-4da1-8894-b46e-83337dbf9700 {\"cents\":5}\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestKeyThatNamesAResourceDoesNotExpire(t *testing.T) {
	s, b := startScript(t, "200"), branch("")
	p := s.open(t, `"keeps_keys": "1ns", "prepare": {"put": "/holds/{{key}}"}, "abort": {"delete": "/holds/{{prepare_key}}"}`)
	t.Log(voted(p.Prepare(t.Context(), b)))
	if err := p.Abort(t.Context(), b); err != nil || len(s.seen()) != 2 {
		t.Errorf("%v after %s", err, s.targets())
	}
}
