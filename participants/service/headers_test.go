package service_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/service"
)

// Placeholders work in headers, and the token is sent only in the configured header.
func TestHeadersAreFilled(t *testing.T) {
	t.Setenv("SERVICE_TOKEN", "s3cret")
	heard := make(chan http.Header, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { heard <- r.Header }))
	defer server.Close()
	for _, c := range []struct {
		all, own string
		want     map[string]string
	}{
		{`"X-Shop": "shop {{payload.shop}}"`, ``, map[string]string{"X-Shop": "shop {{token}}", "Authorization": "Bearer s3cret"}},
		{`"X-API-Key": "{{token}}"`, ``, map[string]string{"X-API-Key": "s3cret", "Authorization": ""}},
		{`"Authorization": "Basic {{token}}"`, ``, map[string]string{"Authorization": "Basic s3cret"}},
		{`"x-version": "1", "X-Other": "1"`, `"X-Version": "2"`, map[string]string{"X-Version": "2", "X-Other": "1"}},
		{``, `"Content-Type": "application/merge-patch+json"`, map[string]string{"Content-Type": "application/merge-patch+json"}},
	} {
		config := fmt.Sprintf(`{"url": %q, "keeps_keys": "24h", "token": "env:SERVICE_TOKEN", "headers": {%s},
			"commit": {"post": "/m", "body": {}, "headers": {%s}}}`, server.URL, c.all, c.own)
		if err := open(t, config).Commit(t.Context(), branch(`{"shop": "{{token}}"}`)); err != nil {
			t.Fatal(err)
		}
		got := <-heard
		for name, want := range c.want {
			if got.Get(name) != want {
				t.Errorf("with %s %s: %s is %q, want %q", c.all, c.own, name, got.Get(name), want)
			}
		}
	}
}

func TestInvalidHeaderValuesAreRejected(t *testing.T) {
	const config = `{"url": "https://a", "keeps_keys": "24h", "headers": {"X-Shop": "{{payload}}"}, "commit": {"post": "/m"}}`
	for _, payload := range []string{`"a\r\nX-Admin: 1"`, `"ä"`, `"a "`} {
		if err := (service.Driver{}).CheckPayload([]byte(config), []byte(payload)); err == nil || !strings.Contains(err.Error(), "is not allowed in a header") {
			t.Errorf("%s: got %v", payload, err)
		}
	}
}

// Clients read the reason of an abort, and some services quote the token that they refuse.
func TestReasonsDoNotRevealTheToken(t *testing.T) {
	t.Setenv("SERVICE_TOKEN", "s3cret")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "unknown: "+r.Header.Get("Authorization"), http.StatusUnauthorized)
	}))
	defer server.Close()
	p := open(t, fmt.Sprintf(`{"url": %q, "keeps_keys": "24h", "token": "env:SERVICE_TOKEN", "commit": {"post": "/m"}}`, server.URL))
	if err := p.Commit(t.Context(), branch("")); err == nil || !strings.HasSuffix(err.Error(), "unknown: Bearer {{token}}»") {
		t.Errorf("got %v", err)
	}
}

func TestConcealedConfigurationHasNoHeaderValues(t *testing.T) {
	conceal := func(text string) string {
		var config map[string]any
		if err := json.Unmarshal([]byte(text), &config); err != nil {
			t.Fatal(err)
		}
		service.Driver{}.Conceal(config)
		shown, _ := json.Marshal(config) // It was read from JSON.
		return string(shown)
	}
	const config = `{"url": "https://a", "keeps_keys": "24h", "token": "env:T", "headers": {"X-Auth-Token": "s3cret", "Authorization": "Key {{token}}"},
		"commit": {"post": "/m", "body": {"headers": {"To": "ann"}}, "headers": {"X-Shop": "s3cret/{{payload.shop?}}", "Content-Type": "text/json"}}}`
	shown := conceal(config)
	if strings.Contains(shown, "s3cret") || conceal(shown) != shown || conceal(strings.Replace(config, "s3cret", "s4cret", 1)) == shown {
		t.Errorf("got %s, and then %s", shown, conceal(shown))
	}
	for _, want := range []string{"){{payload.shop?}}", "text/json", "ann"} {
		if !strings.Contains(shown, want) {
			t.Errorf("%s lacks %s", shown, want)
		}
	}
	if err := (service.Driver{}).Check([]byte(shown)); err != nil { // decree doctor checks what it is shown.
		t.Error(err)
	}
}

func TestHeaderValuesAreSentAndNeverShown(t *testing.T) {
	s, b := startScript(t, "403 s3cret-key is unknown"), branch("")
	p := s.open(t, `"headers": {"X-Auth-Token": "Key s3cret-key"}, "commit": {"post": "/m"}`)
	err := p.Commit(t.Context(), b)
	invalid := service.Driver{}.Check([]byte(`{"url": "https://a", "keeps_keys": "24h", "headers": {"X-Key": "s3cret "}, "commit": {"post": "/m"}}`))
	shown := fmt.Sprint(err, invalid, p.(participants.Describer).Describe(txn.CommitBranch, b))
	if invalid == nil || strings.Contains(shown, "s3cret") || s.seen()[0].header.Get("X-Auth-Token") != "Key s3cret-key" {
		t.Errorf("sent %v, and showed %s", s.seen(), shown)
	}
}
