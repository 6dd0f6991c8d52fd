package node

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// maxInFlight is the most entries that a leader of any release has proposed and not applied. Releases up to 0.5.0 allow two.
const maxInFlight = 2

// Proven applies a node's log to a state machine and tracks the last entry that the log itself proves to be
// committed. It is used to recover from the loss of a majority: the survivor's last entries may be uncommitted,
// because a leader that it never heard from may have overwritten them on the other nodes (R15). It is not safe
// for concurrent use.
type Proven struct {
	*fsm.Machine

	began  bool
	epoch  uint64
	recent []timedEntry // the last maxInFlight entries of this epoch
	index  uint64
}

// timedEntry is a log index with the cluster time at which the leader proposed the entry.
type timedEntry struct {
	index uint64
	at    txn.Time
}

// Index returns the index of the last entry that is known to be committed.
func (p *Proven) Index() uint64 {
	if !p.began {
		return p.AppliedIndex() // a snapshot contains only committed entries
	}
	return p.index
}

// Apply implements raft.FSM. An entry is proven by a later entry that the leader would only have written after
// committing it. An epoch entry proves all earlier entries, because the leader has passed a barrier. Any other
// entry proves the one maxInFlight before it, because the writer never has more in flight, unless the writer
// may have abandoned that one after proposalTimeout.
func (p *Proven) Apply(l *raft.Log) any {
	if !p.began {
		p.index, p.epoch, p.began = p.AppliedIndex(), p.Cluster().Epoch, true
	}
	response := p.Machine.Apply(l)
	out, ok := response.(fsm.Applied)
	if !ok || out.Err != nil || l.Type != raft.LogCommand {
		return response
	}
	now := p.Cluster()
	if now.Epoch != p.epoch {
		p.epoch, p.recent = now.Epoch, nil
		p.index = l.Index - 1
	}
	p.recent = append(p.recent, timedEntry{l.Index, now.Now})
	if len(p.recent) > maxInFlight {
		if first := p.recent[0]; now.Now.Sub(first.at) < proposalTimeout-clockSlack {
			p.index = max(p.index, first.index)
		}
		p.recent = p.recent[1:]
	}
	return response
}

// clockSlack is how far cluster time and the timer for proposalTimeout may drift apart while an entry is in
// flight.
const clockSlack = time.Second
