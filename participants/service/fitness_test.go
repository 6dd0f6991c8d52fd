package service_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/service"
)

const noRejection = `"prepare": {"post": "/hold", "expect": {"ok": true}}, `

// probe returns what the driver says about a registration. Every one must open, as a stored one would.
func probe(t *testing.T, url, settings string, revision uint64) error {
	t.Helper()
	config := fmt.Sprintf(`{"url": %q, "keeps_keys": "1h", %s}`, url, settings)
	open(t, config)
	_, err := service.Driver{}.Probe(t.Context(), participants.Registration{Config: []byte(config), Revision: revision}, hclog.NewNullLogger())
	return err
}

func TestIncompleteRegistrationIsRefused(t *testing.T) {
	for _, c := range []struct{ url, settings, want string }{
		{"https://a.example/{{token}}", notify, "url: placeholders"},
		{"https://a.example", hold + `, "abort": {"delete": "/holds/{{key}}"}`, "own-key:abort"},
		{"https://a.example", `"commit": {"post": "/m", "headers": {"x-key": "(hidden 0123abcd)"}}`, "headers: X-Key: got the mask"},
		{"https://a.example", noRejection + `"abort": {"post": "/credit"}`, "describe the service's rejections"},
		{"https://a.example", `"prepare": {"post": "/hold", "ok_if": "body.ok"}, "abort": {"post": "/void/{{result.id}}"}`, "no_if"},
	} {
		if err := probe(t, c.url, c.settings, 0); !errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.settings, err, c.want)
		}
	}
}

func TestOrdinaryRegistrationIsNotRefused(t *testing.T) {
	for _, settings := range []string{
		credit, strict, notify + `, "sign": "env:S"`,
		`"prepare": {"post": "/hold"}, "abort": {"post": "/credit"}`,
		`"prepare": {"get": "/hold", "expect": {"ok": true}}, "abort": {"post": "/void"}`,
		hold + `, "abort": {"put": "/refunds/{{key}}", "body": "{{payload}}"}, "accept": ["own-key:abort"]`,
		`"commit": {"post": "/send", "expect": {"ok": true}}`,
		noRejection + `"abort": {"post": "/void/{{prepare_key}}"}`,
		noRejection + `"abort": {"post": "/void/{{result.id}}"}` + find,
	} {
		if err := probe(t, "https://a.example", settings, 0); err != nil {
			t.Errorf("%s: %v", settings, err)
		}
	}
	if err := probe(t, "https://a.example", noRejection+`"abort": {"post": "/credit"}`, 7); err != nil {
		t.Errorf("a stored registration cannot be registered again: %v", err)
	}
}

func TestOwnKeyInPlaceOfThePreparesIsAFinding(t *testing.T) {
	for settings, want := range map[string]string{
		`"abort": {"delete": "/holds/{{key}}"}`:                                              "own-key:abort",
		`"abort": {"post": "/void", "body": {"idempotency_key": "{{key}}"}}`:                 "own-key:abort",
		`"abort": {"post": "/void/{{result.id}}"}, "lookup": {"get": "/find?key={{key}}"}`:   "own-key:lookup",
		`"abort": {"post": "/void/{{prepare_key}}"}, "commit": {"post": "/confirm/{{key}}"}`: "own-key:commit",
		`"abort": {"post": "/void/{{key}}", "body": {"why": "{{payload.why}}"}}`:             "own-key:abort, latent",
		`"abort": {"post": "/void", "form": {"hold": "{{key}}", "cents": "{{payload.n}}"}}`:  "own-key:abort, latent",
		`"abort": {"post": "/void", "body": {"key": "{{key}}", "of": "{{prepare_key}}"}}`:    "",
		`"abort": {"post": "/void", "body": {"key": "{{key}}", "of": "{{payload.order}}"}}`:  "",
		`"abort": {"post": "/void/{{txid}}?requestId={{key}}"}`:                              "",
		`"abort": {"post": "/void/{{payload.order}}", "headers": {"X-Unique": "{{key}}"}}`:   "",
		`"abort": {"put": "/refunds/{{key}}", "body": {"of": "{{result.id}}"}}`:              "",
	} {
		p := open(t, `{"url": "https://a.example", "keeps_keys": "24h", "prepare": {"put": "/holds/{{key}}"}, `+settings+`}`)
		findings, err := p.(participants.FitnessChecker).CheckFitness(t.Context())
		var got string
		for _, f := range findings {
			if got += f.Name; f.Latent {
				got += ", latent"
			}
		}
		if err != nil || got != want {
			t.Errorf("%s: got %q and %v, want %q", settings, got, err, want)
		}
	}
}
