package branch

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// These match the limits that decree enforces.
	maxCluster = 255 // bytes in a cluster ID
	maxNumber  = 256 // branches in a transaction
	digestSize = 32  // SHA-256

	// maxReason is how many bytes of a reason or an error message decree stores.
	maxReason = 512
	// maxResult is the largest result that decree accepts from a branch, in bytes.
	maxResult = 4 << 10
)

// txid is a transaction ID, a UUIDv7. Its first 48 bits are its creation time in milliseconds since
// the Unix epoch.
type txid [txidSize]byte

const txidSize = 16

func (id txid) String() string { return uuid.UUID(id).String() }

// time returns the ID's creation time in nanoseconds since the Unix epoch.
func (id txid) time() int64 {
	return int64(binary.BigEndian.Uint64(id[:8])>>16) * 1_000_000
}

// message is a validated request.
type message struct {
	branch  Branch
	id      txid // branch.TxID in binary form
	epoch   uint64
	horizon int64
	digest  []byte // set only for a prepare
}

// key returns the branch's key in its cluster's buckets.
func (m message) key() (k branchKey) {
	copy(k[:], m.id[:])
	binary.BigEndian.PutUint16(k[txidSize:], uint16(m.branch.Number))
	return k
}

// storedBranch returns the branch with the payload and result that its prepare stored in r.
func (m message) storedBranch(r Record) Branch {
	b := m.branch
	b.Payload, b.Result = r.Payload, string(r.Result)
	return b
}

// parseMessage converts a request's branch and validates its fields. The error lists every problem.
func parseMessage(w *participantv1.Branch) (message, error) {
	if w == nil {
		return message{}, errors.New("branch: missing")
	}
	var problems []error
	if err := checkCluster(w.GetCluster()); err != nil {
		problems = append(problems, fmt.Errorf("branch.%w", err))
	}
	id, err := uuid.Parse(w.GetTxid())
	if err != nil || len(w.GetTxid()) != 36 || id.Version() != 7 || id.Variant() != uuid.RFC4122 {
		problems = append(problems, errors.New("branch.txid: expected a UUIDv7 such as 01890a5d-ac96-774b-bcce-b302099a8057"))
	}
	if n := w.GetNumber(); n < 1 || n > maxNumber {
		problems = append(problems, fmt.Errorf("branch.number: got %d, expected 1 to %d", n, maxNumber))
	}
	if w.GetHorizon() < 0 {
		problems = append(problems, fmt.Errorf("branch.horizon: %d is before 1970", w.GetHorizon()))
	}
	return message{
		branch:  Branch{Cluster: w.GetCluster(), TxID: id.String(), Number: int(w.GetNumber())},
		id:      txid(id),
		epoch:   w.GetEpoch(),
		horizon: w.GetHorizon(),
	}, errors.Join(problems...)
}

func checkCluster(id string) error {
	if id == "" || len(id) > maxCluster {
		return fmt.Errorf("cluster: got %d bytes, expected 1 to %d", len(id), maxCluster)
	}
	return nil
}

// statusError maps an error to a gRPC status. decree acts only on a stale epoch; the other codes
// are for operators and dashboards.
func statusError(err error) error {
	code := codes.Unknown
	var failed *serviceError
	switch {
	case errors.Is(err, errStaleEpoch):
		return callmany.StaleEpoch(clip(err.Error()))
	case errors.Is(err, errFull), errors.Is(err, ErrClusters):
		code = codes.ResourceExhausted
	case errors.Is(err, errStuck), errors.Is(err, errHazard):
		code = codes.FailedPrecondition
	case errors.Is(err, context.DeadlineExceeded):
		code = codes.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		code = codes.Canceled
	case errors.As(err, &failed):
		code = codes.Unknown
	default:
		code = codes.Internal // a storage error
	}
	return status.Error(code, clip(err.Error()))
}

func invalid(err error) error { return status.Error(codes.InvalidArgument, err.Error()) }

// clip truncates a reason or an error message to the length that decree stores.
func clip(s string) string { return callmany.Clip(s, maxReason) }
