package node

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

func TestProvenIndexCoversOnlyCommittedEntries(t *testing.T) {
	const lead, command, deposed, noop = "lead", "command", "a deposed leader's command", "a Raft no-op"
	type step struct {
		what string
		at   time.Duration
		want uint64
	}
	for name, steps := range map[string][]step{
		"an epoch entry proves all earlier entries": {{lead, 0, 0}, {lead, time.Hour, 1}, {command, time.Hour, 1}, {lead, 2 * time.Hour, 3}},
		"the third entry proves the first": {
			{noop, 0, 0}, {lead, 0, 1}, {command, time.Millisecond, 1}, {command, time.Millisecond, 2},
			{command, time.Second, 3}, {noop, time.Second, 3}, {command, 2 * time.Second, 4},
		},
		"an entry that may have timed out is not proven": {
			{lead, 0, 0}, {command, time.Second, 0}, {command, time.Second + proposalTimeout, 0},
			{command, time.Second + proposalTimeout, 0}, {command, 2*time.Second + proposalTimeout, 3},
		},
		"a rejected entry proves nothing": {{lead, 0, 0}, {command, 0, 0}, {deposed, 0, 0}, {command, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			p := &Proven{Machine: fsm.New(fsm.Options{Halt: func(err error) { t.Fatal(err) }})}
			var term uint64
			for i, s := range steps {
				l := &raft.Log{Index: uint64(i + 1), Type: raft.LogCommand}
				header := txn.Header{Time: txn.Time(1e18).Add(s.at)}
				var commands []fsm.Command
				switch s.what {
				case lead:
					term++
					commands = []fsm.Command{fsm.Lead{Node: "n1", Cluster: "c"}}
				case noop:
					l.Type = raft.LogNoop
				}
				l.Term, header.Epoch = term, term
				if s.what == deposed {
					header.Epoch = 99
				}
				if l.Type == raft.LogCommand {
					var err error
					if l.Data, err = fsm.Encode(fsm.Entry{Header: header, Commands: commands}); err != nil {
						t.Fatal(err)
					}
				}
				p.Apply(l)
				if got := p.Index(); got != s.want {
					t.Errorf("after step %d, %s, entry %d is proven, want %d", i+1, s.what, got, s.want)
				}
			}
		})
	}
}
