package cluster

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// guardAfter returns the guard of a node that has applied the entries.
func guardAfter(entries ...*raft.Log) *commitGuard {
	g := &commitGuard{save: func([]byte) {}, stop: func(error) {}}
	g.onApply(entries)
	return g
}

func TestCommitGuardComparesTheLeadersTerms(t *testing.T) {
	first, second := &raft.Log{Index: 3, Term: 2, Data: []byte("a")}, &raft.Log{Index: 4, Term: 2}
	for name, tt := range map[string]struct {
		leader []*raft.Log
		want   error
	}{
		"the same entries":                 {[]*raft.Log{first, second}, nil},
		"the leader has applied fewer":     {[]*raft.Log{first}, nil},
		"a later term follows":             {[]*raft.Log{first, second, {Index: 6, Term: 3}}, nil},
		"a later term replaces an entry":   {[]*raft.Log{first, {Index: 4, Term: 3}}, ErrCommitConflict},
		"its no-op replaces an entry":      {[]*raft.Log{first, {Index: 5, Term: 3}}, ErrCommitConflict},
		"the term starts with other data":  {[]*raft.Log{{Index: 3, Term: 2, Data: []byte("b")}}, ErrCommitConflict},
		"the term starts at another index": {[]*raft.Log{{Index: 4, Term: 2, Data: []byte("a")}}, ErrCommitConflict},
	} {
		if err := guardAfter(first, second).checkTerms("n1", guardAfter(tt.leader...).terms()); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", name, err, tt.want)
		}
	}
}

func TestCommitGuardChecksWhereASnapshotEnds(t *testing.T) {
	for end, want := range map[position]error{
		{Index: 5, Term: 2}:  nil,
		{Index: 10, Term: 3}: nil,
		{Index: 11, Term: 4}: nil,
		{Index: 5, Term: 4}:  ErrCommitConflict,
		{Index: 10, Term: 4}: ErrCommitConflict,
		{Index: 11, Term: 2}: ErrCommitConflict,
	} {
		snapshot := &raft.InstallSnapshotRequest{Term: 4, LastLogIndex: end.Index, LastLogTerm: end.Term}
		if err := guardAfter(&raft.Log{Index: 10, Term: 3}).checkRPC(new(raft.Raft), nil, snapshot); !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", end, err, want)
		}
	}
}
