package transport

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/metadata"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This file applies an idempotency key that was sent as gRPC metadata.

// sentKeys returns the idempotency keys in a call's metadata.
func sentKeys(ctx context.Context) []string {
	return slices.DeleteFunc(metadata.ValueFromIncomingContext(ctx, apireq.KeyMetadata), func(key string) bool { return key == "" })
}

// keyOfCall returns the key of a unary gRPC request, from its field or the metadata. The caller stores the result in
// the request, because metadata is not forwarded to the leader.
//
// Values that are not one valid key are hashed, so that they still identify a retry.
func keyOfCall(ctx context.Context, req apireq.Keyed) (string, error) {
	sent := sentKeys(ctx)
	var bad apierr.Invalid
	if key := apireq.TakeKey(req, sent, &bad); len(bad) == 0 || req.GetKey() != "" {
		return key, bad.Err()
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(sent, "\n")))), nil
}

// errKeyOnStream rejects a submission without a key on a stream that has one.
var errKeyOnStream = apierr.InvalidField(apierr.ReasonInvalidRequest, "key",
	"is required, because the stream's metadata "+apireq.KeyMetadata+" cannot apply to its many submissions; give each its own key, or remove the metadata")

// checkLateKey rejects a Commit that was sent with a key if its transaction has none. The key would not keep
// the caller's next attempt from committing too.
func (s *transactions) checkLateKey(ctx context.Context, req *decreev1.CommitRequest) error {
	if len(sentKeys(ctx)) == 0 {
		return nil
	}
	found, err := s.Get(ctx, &decreev1.GetRequest{Txid: req.GetTxid()})
	tx := found.GetTransaction()
	// Commit reports an unknown transaction itself, unless it is about to begin it.
	if err != nil && req.GetBegin() == nil || tx.GetKey() != "" || tx.GetDecided() != nil {
		return nil
	}
	return apierr.InvalidField(apierr.ReasonInvalidRequest, apireq.KeyHeader, "has no effect, because the transaction was begun without a key; send it when you begin the transaction")
}
