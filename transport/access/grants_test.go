package access_test

import (
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

func TestGrants(t *testing.T) {
	f, _ := open(t, `
client/web    participants=orders,stock:catalogue rate=5
client/report participants=*:catalogue,scratch
client/legacy participants=*
client/batch  rate=5
client/*      participants=
`)
	for _, tt := range []struct {
		client, participant string
		want                access.Permission
	}{
		{"web", "orders", access.Full}, {"web", "stock", access.Catalogue}, {"web", "billing", access.None}, {"web", "*", access.None},
		{"report", "orders", access.Catalogue}, {"report", "scratch", access.Full},
		{"legacy", "orders", access.Full},
		{"batch", "orders", access.None}, {"unlisted", "orders", access.None},
	} {
		g, limited := f.Grant(certs.Identity{Role: certs.Client, Name: tt.client})
		if got := g.At(tt.participant); !limited || got != tt.want {
			t.Errorf("%s at %s: got %d (limited=%t), want %d", tt.client, tt.participant, got, limited, tt.want)
		}
	}
	if _, limited := f.Grant(certs.Identity{Role: certs.Operator, Name: "web"}); limited {
		t.Error("an operator is limited")
	}
	if _, own := f.Limits(certs.Identity{Role: certs.Client, Name: "report"}); own {
		t.Error("a grant replaced the node's default rate limits")
	}
}

func TestFileThatLimitsParticipantsMustCoverOtherClients(t *testing.T) {
	f, path := open(t, "# no limits")
	for content, valid := range map[string]bool{
		"client/shop participants=orders":                          false,
		"reader/shop participants=orders":                          false,
		"client/shop participants=orders\nclient/* max-timeout=1m": false,
		"client/shop participants=orders\nclient/* participants=":  true,
		"client/shop participants=orders\nclient/* participants=*": true,
		"client/shop participants=*":                               true,
		"client/shop rate=5 max-timeout=1m":                        true,
	} {
		write(t, path, content)
		_, errOpen := access.Open(path, nil)
		for _, err := range []error{errOpen, f.Reload()} {
			if (err == nil) != valid || !valid && !strings.Contains(err.Error(), `"client/* participants="`) {
				t.Errorf("%q: got %v", content, err)
			}
		}
	}
}

func TestEmptiedFileKeepsItsLimits(t *testing.T) {
	f, path := open(t, "client/* participants=")
	for _, content := range []string{"", " \r\n", "\uFEFF"} {
		write(t, path, content)
		err := f.Reload()
		if _, limited := f.Grant(web); err == nil || !limited || !f.Stale() {
			t.Errorf("%q: got %v, limited=%t, stale=%t", content, err, limited, f.Stale())
		}
		if _, err := access.Open(path, nil); err == nil || !strings.Contains(err.Error(), "put a comment in it") {
			t.Errorf("%q at startup: got %v", content, err)
		}
	}
	write(t, path, "# no limits\n")
	err := f.Reload()
	if _, limited := f.Grant(web); err != nil || limited || f.Stale() {
		t.Errorf("a comment: got %v, limited=%t, stale=%t", err, limited, f.Stale())
	}
}

func TestClientWithoutGrantIsNotLimited(t *testing.T) {
	f, _ := open(t, "client/web rate=5")
	for _, file := range []*access.File{f, nil} {
		if _, limited := file.Grant(web); limited {
			t.Error("client/web is limited")
		}
	}
}

func TestInvalidGrantKeepsThePreviousOne(t *testing.T) {
	token, line := access.NewToken(web)
	f, path := open(t, "client/web participants=orders\nclient/* participants=")
	for content, want := range map[string]string{
		"client/web participants=orders, stock":                "entry 2 is invalid",
		"client/web participants=stock:catalog":                "entry 1 is invalid",
		"client/web participants=stock*":                       "entry 1 is invalid",
		"client/web participants=" + token + "!":               "entry 1 is invalid",
		"client/web participants=stock:catalogue,stock":        "entry 2 repeats",
		"client/web participants=a\nclient/web participants=b": "line 2: participants: already set",
		"client/web participants=*,stok:catalogue":             "cannot be combined",
		"web participants=orders":                              "node; invalid name",
		"client/web participant=orders":                        "unknown setting",
		"client/web participants":                              "expected a list",
		"participant/a participants=orders":                    "only a client",
		"reader/ada participants=orders:catalogue":             "runs no statements",
		"reader/ada max-timeout=1s":                            "runs no transactions",
		"client/web max-timeout=30":                            "positive duration",
		"client/web max-timeout=0s":                            "positive duration",
		"client/web max-timeout=" + token:                      "positive duration",
		"client/* max-timeout=1s\nclient/* max-timeout=2s":     "already set",
		line + " max-timeout=1s":                               "on a line without a token",
		"node/* participants=orders":                           "invalid name",
		"client/* rate=5":                                      "no other setting",
		strings.Replace(line, "web", "*", 1):                   "no other setting",
		line + " participants=orders":                          "on a line without a token",
	} {
		write(t, path, content)
		if err := f.Reload(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), token) {
			t.Errorf("%q: got %v, want %q", content, err, want)
		}
		if g, limited := f.Grant(web); !limited || g.At("orders") != access.Full || g.At("stock") != access.None {
			t.Errorf("%q changed the grant", content)
		}
	}
}

func TestCommentEndsWithAnyLineEnd(t *testing.T) {
	for _, end := range []string{"\n", "\r\n", "\r"} {
		f, path := open(t, "# teams"+end+"client/web participants=orders"+end+"client/* participants=")
		if g, limited := f.Grant(web); !limited || g.At("orders") != access.Full {
			t.Errorf("%q: the grant is lost", end)
		}
		write(t, path, "# teams"+end+end+"client/web rate=x")
		if err := f.Reload(); err == nil || !strings.Contains(err.Error(), "line 3") {
			t.Errorf("%q: got %v, want an error in line 3", end, err)
		}
	}
}

func TestEachSettingFallsBackToItsRole(t *testing.T) {
	f, _ := open(t, "client/* max-timeout=30s participants=*\nclient/web participants=orders\nclient/batch max-timeout=1d\nreader/* participants=")
	for name, want := range map[string]time.Duration{"client/web": 30 * time.Second, "client/batch": 24 * time.Hour, "reader/web": 0, "operator/web": 0} {
		who, _ := certs.Parse(name)
		if got, capped := f.MaxTimeout(who); got != want || capped != (want > 0) {
			t.Errorf("%s: got the cap %s, want %s", who, got, want)
		}
		if _, limited := f.Grant(who); limited != (who.Role != certs.Operator) {
			t.Errorf("%s: limited is %t", who, limited)
		}
		if _, own := f.Limits(who); own {
			t.Errorf("%s has lost the default rate limits", who)
		}
	}
}
