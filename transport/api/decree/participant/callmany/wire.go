package callmany

import (
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// These identify the only error that has a meaning in the protocol; see the .proto file.
const (
	errorDomain      = "decree"
	reasonStaleEpoch = "STALE_EPOCH"
)

// StaleEpoch returns the error with which a service rejects a call from a deposed leader.
func StaleEpoch(message string) error {
	s := status.New(codes.FailedPrecondition, message)
	withReason, err := s.WithDetails(&errdetails.ErrorInfo{Domain: errorDomain, Reason: reasonStaleEpoch})
	if err != nil {
		return s.Err() // Without the detail, the caller treats the outcome as unknown.
	}
	return withReason.Err()
}

// IsStaleEpoch reports whether s is the status of a [StaleEpoch] error. A stale epoch stops the
// caller's work, so a service's own FAILED_PRECONDITION must not be mistaken for one.
func IsStaleEpoch(s *status.Status) bool {
	if s.Code() != codes.FailedPrecondition {
		return false
	}
	for _, d := range s.Details() {
		if e, ok := d.(*errdetails.ErrorInfo); ok && e.GetDomain() == errorDomain && e.GetReason() == reasonStaleEpoch {
			return true
		}
	}
	return false
}

// recoverPage is the number of branches in one message of a Recover stream. It keeps a message far
// below the 4 MiB that gRPC clients accept.
const recoverPage = 1000

// SendRecovered sends branches as the response to Recover, converting one page at a time. It blocks
// while the caller does not read.
func SendRecovered[B any](out grpc.ServerStreamingServer[participantv1.RecoverResponse], branches []B, toWire func(B) *participantv1.Branch) error {
	for chunk := range slices.Chunk(branches, recoverPage) {
		page := make([]*participantv1.Branch, len(chunk))
		for i, b := range chunk {
			page[i] = toWire(b)
		}
		if err := out.Send(&participantv1.RecoverResponse{Branches: page}); err != nil {
			return err
		}
	}
	return nil
}

// Clip makes s valid UTF-8, as protobuf requires, and truncates it to at most limit bytes without
// splitting a character.
func Clip(s string, limit int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= limit {
		return s
	}
	for !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit]
}
