package fsm

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

// MaxParticipants limits the size of the registry. The whole registry is copied whenever one
// registration changes, and every node opens every participant.
const MaxParticipants = 4096

// A command can fail with these errors, as well as with those of package txn. A command that fails
// changes no state.
var (
	// ErrUnknownParticipant is wrapped with the names that are not registered.
	ErrUnknownParticipant = errors.New("unknown participant")
	// ErrParticipantInUse means that a participant cannot be deleted or changed in this way,
	// because unfinished transactions have a branch on it (R10). It is returned wrapped.
	ErrParticipantInUse = errors.New("the participant has unfinished transactions")
	// ErrRegisteredAnew means that a participant's mode changed after the branch was submitted.
	ErrRegisteredAnew = errors.New("the participant's registration changed while the transaction was running: submit the transaction again")
	// ErrTooManyParticipants means that a registration would exceed MaxParticipants.
	ErrTooManyParticipants = fmt.Errorf("the limit of %d participants is reached", MaxParticipants)
	// ErrTransactionTooLarge means that a branch's payload would make its transaction larger than
	// MaxTransactionBytes.
	ErrTransactionTooLarge = fmt.Errorf("the payloads of the transaction exceed %d bytes", MaxTransactionBytes)
)

func unknownParticipant(name string) error {
	return fmt.Errorf("%w: %s", ErrUnknownParticipant, name)
}

func inUse(name string, n int) error {
	return fmt.Errorf("%w: %s has %d", ErrParticipantInUse, name, n)
}

// readError is a failed read of the history store. It must not become a command's result, because
// the same read may succeed on other nodes.
type readError struct{ error }

// Applied is the result of applying a Raft log entry. Apply returns it by value.
type Applied struct {
	Index uint64
	// Err is set if the whole entry was rejected and changed nothing. It wraps txn.ErrStaleEpoch if
	// the entry came from a deposed leader. After the state machine has stopped, it is the error
	// that was passed to Options.Halt.
	Err     error
	Results []Result // one for each command, in order
}

// Result is the result of one command.
type Result struct {
	// Transaction is the transaction after the command, which is unchanged if Err is set. It is nil
	// if the transaction is unknown.
	Transaction *txn.Transaction
	Due         []txn.Work         // the work that the leader must do as a result
	Members     []*txn.Transaction // those that a CommitBatch committed
	Participant *Participant       // the registration that a PutParticipant stored, with its revision
	Collected   int                // the number of transactions that a Collect removed from memory
	Err         error              // set if the command was rejected and changed nothing
}

// ApplyBatch implements raft.BatchingFSM. A batch can include configuration entries, and Raft
// expects a result for every entry.
func (m *Machine) ApplyBatch(logs []*raft.Log) []any {
	out := make([]any, len(logs))
	for i, l := range logs {
		out[i] = m.Apply(l)
	}
	return out
}

// Apply implements raft.FSM. It returns an [Applied].
func (m *Machine) Apply(l *raft.Log) any {
	if err := m.err(); err != nil {
		return Applied{Index: l.Index, Err: err}
	}
	if l.Index <= m.state.index {
		return m.stopAt(l, fmt.Errorf("entry %d was already applied (the last applied entry is %d): "+
			"stop this node and report this as a bug in decree", l.Index, m.state.index))
	}
	var e Entry
	if l.Type == raft.LogCommand {
		var err error
		if e, err = decode(l.Data); err != nil {
			return m.stopAt(l, unreadable(err))
		}
	}
	m.mu.Lock()
	m.state.index = l.Index
	before := m.state.cluster.Now
	out := Applied{Index: l.Index}
	var changed []*txn.Transaction
	var err error
	if l.Type == raft.LogCommand {
		changed, err = m.applyEntry(l, e, &out)
	}
	now := m.state.cluster.Now
	m.mu.Unlock()
	if err == nil {
		err = m.moveToDisk(len(e.Commands))
	}
	if err != nil {
		return m.stopAt(l, storeFailed(err))
	}
	if now > before {
		m.onTime(now)
	}
	m.feed.publish(changed)
	return out
}

