package transport

import (
	"context"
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

// quotedKey is the form that the IETF's draft of the header has; most programs send the bare key.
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

// metadataKeys returns the values of keyHeader in a call's metadata. An empty value means no key, as in the field.
func metadataKeys(ctx context.Context) []string {
	return slices.DeleteFunc(metadata.ValueFromIncomingContext(ctx, "idempotency-key"), func(key string) bool { return key == "" })
}

// keyOfCall returns the key of a gRPC request, from its field or else from the metadata. The field takes precedence
// without an error, because released versions accept clients whose interceptors add another key to every call.
// The caller stores the result in the request, because metadata is not forwarded to the leader.
func keyOfCall(ctx context.Context, req keyedRequest) (string, error) {
	if req.GetKey() != "" || hasTxID(req) {
		return req.GetKey(), nil
	}
	var bad invalidError
	key := takeKey(req, metadataKeys(ctx), &bad)
	return key, bad.err()
}

// checkStreamKey rejects a submission that would rely on a key in its stream's metadata. Ignoring that key would
// run a retry twice, and sharing it would turn the second of two equal payments into a replay of the first.
func checkStreamKey(stream context.Context, req keyedRequest) error {
	if req.GetKey() != "" || hasTxID(req) || len(metadataKeys(stream)) == 0 {
		return nil
	}
	return invalidError{{reasonInvalidRequest, "key", "must be set in each submission, because the metadata idempotency-key cannot name one transaction of a stream"}}
}
