package grpcparticipant

import "github.com/decree-tx/decree/participants"

// Streams reports whether p currently has an open stream.
func Streams(p participants.Participant) bool { return p.(*client).streams.current.Load() != nil }
