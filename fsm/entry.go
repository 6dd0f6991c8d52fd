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

// Bounds of what a log entry may hold. Nodes must agree on them, so each is a
// part of the entry's version and no configuration.
const (
	// MaxEntryBytes bounds an encoded entry: Raft replicates and stores it as one
	// message. It leaves room for a transaction of [MaxTransactionBytes] and the
	// names of its branches.
	MaxEntryBytes = 16 << 20
	// MaxTransactionBytes bounds the payloads of one transaction, so that it always
	// fits one snapshot record. The coordinator's own bound lies well below.
	MaxTransactionBytes = 8 << 20
	// MaxTimeout bounds a transaction's time: past a month it is no transaction,
	// and a deadline must not overflow.
	MaxTimeout = 31 * 24 * time.Hour
	// MaxNameBytes bounds names of participants, drivers, nodes and clusters.
	MaxNameBytes = 255
	// MaxConfigBytes bounds a participant's configuration, which every node keeps
	// in memory and every snapshot holds.
	MaxConfigBytes = 64 << 10
	// MaxCollect bounds the transactions that one [Collect] forgets, so that it
	// holds up the commands behind it for some milliseconds at most.
	MaxCollect = 10_000
)

// maxTime is the last cluster time that leaves room for a deadline and for clock
// skew, in the year 2262.
const maxTime = math.MaxInt64 - txn.Time(MaxTimeout) - txn.Time(txn.MaxSkew)

// ErrInvalidEntry is wrapped by all that [Encode] refuses.
var ErrInvalidEntry = errors.New("invalid log entry")

// Entry is the content of one Raft log entry: commands of many transactions that
// were waiting at the same time. An entry without commands only moves cluster
// time and the horizon.
type Entry struct {
	Header   txn.Header
	Commands []Command
}

// Command is one of txn.Stage, txn.Enlist, txn.Prepare, txn.RecordVote, txn.SaveRecord, txn.Decide,
// txn.Presume, txn.Arbitrate, txn.Resolve, txn.Acknowledge, txn.ReportLoss, [Lead], [PutParticipant], [DeleteParticipant],
// [SetLineage], [Collect], [SetRetention], [RaiseLevel], [SetGroup], [AcceptKeys] and [Audited], each as a value and not as a pointer.
type Command any

// Lead opens the epoch that its entry's header names; it stands alone in the
// entry, and the epoch must be the entry's Raft term (rule R3).
type Lead struct {
	Node    string // the leader
	Cluster string // the cluster's id; that of the first Lead is kept for ever
}

// PutParticipant registers a participant or changes its registration. The
// revision is the state machine's to give.
type PutParticipant struct {
	Participant Participant
	// Replaces says, by an operator's word, that the resource which was registered is gone
	// for good, and that this one is to be told what that is owed.
	Replaces bool
}

// DeleteParticipant ends a registration.
type DeleteParticipant struct {
	Name string
}

// Collect forgets finished transactions whose id and whose end are both old enough. Damaged
// transactions stay.
//
// Below LevelHistory, old enough means before the horizon. From that level on it means before
// txn.Cluster.Forgotten, which Retention advances, and all of them are forgotten at once.
type Collect struct {
	Limit     int           // of those removed from memory, oldest first; from 1 to MaxCollect
	Retention time.Duration // 0 leaves Forgotten unchanged
}

// AcceptKeys says, by an operator's word, that after a restore no request from before is
// repeated any more: a submission with a key that is not known is a new one.
type AcceptKeys struct{}

// Participant is what an operator registered under a name.
type Participant struct {
	Name   string
	Driver string
	Config []byte // the driver's own, opaque here
	// Identity names the resource that the configuration led to when it was
	// registered; empty where the driver cannot tell.
	Identity string
	// Mode is that of its branches.
	Mode txn.Mode
	// Revision is new after each change of any registration's content, and was
	// never given before.
	Revision uint64
	// Lineage is set only by [SetLineage].
	Lineage Lineage
}

// Encode makes the bytes of a log entry. It reads them back as every node will,
// and refuses with [ErrInvalidEntry] what a node could not apply: a bad entry must
// never be committed, because it would stop all nodes (rule R12).
//
// The detail of an abort's reason is for people and comes from outside; it is cut
// to txn.MaxReasonDetail bytes of UTF-8 rather than refused.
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

// HeaderBytes is more than an entry's header can take; the rest of MaxEntryBytes
// is for commands, of which each takes [Size] bytes.
const HeaderBytes = 64

// Size is how many bytes a command takes in an encoded entry; 0 for what is no
// command.
func Size(c Command) int {
	pb, err := commandToProto(c)
	if err != nil {
		return 0
	}
	return 1 + protowire.SizeBytes(proto.Size(pb)) // The tag of Entry.commands takes one byte.
}

// marshal gives the same bytes for the same message, always.
var marshal = proto.MarshalOptions{Deterministic: true}