// stopAt halts the node because it cannot apply l.
func (m *Machine) stopAt(l *raft.Log, err error) Applied {
	err = fmt.Errorf("log entry %d of term %d: %w", l.Index, l.Term, err)
	m.stop(err)
	return Applied{Index: l.Index, Err: err}
}

// unreadable adds advice for the operator to a decoding error.
func unreadable(err error) error {
	if errors.Is(err, errNewer) {
		return fmt.Errorf("%w: upgrade decree on this node and restart it; no data is lost", err)
	}
	return fmt.Errorf("cannot decode the entry: %w: the log on this node is corrupt or was not written by decree: %s", err, replaceAdvice)
}

// applyEntry applies one log entry and returns the transactions that it changed, in order. An error
// means that a history read failed. The entry is then only partly applied, and the node must stop.
// The caller must hold m.mu.
func (m *Machine) applyEntry(l *raft.Log, e Entry, out *Applied) (changed []*txn.Transaction, _ error) {
	cluster, err := m.admit(l, e)
	if err != nil {
		m.stats.Refused++
		out.Err = err
		return nil, nil
	}
	if before := m.state.cluster; cluster.Epoch != before.Epoch && m.state.level.hasHistory() {
		m.state.stored.addGap(before.Now, cluster.Now)
		if m.state.level.hasRecovery() {
			m.state.recovery = m.state.recovery.Lead(before, cluster, e.Commands[0].(Lead).Followed)
		}
	}
	m.state.cluster = cluster
	m.stats.Entries++
	m.stats.Bytes += uint64(len(l.Data))
	m.stats.Commands += uint64(len(e.Commands))

	out.Results = make([]Result, len(e.Commands))
	for i, c := range e.Commands {
		r := &out.Results[i]
		if r.Err = allows(m.state.level, c); r.Err != nil {
			continue // Leaders never propose such a command, but nodes must not diverge if one does.
		}
		at := txn.At{Cluster: m.state.cluster, Index: l.Index} // An earlier command may have set the group.
		var moved bool
		if *r, moved = m.state.applyCommand(at, c); moved {
			changed = append(append(changed, r.Transaction), r.Members...)
		}
		if failed, ok := r.Err.(readError); ok {
			return nil, failed.error
		}
	}
	m.level.Store(uint32(m.state.level))
	return changed, nil
}

// applyCommand applies a command and reports whether it changed a transaction.
func (s *state) applyCommand(at txn.At, c Command) (r Result, moved bool) {
	switch c := c.(type) {
	case Audited:
		return s.applyAudited(at, c)
	case txn.CommitBatch:
		return s.commitBatch(at, c)
	case txn.Command:
		return s.step(at, c)
	case SetPause:
		return Result{Err: s.setPause(at, c)}, false
	default:
		return s.applyAdmin(c), false
	}
}

// applyAudited applies an operator's command, if there is one, and records it.
func (s *state) applyAudited(at txn.At, c Audited) (r Result, moved bool) {
	if c.Command != nil {
		r, moved = s.applyCommand(at, c.Command)
	}
	s.audits.add(Audit{
		Index: at.Index, Epoch: at.Epoch, At: at.Now, Who: c.Who, Action: c.Action,
		Target: c.Target, Detail: c.Detail, Why: c.Why, Refused: r.Err != nil,
	})
	return r, moved
}

// admit checks an entry's header and returns the new cluster state. The epoch must also equal the
// entry's Raft term, because a deposed leader can append an entry under its successor's term before
// the successor has opened its epoch. See "Two guards against a deposed leader" in DESIGN.md.
func (m *Machine) admit(l *raft.Log, e Entry) (txn.Cluster, error) {
	if e.Header.Epoch != l.Term {
		return txn.Cluster{}, fmt.Errorf("%w: epoch %d in an entry of term %d", txn.ErrStaleEpoch, e.Header.Epoch, l.Term)
	}
	if len(e.Commands) == 1 {
		if _, ok := e.Commands[0].(Lead); ok {
			return m.state.cluster.Lead(e.Header)
		}
	}
	return m.state.cluster.Admit(e.Header)
}

