package main

import (
	"bufio"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// lostHelp says what a restore and a recovery cost: both go on from an older state.
const lostHelp = `What is lost, and what that means:

  - Every decision that is not in the state is LOST. Clients were told of it, and
    participants may have carried it out; the cluster no longer knows.
  - So the cluster presumes nothing of that time, up to now plus --skew: whoever asks
    about a txid of it that is not known is told that an operator must resolve it, a
    retry is refused, prepared branches stay prepared, with their locks. Transactions
    that are undecided in the state are not driven on: they may be decided.
  - "decree tx unresolved" lists all of that with what the participants can prove, and
    "decree tx decide" ends it.
  - Until now plus --skew no new transaction is run, for its txid could be an old one.

Nodes from before must not run any more. The new cluster has the same id and an epoch
above all that were seen, so that participants refuse the old one, which however cannot
know. The others begin with empty directories, and are added one by one.`

const recoverHelp = `Makes a cluster of one node out of a node that is left, where a majority of the others is
lost for good. The node must not run. What its directory held is kept beside the new.

If a majority can still be brought back, do that instead: nothing is lost then. If there
are several survivors, take the one with the last entry of the greatest term, and of
those the one with the most entries, as this command tells before it asks.

Decisions in its last entries may never have been made, where other nodes went on without
it. They count as undecided, and an operator decides them like what is lost.

` + lostHelp

// recoveryFlags are those of "snapshot restore" and "cluster recover".
type recoveryFlags struct {
	dir, advertise string
	skew           time.Duration
	epoch          uint64
	yes            bool
}

func (r *recoveryFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&r.advertise, "raft-advertise", "", "`host:port` at which other nodes will reach this one")
	flags.DurationVar(&r.skew, "skew", txn.MaxSkew, "how far clients' clocks may have been ahead")
	flags.Uint64Var(&r.epoch, "epoch", 0, "begin above this `epoch`, where participants have seen one that lies beyond the clock's")
	flags.BoolVar(&r.yes, "yes", false, "do not ask")
}

func (r *recoveryFlags) check() error {
	if r.skew < 0 || r.skew > txn.MaxSkew {
		return usagef("--skew %s: want 0 to %s", r.skew, txn.MaxSkew)
	}
	return nil
}

// restored says how a state goes on. The epoch is the time in milliseconds: no cluster
// elects so often, so that it is above all epochs that were ever seen, also after other
// restores from the same file.
func (r *recoveryFlags) restored(seen uint64, now time.Time) txn.Restored {
	epoch := max(uint64(now.UnixMilli()), seen+1, r.epoch+1) //nolint:gosec // after 1970
	return txn.Restored{Epoch: epoch, Until: txn.Time(now.UnixNano()).Add(r.skew)}
}

// confirm asks for a word, unless it was given on the command line.
func (p *program) confirm(r recoveryFlags, word string) error {
	if r.yes {
		return nil
	}
	fmt.Fprintf(p.stderr, "Type %s to go on: ", safe(word))
	line, _ := bufio.NewReader(p.stdin).ReadString('\n') // an input that ends has not said the word
	if strings.TrimSpace(line) != word {
		return usagef("nothing was changed: %q was not typed (--yes does not ask)", word)
	}
	return nil
}

// warnOfLoss says what is about to happen.
func (p *program) warnOfLoss(m *fsm.Machine, r txn.Restored, skew time.Duration) {
	stats := m.Stats()
	fmt.Fprintf(p.stderr, `The state is of %s, cluster %s, epoch %d: %d transactions, %d of them unfinished.
EVERY DECISION MADE AFTER IT IS LOST. Nothing is presumed of what began up to %s,
and nothing new is run until then. The new cluster begins in epoch %d, with this node alone.
`, shortTime(m.Cluster().Now.Std()), safe(m.ClusterID()), m.Cluster().Epoch, stats.Retained, stats.Unfinished,
		shortTime(r.Until.Std()), r.Epoch)
	if ago := r.Until.Add(-skew).Sub(m.Cluster().Now); ago > 0 {
		fmt.Fprintf(p.stderr, "That is %s of decisions.\n", ago.Round(time.Second))
	}
}

