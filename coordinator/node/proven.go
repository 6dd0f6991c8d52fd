package node

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// Proven applies the log of a node to a state machine, and knows up to which entry the cluster
// has certainly committed it. After the loss of a majority, the last entries of the node that is
// left may not be committed: another leader, of which it never heard, may have written others
// in their place (rule R15). It is for one goroutine.
type Proven struct {
	*fsm.Machine

	began  bool
	epoch  uint64
	recent []timedEntry // the last entries of this epoch, one more than may be on their way
	index  uint64
}

// timedEntry is an entry with the cluster time at which it left.
type timedEntry struct {
	index uint64
	at    txn.Time
}

// Index is that of the last entry that was certainly committed.
func (p *Proven) Index() uint64 {
	if !p.began {
		return p.AppliedIndex() // a snapshot holds nothing else
	}
	return p.index
}

// Apply implements raft.FSM. An entry is proven by a later one that its leader would not have
// written otherwise. An epoch entry proves all before it, because the leader has passed a
// barrier. Any other entry proves the one maxInFlight before it, because no more may be on
// their way; unless that one was given up after proposalTimeout.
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

// clockSlack is by how much the leader's two clocks, of cluster time and of proposalTimeout, may
// differ while an entry is on its way.
const clockSlack = time.Second
