package providertest

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const (
	page   = "../../../docs/build/payment-providers.md"
	secret = "sk_test_123"
	price  = 1999 // in cents, as in the manual's payloads
)

// The mocks treat these cards specially.
const (
	goodCard      = "good"
	declinedCard  = "declined"
	shortCard     = "short"    // is authorized for too little
	foreignCard   = "foreign"  // is authorized in another currency
	strangersCard = "stranger" // was confirmed in the browser for another order
)

// browser is the registration whose payments exist before the transaction.
const browser = "stripe-browser"

// example is a registration from the manual, and the payload that is shown with it.
type example struct {
	config, payload object
}

var (
	origin     = regexp.MustCompile(`https://[^/"]+`)
	secretFile = regexp.MustCompile(`/run/secrets/\w+`)
)

// readExample returns the manual's example for a participant. It changes only the addresses and the
// files that hold secrets, and adds txidHeader.
func readExample(t *testing.T, name, url string) example {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	config := regexp.MustCompile(`(?s)participant put ` + name + ` --driver service --config '(.*?)'\n`).FindSubmatch(text)
	payload := regexp.MustCompile(`(?s)--branch ` + name + `='(.*?)'`).FindSubmatch(text)
	if config == nil || payload == nil {
		t.Fatalf("%s has no registration or no payload for %s", page, name)
	}
	if strings.Contains(string(config[1]), "'") {
		t.Fatalf("the registration of %s contains a single quote, which ends the shell's string", name)
	}
	file, content := filepath.Join(t.TempDir(), "secret"), secret
	if name == "webhook" {
		content = "whsec_" + base64.StdEncoding.EncodeToString([]byte(signingKey))
	}
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	local := origin.ReplaceAllLiteralString(string(config[1]), url)
	local = secretFile.ReplaceAllLiteralString(local, file)
	e := example{parse(t, local), parse(t, string(payload[1]))}
	owner := "{{txid}}"
	if name == browser {
		owner = "{{payload.order}}" // All runs of the order share one payment.
	}
	e.config = merge(e.config, object{"insecure": true, "headers": object{txidHeader: owner}})
	return e
}

// payloadFor returns the example's payload for another order.
func (e example) payloadFor(order, card string) []byte {
	payload := maps.Clone(e.payload)
	switch {
	case payload["paypal_order"] != nil:
		payload["paypal_order"] = card + "_" + order
	case payload["payment_intent"] != nil:
		payload["order"], payload["payment_intent"] = order, paymentID(order)
	case payload["card"] != nil:
		payload["card"] = card
	}
	return encode(payload)
}

// merge applies a JSON merge patch to a copy of base.
func merge(base, patch object) object {
	merged := object{}
	maps.Copy(merged, base)
	for name, value := range patch {
		switch value := value.(type) {
		case nil:
			delete(merged, name)
		case object:
			inner, _ := merged[name].(object)
			merged[name] = merge(inner, value)
		default:
			merged[name] = value
		}
	}
	return merged
}

func parse(t *testing.T, text string) (o object) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &o); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return o
}

func encode(o any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err)
	}
	return text
}
