package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"sort"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// These limits keep the audit trail to a few megabytes. Operators who need records for longer
// should export them.
const (
	// MaxAudits is the maximum number of records that are kept.
	MaxAudits = 10_000
	// AuditAge is how long a record is kept, in cluster time. The newest record is always kept.
	AuditAge = 400 * 24 * time.Hour
	// MaxAuditText is the maximum length in bytes of each text field of a record.
	MaxAuditText = 512
)

// Operator identifies who performs an administrative action, and why. The zero value is used by
// tests and for the cluster's own actions.
type Operator struct {
	Who string // the authenticated identity
	Why string // the reason that the operator gave; may be empty
}

// Audited is an operator's action together with its audit record. If the state machine performs the
// action, Command holds it, so that both are in the same log entry. Examples are PutParticipant,
// DeleteParticipant, SetGroup, txn.Arbitrate and txn.Resolve. For any other action, such as a
// membership change, Command is nil and the record is logged first.
//
// The proposer supplies the text, because two releases of the state machine could word it
// differently.
type Audited struct {
	Who    string // the authenticated identity; required
	Action string // such as "remove node"; required
	Target string // the name or id that the action applies to; optional
	Detail string // further parameters, such as an address; optional
	Why    string // the reason that the operator gave; optional

	Command Command
}

// Transaction implements txn.Command. It returns the zero txid unless the action applies to a
// transaction.
func (a Audited) Transaction() txn.TxID {
	if c, ok := a.Command.(txn.Command); ok {
		return c.Transaction()
	}
	return txn.TxID{}
}

// Wrapped returns Command, for packages that cannot import this one.
func (a Audited) Wrapped() any { return a.Command }

// Audit is a record in the audit trail.
type Audit struct {
	Number uint64   // consecutive from 1, in log order
	Index  uint64   // the index of the log entry
	Epoch  uint64   // the leader's epoch
	At     txn.Time // cluster time
	Who    string
	Action string
	Target string
	Detail string
	Why    string
	// Refused is true if the state machine rejected the action, such as the deletion of a
	// participant that is in use.
	Refused bool
}

// auditable reports whether an Audited may wrap c.
func auditable(c Command) bool {
	switch c.(type) {
	case nil, PutParticipant, DeleteParticipant, SetLineage, SetPause, SetGroup, AcceptKeys, txn.Dismissal, txn.Arbitrate, txn.Resolve:
		return true
	}
	return false
}

func auditedToProto(a Audited) (*fsmpb.Audited, error) {
	pb := &fsmpb.Audited{Who: a.Who, Action: a.Action, Target: a.Target, Detail: a.Detail, Why: a.Why}
	if a.Command == nil {
		return pb, nil
	}
	var err error
	pb.Command, err = commandToProto(a.Command)
	return pb, err
}

func auditedFromProto(pb *fsmpb.Audited) (Audited, error) {
	a := Audited{Who: pb.Who, Action: pb.Action, Target: pb.Target, Detail: pb.Detail, Why: pb.Why}
	if err := checkAudit(a.Who, a.Action, a.Target, a.Detail, a.Why); err != nil || pb.Command == nil {
		return a, err
	}
	if pb.Command.GetAudited() != nil {
		return a, errors.New("audited commands cannot be nested") // Checked first to bound the recursion.
	}
	var err error
	if a.Command, err = commandFromProto(pb.Command); err != nil {
		return a, err
	}
	if !auditable(a.Command) {
		return a, fmt.Errorf("%T is not an operator action", a.Command)
	}
	return a, nil
}

func checkAudit(who, action string, more ...string) error {
	for _, s := range append([]string{who, action}, more...) {
		if len(s) > MaxAuditText || !utf8.ValidString(s) {
			return fmt.Errorf("audit text must be valid UTF-8 of at most %d bytes, got %d bytes", MaxAuditText, len(s))
		}
	}
	if who == "" || action == "" {
		return errors.New("an audit record requires a user and an action")
	}
	return nil
}

