package fsm

import (
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// These constants limit the contents of a log entry. All nodes must agree on them, so they are part
// of the entry format and cannot be configured.
const (
	// MaxEntryBytes is the maximum size of an encoded entry, which Raft replicates and stores as
	// one message. It is enough for a transaction of [MaxTransactionBytes] and the names of its
	// branches.
	MaxEntryBytes = 16 << 20
	// MaxTransactionBytes limits the total payload size of a transaction, so that it always fits in
	// one snapshot record. The coordinator's own limit is much lower.
	MaxTransactionBytes = 8 << 20
	// MaxTimeout is the longest transaction timeout. No real transaction needs more than a month,
	// and the limit keeps deadlines from overflowing.
	MaxTimeout = 31 * 24 * time.Hour
	// MaxNameBytes bounds names of participants, drivers, nodes and clusters.
	MaxNameBytes = 255
	// MaxConfigBytes bounds a participant's configuration, which every node keeps
	// in memory and every snapshot holds.
	MaxConfigBytes = 64 << 10
	// MaxCollect limits how many transactions one [Collect] removes, so that it delays later
	// commands by at most a few milliseconds.
	MaxCollect = 10_000
)

// maxTime is the latest cluster time to which a timeout and clock skew can be added without
// overflow. It is in the year 2262.
const maxTime = math.MaxInt64 - txn.Time(MaxTimeout) - txn.Time(txn.MaxSkew)

// ErrInvalidEntry is wrapped by every error that [Encode] returns.
var ErrInvalidEntry = errors.New("invalid log entry")

// Entry is the content of one Raft log entry. It batches the commands of transactions that were
// waiting at the same time. An entry without commands only advances cluster time and the horizon.
type Entry struct {
	Header   txn.Header
	Commands []Command
}

// Command is one of txn.Stage, txn.Label, txn.Enlist, txn.Prepare, txn.RecordVote, txn.SaveRecord, txn.Decide, txn.CommitBatch,
// txn.Presume, txn.Arbitrate, txn.Resolve, txn.Acknowledge, txn.ReportLoss, txn.Adopt, txn.AbortHeld, a txn.RecoveryCommand,
// [Lead], [PutParticipant], [DeleteParticipant],
// [SetLineage], [SetPause], [Collect], [SetRetention], [RaiseLevel], [SetGroup], [AcceptKeys] and [Audited], each as a value and not as a pointer.
type Command any

// Lead starts a new leader's epoch. It must be the only command in its entry, and the epoch in the
// entry's header must equal the entry's Raft term (R3).
type Lead struct {
	Node    string // the leader
	Cluster string // the cluster's id; only the first Lead sets it
	// Followed means that the node followed the previous epoch's leader until just before its election.
	Followed bool
}

// PutParticipant registers a participant or changes its registration. The state machine assigns the
// revision.
type PutParticipant struct {
	Participant Participant
	// Replaces is an operator's confirmation that the registered resource is permanently lost. Its
	// undelivered decisions are sent to the new resource.
	Replaces bool
}

// DeleteParticipant removes a registration.
type DeleteParticipant struct {
	Name string
}

// Collect forgets finished transactions whose txid timestamp and finish time are both before a
// cutoff. Damaged transactions are kept.
//
// The cutoff is txn.Cluster.Forgotten, which Retention advances, and all transactions before it are
// forgotten at once. At the levels without a history, it is the horizon.
type Collect struct {
	Limit     int           // the most to remove from memory, oldest first; 1 to MaxCollect
	Retention time.Duration // 0 leaves Forgotten unchanged
}

// AcceptKeys is an operator's confirmation that clients have stopped retrying requests from before
// a restore. A submission with an unknown idempotency key is then treated as new.
type AcceptKeys struct{}

// Participant is the registration of a participant.
type Participant struct {
	Name   string
	Driver string
	Config []byte // the driver's configuration; opaque to this package
	// Identity identifies the resource that the configuration pointed to when it was registered. It
	// is empty if the driver cannot identify the resource.
	Identity string
	// Mode is the mode of the participant's branches.
	Mode txn.Mode
	// Revision changes whenever the registration does. All participants share one counter, so a
	// revision is never reused.
	Revision uint64
	// Lineage is set only by [SetLineage].
	Lineage Lineage
	// Paused is the entry of the [SetPause] that has paused the participant, or zero.
	Paused txn.Stamp
}

// Encode serializes a log entry. It then decodes the result as every node will, and returns
// [ErrInvalidEntry] if that fails. An invalid entry must never be committed, because it would stop
// all nodes (R12).
//
// The detail of an abort reason is free text from outside the cluster, so Encode truncates it to
// txn.MaxReasonDetail bytes of UTF-8 instead of rejecting it.
func Encode(e Entry) ([]byte, error) {
	pb := &fsmpb.Entry{
		Version: uint32(entryLevel(e.Commands)), Epoch: e.Header.Epoch, Time: int64(e.Header.Time), Horizon: int64(e.Header.Horizon),
		Commands: make([]*fsmpb.Command, len(e.Commands)),
	}
	for i, c := range e.Commands {
		var err error
		if pb.Commands[i], err = commandToProto(c); err != nil {
			return nil, fmt.Errorf("%w: command %d: %w", ErrInvalidEntry, i+1, err)
		}
	}
	b, err := marshal.Marshal(pb)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidEntry, err)
	}
	if len(b) > MaxEntryBytes {
		return nil, fmt.Errorf("%w: %d bytes exceed the limit of %d", ErrInvalidEntry, len(b), MaxEntryBytes)
	}
	if _, err := decode(b); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidEntry, err)
	}
	return b, nil
}

// HeaderBytes is an upper bound on the size of an entry's header. The rest of MaxEntryBytes is
// available for commands; see [Size].
const HeaderBytes = 64

// Size returns the number of bytes that c takes in an encoded entry, or 0 if c is not a command.
func Size(c Command) int {
	pb, err := commandToProto(c)
	if err != nil {
		return 0
	}
	return 1 + protowire.SizeBytes(proto.Size(pb)) // The tag of Entry.commands takes one byte.
}

// marshal always encodes the same message to the same bytes.
var marshal = proto.MarshalOptions{Deterministic: true}
