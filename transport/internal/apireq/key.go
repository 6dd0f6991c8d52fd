package apireq

import (
	"regexp"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// KeyHeader is an alternative to the field key of Submit and Begin. Some HTTP libraries send it with
// every POST, so other requests accept it, unless it could be mistaken for the transaction's key.
const (
	KeyHeader   = "Idempotency-Key"
	KeyMetadata = "idempotency-key"
)

// quotedKey matches the quoted form in the IETF draft for the header. Most clients send the key
// unquoted.
var quotedKey = regexp.MustCompile(`^"((?:[^"\\]|\\["\\])*)"$`)

// TakeKey returns a request's key, from its headers or its body.
func TakeKey(req Keyed, sent []string, bad *apierr.Invalid) string {
	taken := req.GetKey()
	for _, key := range sent {
		if m := quotedKey.FindStringSubmatch(key); m != nil {
			key = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[1])
		}
		switch {
		case txn.CheckKey(key) != nil:
			bad.Add(apierr.ReasonInvalidRequest, KeyHeader, "%v", txn.ErrInvalidKey)
		case taken != "" && taken != key:
			bad.Add(apierr.ReasonInvalidRequest, KeyHeader, "%q conflicts with the key %q; send only one", key, taken)
		}
		taken = key
	}
	return taken
}

// Keyed is a SubmitRequest or a BeginRequest.
type Keyed interface {
	GetKey() string
	GetTxid() string
}

// KeyQuery is an AbortRequest or an InquireRequest.
type KeyQuery interface {
	GetTxid() string
	GetKey() string
	GetOwner() string
}

// NamesKey reports whether a request is about a key instead of a txid.
func NamesKey(req KeyQuery) bool { return req.GetKey() != "" || req.GetOwner() != "" }