// audits holds the audit trail as encoded protobuf records. Records are only appended at the end
// and dropped from the front, so readers and snapshots can safely share the slice.
type audits struct {
	last    uint64 // the number of the last record
	records []string
}

// add appends a record and drops those that exceed AuditAge or MaxAudits.
func (t *audits) add(r Audit) {
	t.last++
	r.Number = t.last
	b, err := marshal.Marshal(auditToProto(r))
	if err != nil {
		panic(fmt.Sprintf("fsm: cannot encode an audit record: %v", err)) // Its strings are known to be valid UTF-8.
	}
	t.records = append(t.records, string(b))
	for len(t.records) > MaxAudits || len(t.records) > 1 && t.at(0).At.Add(AuditAge) < r.At {
		t.records = t.records[1:]
	}
}

// at decodes the record at index i.
func (t audits) at(i int) Audit {
	pb := new(fsmpb.Audit)
	if err := proto.Unmarshal([]byte(t.records[i]), pb); err != nil {
		panic(fmt.Sprintf("fsm: cannot decode an audit record: %v", err))
	}
	return auditFromProto(pb)
}

// first returns the number of the oldest retained record.
func (t audits) first() uint64 { return t.last - uint64(len(t.records)) + 1 }

// restore validates and appends a record from a snapshot.
func (t *audits) restore(pb *fsmpb.Audit) error {
	if err := cmp.Or(known(pb), checkAudit(pb.Who, pb.Action, pb.Target, pb.Detail, pb.Why)); err != nil {
		return fmt.Errorf("audit record %d: %w", pb.Number, err)
	}
	n := len(t.records)
	switch {
	case pb.Time < 0 || txn.Time(pb.Time) > maxTime:
		return fmt.Errorf("audit record %d: time %d is outside the range 0 to %d", pb.Number, pb.Time, maxTime)
	case pb.Number == 0 || n > 0 && pb.Number != t.last+1:
		return fmt.Errorf("audit record %d is out of order after record %d", pb.Number, t.last)
	case n == MaxAudits:
		return fmt.Errorf("more than %d audit records", MaxAudits)
	}
	b, err := marshal.Marshal(pb)
	t.last, t.records = pb.Number, append(t.records, string(b))
	return err
}

func auditToProto(r Audit) *fsmpb.Audit {
	return &fsmpb.Audit{
		Number: r.Number, Index: r.Index, Epoch: r.Epoch, Time: int64(r.At), Who: r.Who,
		Action: r.Action, Target: r.Target, Detail: r.Detail, Why: r.Why, Refused: r.Refused,
	}
}

func auditFromProto(pb *fsmpb.Audit) Audit {
	return Audit{
		Number: pb.Number, Index: pb.Index, Epoch: pb.Epoch, At: txn.Time(pb.Time), Who: pb.Who,
		Action: pb.Action, Target: pb.Target, Detail: pb.Detail, Why: pb.Why, Refused: pb.Refused,
	}
}

// TrailUpTo returns the audit records of the log entries up to and including an index, newest first.
func (m *Machine) TrailUpTo(index uint64) iter.Seq[Audit] {
	m.mu.RLock()
	t := m.state.audits
	m.mu.RUnlock()
	return func(yield func(Audit) bool) {
		i := sort.Search(len(t.records), func(i int) bool { return t.at(i).Index > index })
		for i > 0 && yield(t.at(i-1)) {
			i--
		}
	}
}

// Trail returns a page of audit records, newest first. Their numbers are greater than after and,
// unless before is 0, less than before. limit is capped at 1000, and defaults to 100 if it is not
// positive. more reports whether older records remain.
func (m *Machine) Trail(after, before uint64, limit int) (page []Audit, more bool) {
	m.mu.RLock()
	t := m.state.audits
	m.mu.RUnlock()
	if limit = min(limit, maxPage); limit <= 0 {
		limit = defaultPage
	}
	number := t.last
	if before > 0 {
		number = min(number, before-1)
	}
	for ; number > after && number >= t.first() && len(t.records) > 0; number-- {
		if len(page) == limit {
			return page, true
		}
		page = append(page, t.at(int(number-t.first())))
	}
	return page, false
}
