package transport

import (
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file reads an idempotency key from an HTTP header or from gRPC metadata.

// keyHeader is an alternative to the field key of Submit and Begin. Some HTTP libraries send it with
// every POST, so it is ignored in other requests, and in a request that has its own txid.
const keyHeader = "Idempotency-Key"

// quotedKey matches the quoted form in the IETF draft for the header. Most clients send the key
// unquoted.
var quotedKey = regexp.MustCompile(`^"((?:[^"\\]|\\["\\])*)"$`)

// takeKey returns a request's key, from its headers or its body.
func takeKey(req keyedRequest, sent []string, bad *invalidError) string {
	taken := req.GetKey()
	if hasTxID(req) {
		return taken // the txid already makes a retry safe
	}
	for _, key := range sent {
		if m := quotedKey.FindStringSubmatch(key); m != nil {
			key = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[1])
		}
		switch {
		case txn.CheckKey(key) != nil:
			bad.add(reasonInvalidRequest, keyHeader, "%v", txn.ErrInvalidKey)
		case taken != "" && taken != key:
			bad.add(reasonInvalidRequest, keyHeader, "%q conflicts with the key %q; send only one", key, taken)
		}
		taken = key
	}
	return taken
}

func hasTxID(req keyedRequest) bool { return req.GetTxid() != "" && req.GetTxid() != noTxID }

// keyOfCall returns the key of a unary gRPC request, from its field or else from the metadata. The caller stores
// the result in the request, because metadata is not forwarded to the leader.
//
// It rejects nothing, because released versions accept any metadata. Values that are not one valid key are hashed,
// so that they still identify a retry.
func keyOfCall(ctx context.Context, req keyedRequest) string {
	if req.GetKey() != "" || hasTxID(req) {
		return req.GetKey()
	}
	sent := slices.DeleteFunc(metadata.ValueFromIncomingContext(ctx, "idempotency-key"), func(key string) bool { return key == "" })
	var bad invalidError
	if key := takeKey(req, sent, &bad); len(bad) == 0 {
		return key
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(sent, "\n"))))
}