// showRecovered says what was made, and what to do next.
func (p *program) showRecovered(id, dir, replaced string, r txn.Restored) {
	if p.out.format == formatJSON {
		p.out.object(struct {
			Node     string    `json:"node"`
			Dir      string    `json:"data_dir"`
			Replaced string    `json:"replaced,omitempty"`
			Epoch    uint64    `json:"epoch"`
			Until    time.Time `json:"nothing_presumed_until"`
		}{id, dir, replaced, r.Epoch, r.Until.Std()})
		return
	}
	p.out.linef("%s holds node %s, a cluster of one", dir, id)
	if replaced != "" {
		p.out.linef("what was there is in %s", replaced)
	}
	p.out.linef("next: start it with decree server --node-id %s --data-dir %s; add nodes with empty directories (decree server --join, decree cluster add); then decree tx unresolved", id, dir)
}

func (p *program) recoverCommand() *cobra.Command {
	var r recoveryFlags
	cmd := &cobra.Command{
		Use:     "recover",
		Short:   "begin again with one node, where a majority is lost for good",
		Long:    recoverHelp,
		Example: "  decree cluster recover --data-dir /var/lib/decree",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if err := r.check(); err != nil {
				return err
			}
			return p.recoverNode(r)
		},
	}
	cmd.Flags().StringVar(&r.dir, "data-dir", "", "the `directory` of the node that is left")
	r.register(cmd)
	_ = cmd.MarkFlagRequired("data-dir")
	return cmd
}

func (p *program) recoverNode(r recoveryFlags) (err error) {
	s, finished, err := cluster.OpenSurvivor(r.dir, p.quietLogger())
	switch {
	case err != nil:
		return err
	case finished:
		p.out.linef("a recovery that was cut short is finished: %s holds a cluster of one", r.dir)
		return nil
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	var stopped atomic.Pointer[error]
	m := &node.Proven{Machine: fsm.New(fsm.Options{Halt: func(err error) { stopped.CompareAndSwap(nil, &err) }})}
	defer func() { err = errors.Join(err, m.CloseHistory()) }()
	err = p.replay(s, r.dir, m)
	if halted := stopped.Load(); halted != nil {
		return *halted
	} else if err != nil {
		return err
	}
	if r.advertise == "" {
		r.advertise = addressOf(s)
	}
	restored := r.restored(max(s.Term, m.Cluster().Epoch), time.Now())
	fmt.Fprintf(p.stderr, "Node %s has entries up to %d, of term %d; its cluster had %s.\n", safe(s.ID), s.Last, s.LastTerm, safe(listed(s.Members)))
	if n := m.Doubt(m.Index()); n > 0 {
		fmt.Fprintf(p.stderr, "%d decisions in its last entries may never have been made: an operator decides those too.\n", n)
	}
	if err := p.confirmAndReopen(m.Machine, restored, r); err != nil {
		return err
	}
	defer p.progress("writing the directory")()
	replaced, err := s.RecoverWith(func(historyDir string, write func(cluster.SingleNode) error) error {
		if err := m.ForkHistory(historyDir); err != nil {
			return err
		}
		single := cluster.SingleNode{ID: s.ID, RaftAddress: r.advertise, Term: restored.Epoch, Index: s.Last, State: m.Machine}
		return errors.Join(write(single), m.CloseHistory())
	})
	if err != nil {
		return err
	}
	p.showRecovered(s.ID, r.dir, replaced, restored)
	return nil
}

// replay brings a state machine to the end of a survivor's log. The last entries may not have been
// committed, so they must not reach the history on disk.
func (p *program) replay(s *cluster.Survivor, dir string, m *node.Proven) error {
	defer p.progress("reading the log")()
	if err := m.OpenHistory(fsm.HistoryOptions{Dir: filepath.Join(dir, cluster.HistoryDir), Frozen: true}); err != nil {
		return err
	}
	return s.Replay(m, nil)
}

// confirmAndReopen says what will be lost, asks whether to continue, and starts the new epoch.
func (p *program) confirmAndReopen(m *fsm.Machine, restored txn.Restored, r recoveryFlags) error {
	p.warnOfLoss(m, restored, r.skew)
	if err := p.confirm(r, m.ClusterID()); err != nil {
		return err
	}
	return m.Reopen(restored)
}

// quietLogger logs warnings and errors.
func (p *program) quietLogger() hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{Name: "decree", Level: hclog.Warn, Output: p.stderr})
}

// addressOf is the Raft address that the other nodes had for a survivor.
func addressOf(s *cluster.Survivor) string {
	for _, m := range s.Members {
		if m.ID == s.ID {
			return m.RaftAddress
		}
	}
	return ""
}

func listed(members []cluster.Peer) string {
	var all []string
	for _, m := range members {
		all = append(all, m.ID+" at "+m.RaftAddress)
	}
	return strings.Join(all, ", ")
}
