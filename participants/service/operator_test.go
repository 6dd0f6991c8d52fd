package service_test

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const notify = `"commit": {"post": "/send", "body": "{{payload}}"}`

func TestRetryRenewsOnlyAKeyThatCannotHaveTakenEffect(t *testing.T) {
	for name, c := range map[string]struct {
		settings, first string
		legacy          bool
		keys            int
	}{
		"refused":                {notify, "400", false, 2},
		"in doubt":               {notify, "500", false, 1},
		"begun by an older node": {notify, "400", true, 1},
		"attempts not recorded":  {notify + `, "without_keys": "at-least-once", "key_header": "Idempotency-Key"`, "400", false, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s, b := startScript(t, c.first, "400", "lost", "200"), branch(`{}`)
			b.Legacy = c.legacy
			var err error
			for _, b.Retried = range []bool{false, false, true, true} { // the last follows an attempt in doubt
				err = s.open(t, c.settings).Commit(t.Context(), b)
			}
			if err != nil || len(s.keys()) != c.keys {
				t.Errorf("got %v with the keys %q, want %d keys", err, s.keys(), c.keys)
			}
		})
	}
}

// An empty record does not prove that nothing was sent, because at-least-once attempts are not recorded.
func TestRetryKeepsTheKeyWithoutARecordedRefusal(t *testing.T) {
	s, b := startScript(t, "500", "403", "200"), branch(`{}`)
	t.Log(s.open(t, notify+`, "without_keys": "at-least-once", "key_header": "Idempotency-Key"`).Commit(t.Context(), b))
	b.Retried = true
	t.Log(s.open(t, notify).Commit(t.Context(), b))
	if err := s.open(t, notify).Commit(t.Context(), b); err != nil || len(s.keys()) != 1 {
		t.Errorf("got %v with the keys %q", err, s.keys())
	}
}

func TestResendAfterDamage(t *testing.T) {
	const once, stored = notify + `, "without_keys": "at-most-once", "key_header": "Idempotency-Key"`, "500\nIdempotent-Replayed: true"
	for name, c := range map[string]struct {
		settings, first string
		newKey          bool
		keys            int
	}{
		"at most once, same key": {once, "500", false, 1},
		"at most once, new key":  {once, "500", true, 2},
		"stored error, same key": {notify, stored, false, 1},
		"stored error, new key":  {notify, stored, true, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s, b := startScript(t, c.first, "200"), branch(`{"to": "ann"}`)
			p := s.open(t, c.settings)
			if err := p.Commit(t.Context(), b); ending(err) != "hazard" {
				t.Fatal(err)
			}
			resend(t, p, txn.CommitBranch, &b, c.newKey)
			shown := p.(participants.Describer).Describe(txn.CommitBranch, b)
			if err := s.open(t, c.settings).Commit(t.Context(), b); err != nil || s.targets() != "/send /send" || len(s.keys()) != c.keys {
				t.Fatalf("got %v after %s with the keys %q", err, s.targets(), s.keys())
			}
			if !strings.Contains(shown, s.keys()[c.keys-1]) || !strings.Contains(shown, `{"to":"ann"}`) {
				t.Errorf("the request was described as %s", shown)
			}
		})
	}
}

func TestResendNeverGivesAPrepareANewKey(t *testing.T) {
	s, b := startScript(t, "500\nIdempotent-Replayed: true", held), branch("")
	p := s.open(t, voidByID)
	t.Log(voted(p.Prepare(t.Context(), b)))
	if err := p.Abort(t.Context(), b); ending(err) != "hazard" {
		t.Fatal(err)
	}
	resend(t, p, txn.AbortBranch, &b, true)
	if err := p.Abort(t.Context(), b); err != nil || s.targets() != "/hold /hold /void/h1" || len(s.keys()) != 2 {
		t.Errorf("got %v after %s with the keys %q", err, s.targets(), s.keys())
	}
}

func resend(t *testing.T, p participants.Participant, kind txn.WorkKind, b *participants.Branch, newKey bool) {
	t.Helper()
	record, err := p.(participants.Resender).Resend(kind, *b, newKey)
	if err != nil {
		t.Fatal(err)
	}
	b.Journal = &journal{record: record}
}
