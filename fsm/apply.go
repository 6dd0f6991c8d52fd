package fsm

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

// MaxParticipants bounds the registry: each registration is copied when one
// changes, and each node opens all of them.
const MaxParticipants = 4096

// Errors that a command can be answered with, beside those of package txn. None
// of them changed any state.
var (
	// ErrUnknownParticipant is wrapped with the names that are not registered.
	ErrUnknownParticipant = errors.New("unknown participant")
	// ErrParticipantInUse is wrapped where unfinished transactions have a branch
	// at the participant (rule R10).
	ErrParticipantInUse = errors.New("the participant has unfinished transactions")
	// ErrRegisteredAnew refuses a branch for what its participant was when it was submitted.
	ErrRegisteredAnew = errors.New("the participant's registration changed while the transaction was running: submit the transaction again")
	// ErrTooManyParticipants answers a registration past MaxParticipants.
	ErrTooManyParticipants = fmt.Errorf("the limit of %d participants is reached", MaxParticipants)
	// ErrTransactionTooLarge answers a branch whose payload brings its transaction
	// over MaxTransactionBytes.
	ErrTransactionTooLarge = fmt.Errorf("the payloads of the transaction exceed %d bytes", MaxTransactionBytes)
)

func unknownParticipant(name string) error {
	return fmt.Errorf("%w: %s", ErrUnknownParticipant, name)
}

func inUse(name string, n int) error {
	return fmt.Errorf("%w: %s has %d", ErrParticipantInUse, name, n)
}

// readError is a failed read of the history store. It is no answer to a command: other nodes may
// succeed where this one has failed.
type readError struct{ error }

// Applied is the response of an applied Raft log entry, as a value.
type Applied struct {
	Index uint64
	// Err refuses the entry as a whole, which then changed nothing. It wraps
	// txn.ErrStaleEpoch where another leader drives, and is what went to
	// Options.Halt after the state machine stopped.
	Err     error
	Results []Result // one a command, in their order
}

// Result answers one command.
type Result struct {
	// Transaction is the state after a transaction's command, or before it where
	// Err is set; nil where the log does not know the transaction.
	Transaction *txn.Transaction
	Due         []txn.Work   // what the command made due
	Participant *Participant // of a PutParticipant, with its revision
	Collected   int          // how many transactions a Collect forgot
	Err         error        // the command was refused and changed nothing
}

// ApplyBatch implements raft.BatchingFSM. Raft hands it configuration entries as well, and
// wants an answer to each entry.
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
		m.heard(now)
	}
	m.feed.publish(changed)
	return out
}

// stopAt halts the node on an entry.
func (m *Machine) stopAt(l *raft.Log, err error) Applied {
	err = fmt.Errorf("log entry %d of term %d: %w", l.Index, l.Term, err)
	m.stop(err)
	return Applied{Index: l.Index, Err: err}
}

// unreadable says what an operator can do about an entry.
func unreadable(err error) error {
	if errors.Is(err, errNewer) {
		return fmt.Errorf("%w: upgrade decree on this node and restart it; no data is lost", err)
	}
	return fmt.Errorf("cannot decode the entry: %w: the log on this node is corrupt or was not written by decree: "+
		"add a node with a new id and an empty data directory, then remove this one", err)
}

// applyEntry carries out one entry of the log and returns the transactions that
// it changed, in order. The error is that of a failed read, after which the entry is
// only partly applied and the node must stop. m.mu is held.
func (m *Machine) applyEntry(l *raft.Log, e Entry, out *Applied) (changed []*txn.Transaction, _ error) {
	cluster, err := m.admit(l, e)
	if err != nil {
		m.stats.Refused++
		out.Err = err
		return nil, nil
	}
	if before := m.state.cluster; cluster.Epoch != before.Epoch && m.state.level >= LevelHistory {
		m.state.stored.addGap(before.Now, cluster.Now)
	}
	m.state.cluster = cluster
	m.stats.Entries++
	m.stats.Bytes += uint64(len(l.Data))
	m.stats.Commands += uint64(len(e.Commands))

	out.Results = make([]Result, len(e.Commands))
	for i, c := range e.Commands {
		r := &out.Results[i]
		if r.Err = allows(m.state.level, NeededLevel(c), c); r.Err != nil {
			continue // a leader proposes none; one that did must not split the nodes
		}
		at := txn.At{Cluster: m.state.cluster, Index: l.Index} // a command before this one may have set the group
		var moved bool
		if *r, moved = m.state.applyCommand(at, c); moved {
			changed = append(changed, r.Transaction)
		}
		if failed, ok := r.Err.(readError); ok {
			return nil, failed.error
		}
	}
	m.level.Store(uint32(m.state.level))
	return changed, nil
}

// applyCommand applies a command, and tells whether it changed a transaction.
func (s *state) applyCommand(at txn.At, c Command) (r Result, moved bool) {
	switch c := c.(type) {
	case Audited:
		return s.applyAudited(at, c)
	case txn.Command:
		return s.step(at, c)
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

// admit checks an entry's header. The epoch must be the entry's own Raft term as
// well: a deposed leader can append under its successor's term (DESIGN.md, "Two guards
// against a deposed leader"), and such an entry comes before the successor has opened its
// epoch.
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

// step applies a transaction's command, and tells whether it changed anything.
func (s *state) step(at txn.At, c txn.Command) (r Result, moved bool) {
	prev, err := s.reader().transaction(c.Transaction())
	if err != nil {
		return Result{Err: readError{err}}, false
	}
	next, due, err := txn.Step(at, prev, c)
	if err == nil && next != prev {
		err = s.checkStep(c, next)
	}
	if err != nil {
		return Result{Transaction: prev, Err: err}, false
	}
	if next == prev {
		return Result{Transaction: prev}, false
	}
	s.put(prev, next)
	return Result{Transaction: next, Due: due}, true
}

// checkStep checks what a transaction alone can't know: its participants are registered,
// and it is not too large. Decisions are not checked: where one takes over branches,
// prepares have left to them, registered or not.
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
		if err := s.registered([]txn.Branch{c.Branch}); err != nil {
			return err
		}
	case txn.Prepare:
		if err := s.registered(c.Branches); err != nil {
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

// applyAdmin applies what is not about one transaction.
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
		s.level = max(s.level, c.Level)
		if s.level >= LevelHistory && s.cluster.Forgotten == 0 {
			s.cluster.Forgotten = max(s.cluster.Horizon, 1)
		}
		s.beginChecksums()
		return Result{}
	case SetGroup:
		return Result{Err: s.setGroup(c.Group)}
	case AcceptKeys:
		s.cluster.Restored.KeysAccepted = s.cluster.Restored != txn.Restored{}
		return Result{}
	default:
		panic(fmt.Sprintf("fsm: unhandled command type %T", c)) // the decoder knows no others
	}
}