// step applies a command to its transaction and reports whether the transaction changed.
func (s *state) step(at txn.At, c txn.Command) (r Result, moved bool) {
	prev, err := s.reader().transaction(c.Transaction())
	if err != nil {
		return Result{Err: readError{err}}, false
	}
	next, due, err := txn.Step(at, prev, c)
	if next != prev && s.level.hasRecovery() && !s.noteCommit(c, prev, next) {
		next, due, err = txn.Step(at, prev, txn.Decide{ID: prev.ID, Decision: txn.Abort, Reason: txn.KeyUnproven})
	}
	if err == nil && next != prev {
		err = s.checkStep(c, next)
	}
	if err != nil {
		return Result{Transaction: prev, Err: err}, false
	}
	if next == prev {
		return Result{Transaction: prev}, false
	}
	s.noteLostDecision(prev, next)
	s.put(prev, next)
	return Result{Transaction: next, Due: due}, true
}

// checkStep makes the checks that txn.Step leaves out: the participants must be registered, the
// key's last run must allow a new one, and the transaction must not be too large. Decisions are
// exempt. If a decision adds branches, their prepares have already been sent, whether or not the
// participants are registered.
func (s *state) checkStep(c txn.Command, next *txn.Transaction) error {
	switch c := c.(type) {
	case txn.Stage:
		if err := s.registered(c.Branches); err != nil {
			return err
		}
		if next.Key() != "" {
			last, err := s.reader().lastRun(next.Owner, next.Key(), next.ID)
			if err != nil {
				return readError{err}
			}
			if err := txn.CheckRun(last, next); err != nil {
				return err
			}
		}
	case txn.Enlist:
		if err := s.checkAdded([]txn.Branch{c.Branch}); err != nil {
			return err
		}
	case txn.Prepare:
		if err := s.checkAdded(c.Branches); err != nil {
			return err
		}
	case txn.Resend:
		return s.registered(next.Branches[c.Branch-1 : c.Branch])
	case txn.SaveRecord:
	default:
		return nil
	}
	size := 0
	for i := range next.Branches {
		size += len(next.Branches[i].Payload) + len(next.Branches[i].Record)
	}
	if size > MaxTransactionBytes {
		return ErrTransactionTooLarge
	}
	return nil
}

// applyAdmin applies a command that does not belong to a single transaction.
func (s *state) applyAdmin(c Command) Result {
	switch c := c.(type) {
	case Lead:
		if s.clusterID == "" {
			s.clusterID = c.Cluster
		}
		return Result{}
	case PutParticipant:
		p, err := s.putParticipant(c.Participant, c.Replaces)
		if err != nil {
			return Result{Err: err}
		}
		return Result{Participant: &p}
	case DeleteParticipant:
		return Result{Err: s.deleteParticipant(c.Name)}
	case SetLineage:
		return Result{Err: s.setLineage(c)}
	case Collect:
		return Result{Collected: s.collect(c)}
	case SetRetention:
		s.policy = c.Retention
		return Result{}
	case RaiseLevel:
		s.raiseLevel(c.Level)
		return Result{}
	case txn.RecoveryCommand:
		s.applyRecovery(c)
		return Result{}
	case SetGroup:
		return Result{Err: s.setGroup(c.Group)}
	case AcceptKeys:
		s.cluster.Restored.KeysAccepted = s.cluster.Restored != txn.Restored{}
		return Result{}
	default:
		panic(fmt.Sprintf("fsm: unhandled command type %T", c)) // The decoder produces no other types.
	}
}
