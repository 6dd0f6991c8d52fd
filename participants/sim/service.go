package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

const (
	// maxBranches limits a service's memory to a few hundred megabytes. At the limit, prepares get
	// a no vote and calls about unknown branches fail, until the horizon lets old branches be
	// deleted.
	maxBranches = 1 << 21
	// sweepFrom is the minimum number of new branches between two sweeps.
	sweepFrom = 1024
)

// Service holds the state of a simulated service: its prepared branches and the
// outcome of each finished one. It is safe for concurrent use.
type Service struct {
	apply func(payload []byte) // nil, or called once for each commit

	mu       sync.Mutex // guards the fields below
	branches map[branchID]*branch
	fences   map[string]participants.Fence
	sweepIn  int // new branches until the next sweep
	counts   Counts
}

type branchID struct {
	cluster string
	txid    txn.TxID
	number  int
}

func idOf(b participants.Branch) branchID { return branchID{b.Cluster, b.TxID, b.Number} }

// branch is the service's state for one branch.
type branch struct {
	participants.Record
	attempts [abort + 1]uint32 // by kind of call
	*staging                   // nil once it has ended
}

// staging is the data that is kept only until a branch ends.
type staging struct {
	payload   []byte
	behaviour behaviour
}

// Counts holds a service's totals since it was created.
type Counts struct {
	Prepared, ReadOnly, Refused uint64 // votes on new branches
	Committed, Aborted          uint64 // outcomes of prepared branches
}

// NewService returns an empty service. If apply is not nil, it is called once
// with the payload of each committed branch. It must not call the service.
func NewService(apply func(payload []byte)) *Service {
	return &Service{
		apply:    apply,
		branches: map[branchID]*branch{},
		fences:   map[string]participants.Fence{},
		sweepIn:  sweepFrom,
	}
}

// Participant returns a participant for the service that behaves as c
// specifies. Closing the participant does not affect the service.
func (s *Service) Participant(c Config, log hclog.Logger) (participants.Participant, error) {
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("sim configuration: %w", err)
	}
	seed := rand.Uint64()
	if c.Seed != nil {
		seed = *c.Seed
	}
	log.Info("started a simulated service; its state is in memory and is lost when this process exits", "seed", seed)
	return &participant{service: s, config: c, seed: seed}, nil
}

// Counts returns the service's totals.
func (s *Service) Counts() Counts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts
}

// entry finds or creates a branch. The caller must hold mu.
func (s *Service) entry(b participants.Branch) (*branch, error) {
	known := s.branches[idOf(b)]
	if known != nil {
		return known, nil
	}
	s.sweep()
	if len(s.branches) >= maxBranches {
		return nil, fmt.Errorf("the simulated service is full: it holds %d branches", len(s.branches))
	}
	known = &branch{staging: new(staging)}
	s.branches[idOf(b)] = known
	return known, nil
}

// sweep deletes branches that are older than their cluster's horizon, except prepared ones (R7,
// R11). The interval between sweeps grows with the number of branches, so the amortized cost is
// small. The caller must hold mu.
func (s *Service) sweep() {
	if s.sweepIn--; s.sweepIn > 0 {
		return
	}
	for id, known := range s.branches {
		if known.Status != participants.StatusPrepared && s.fences[id.cluster].Expired(id.txid) {
			delete(s.branches, id)
		}
	}
	s.sweepIn = max(sweepFrom, len(s.branches))
}

// countAttempt counts an attempt to end a branch, and returns the delay that the branch's
// payload asked for.
func (s *Service) countAttempt(o op, b participants.Branch) (attempt uint32, delay input.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known, err := s.entry(b)
	if err != nil {
		return 0, 0, err
	}
	known.attempts[o]++
	switch {
	case known.staging == nil:
	case o == abort:
		delay = known.behaviour.AbortDelay
	default:
		delay = known.behaviour.CommitDelay
	}
	return known.attempts[o], delay, nil
}

// admit checks b against its cluster's fence, and raises the fence. The caller must hold mu.
func (s *Service) admit(b participants.Branch) (participants.Fence, error) {
	fence, err := s.fences[b.Cluster].Admit(b)
	if err == nil {
		s.fences[b.Cluster] = fence
	}
	return fence, err
}

// prepare returns the stored vote, or answer if the branch is new.
func (s *Service) prepare(b participants.Branch, w behaviour, answer participants.Vote) (participants.Vote, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fence, err := s.admit(b)
	if err != nil {
		return participants.Vote{}, err
	}
	known, err := s.entry(b)
	if err != nil {
		return participants.Conflict("%v", err), nil
	}
	if vote, ok := known.Prepare(fence, b); ok {
		return vote, nil
	}
	switch answer.Kind {
	case txn.VoteCommit:
		s.counts.Prepared++
		known.Record, known.payload, known.behaviour = b.Prepared(), bytes.Clone(b.Payload), w
		known.Result = answer.Result
	case txn.VoteReadOnly:
		s.counts.ReadOnly++
	default:
		s.counts.Refused++
		known.Record, known.staging = participants.Refused(answer), nil
	}
	return answer, nil
}

// decision is participants.Record.Commit or participants.Record.Abort.
type decision func(participants.Record, participants.Fence, participants.Branch) (participants.Record, error)

// end commits or aborts a branch.
func (s *Service) end(b participants.Branch, decide decision) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	fence, err := s.admit(b)
	if err != nil {
		return err
	}
	known, err := s.entry(b)
	if err != nil {
		return err
	}
	before, staged := known.Status, known.staging
	known.Record, err = decide(known.Record, fence, b)
	if known.Status == before {
		return err
	}
	known.staging = nil
	switch {
	case before != participants.StatusPrepared: // nothing was staged
	case known.Status == participants.StatusAborted:
		s.counts.Aborted++
	default:
		s.counts.Committed++
		if s.apply != nil {
			s.apply(staged.payload)
		}
	}
	return err
}

func (s *Service) prepared(cluster string) []participants.Branch {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []participants.Branch
	for id, known := range s.branches {
		if id.cluster == cluster && known.Status == participants.StatusPrepared {
			list = append(list, participants.Branch{Cluster: cluster, TxID: id.txid, Number: id.number})
		}
	}
	slices.SortFunc(list, func(a, b participants.Branch) int {
		return cmp.Or(slices.Compare(a.TxID[:], b.TxID[:]), cmp.Compare(a.Number, b.Number))
	})
	return list
}

func (s *Service) status(b participants.Branch) participants.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.branches[idOf(b)]; known != nil {
		return known.Status
	}
	return participants.StatusUnknown
}
