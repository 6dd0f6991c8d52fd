package cluster

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// lostHelp describes what a restore or a recovery loses. Both resume from an older state.
const lostHelp = `What is lost, and what comes back:

  - Every decision that is missing from the recovered state is LOST, even though clients
    may have received it and participants may have applied it.
  - Once the node runs, it scans the databases' marker rows. It adopts each commit that they
    prove, commits its prepared branches, and never runs its idempotency key again.
  - It assumes nothing about other txids from before the restore. Their prepared branches
    keep their locks until you run "decree tx decide".
  - Forgotten requests to services and forgotten messages are never sent.
  - New transactions are rejected for --skew minus --down-for, because their txids could be
    old. If all old nodes have been stopped for five minutes, pass --down-for 5m.
  - With --down-for, the node locks the old cluster out of every database when it starts.
    Otherwise it waits for a transaction at that database, or for "decree tx decide".
  - A key waits until the scan has read its databases, even after "decree cluster accept-keys".
  - "decree cluster recovery-report" shows the scan, and what is left for you to do.

Never start the old nodes again. The new cluster has the same ID and a higher epoch, so
participants reject the old cluster, but the old cluster cannot detect that it was replaced.
Start the other nodes with empty data directories and add them one at a time.`

const recoverHelp = `Turns a surviving node into a single-node cluster after a majority of the nodes is permanently
lost. Stop the node first. The previous contents of its data directory are kept.

If you can still bring back a majority, do that instead, because it loses nothing. If several
nodes survive, choose the one whose last log entry has the highest term, and then the highest
index. This command prints both before it asks for confirmation.

Also use this command, with all nodes stopped, if the cluster has halted or the nodes' volumes
were rolled back to a snapshot. If "decree status" named a node that has the lost commits,
choose that one.

The node's last log entries may contain decisions that the cluster never committed. Those
transactions are treated as undecided, unless a marker row proves their commit.

` + lostHelp

// maxAge bounds --age, because cluster time moves forward by it permanently.
const maxAge = 366 * 24 * time.Hour

// recoveryFlags holds the flags that "snapshot restore" and "cluster recover" share.
type recoveryFlags struct {
	dir, advertise string
	skew, age      time.Duration
	downFor        time.Duration
	epoch          uint64
	yes            bool
}

func (r *recoveryFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&r.advertise, "raft-advertise", "", "`host:port` that other nodes will use to reach this one")
	flags.DurationVar(&r.skew, "skew", txn.MaxSkew, "how far ahead the clients' clocks may have been")
	flags.DurationVar(&r.downFor, "down-for", 0, "how long, at least, all old nodes have been stopped; 5m or more avoids the wait for --skew")
	flags.DurationVar(&r.age, "age", 0, "how long ago, at most, the state was current; matters only if cluster time was ahead of real time")
	flags.Uint64Var(&r.epoch, "epoch", 0, "start above this `epoch`; needed if participants have seen a higher epoch than the clock gives")
	flags.BoolVar(&r.yes, "yes", false, "do not ask for confirmation")
}

func (r *recoveryFlags) check() error {
	if r.skew < 0 || r.skew > txn.MaxSkew {
		return cli.Usagef("--skew %s: must be between 0 and %s", r.skew, txn.MaxSkew)
	}
	if r.downFor < 0 {
		return cli.Usagef("--down-for %s: must not be negative", r.downFor)
	}
	if r.age < 0 || r.age > maxAge {
		return cli.Usagef("--age %s: must be between 0 and %s", r.age, maxAge)
	}
	return nil
}

// restored returns the epoch and the range of lost txids with which a state resumes. The epoch is
// at least the current time in milliseconds. No cluster holds elections that often, so it exceeds
// every earlier epoch, even after other restores from the same file.
//
// The lost txids end at the latest time that the old cluster can have reached. That is the current
// time or, if the cluster's time was ahead, the state's time plus its age.
func (r *recoveryFlags) restored(state txn.Cluster, seen uint64, now time.Time) (txn.Restored, error) {
	epoch := max(uint64(now.UnixMilli()), state.Epoch+1, seen+1, r.epoch+1)
	reached := txn.Time(now.UnixNano())
	if r.age > 0 {
		reached = max(reached, state.Now.Add(r.age))
	}
	if reached.Add(r.skew) < state.Now {
		return txn.Restored{}, fmt.Errorf("the state's time, %s, is %s ahead of this machine's clock: if the clock is wrong, correct it; "+
			"otherwise repeat the command with --age, set to at least the time since the backup was saved or the node last had a leader",
			cli.FormatTime(state.Now.Std()), state.Now.Sub(reached).Round(time.Second))
	}
	return txn.Restored{Epoch: epoch, Until: max(reached.Add(r.wait()), state.Now)}, nil
}

// restoredIndex returns the log index at which a state resumes, given the last one that it includes. It is at least the
// current time in microseconds. No cluster logs a million entries a second, so the lost entries' indexes, which clients
// have seen as the positions of reads, are not used again. It stays below 2^53, which JSON represents exactly.
func restoredIndex(last uint64) uint64 { return max(last, uint64(time.Now().UnixMicro())) }

// wait returns how far ahead of the present the old cluster's txids can be. It is never negative, so an exaggerated
// --down-for matters only to clients whose clocks are ahead.
func (r *recoveryFlags) wait() time.Duration { return max(0, r.skew-r.downFor) }

// ageIfAhead returns the age of a state whose time was ahead of the clock of the machine that
// saved it. It returns 0 for any other state, and if that clock cannot have been right.
func ageIfAhead(state, saved, now time.Time) time.Duration {
	const idle = time.Minute // an idle cluster writes its time to the state this often
	if age := now.Sub(saved) + idle; state.Sub(saved) > idle && age > 0 && age <= maxAge {
		return age
	}
	return 0
}

// warnOfLoss prints what the operation will lose.
func warnOfLoss(env *cli.Env, m *fsm.Machine, r txn.Restored, skew time.Duration) {
	stats, whole := m.Stats(), m.Recovery().WholeUntil(m.Cluster())
	fmt.Fprintf(env.Stderr, `The state is from %s, cluster %s, epoch %d: %d transactions, %d of them unfinished.
EVERY DECISION MADE AFTER IT IS LOST, except for the commits that marker rows prove.
Unknown transactions started before %s need an operator, and new transactions
are rejected until then. The new cluster starts in epoch %d with only this node.
`, cli.FormatTime(whole.Std()), cli.Escape(m.ClusterID()), m.Cluster().Epoch, stats.Retained, stats.Unfinished,
		cli.FormatTime(r.Until.Std()), r.Epoch)
	if ago := r.Until.Add(-skew).Sub(whole); ago > 0 {
		fmt.Fprintf(env.Stderr, "Up to %s of decisions are lost.\n", (ago + time.Second - 1).Truncate(time.Second))
	}
}

// showRecovered describes the new data directory and the next steps.
func showRecovered(env *cli.Env, id, address, dir, replaced string, r txn.Restored) {
	if env.Out.IsJSON() {
		env.Out.Object(struct {
			Node     string    `json:"node"`
			Dir      string    `json:"data_dir"`
			Replaced string    `json:"replaced,omitempty"`
			Epoch    uint64    `json:"epoch"`
			Until    time.Time `json:"nothing_presumed_until"`
		}{id, dir, replaced, r.Epoch, r.Until.Std()})
		return
	}
	env.Out.Linef("%s now contains node %s as a single-node cluster", dir, id)
	if replaced != "" {
		env.Out.Linef("the previous contents are in %s", replaced)
	}
	env.Out.Linef("next: start it with decree server --node-id %s --data-dir %s and its other settings, with all nodes in --peers, including %s=%s; "+
		"start the others with empty directories, and run decree cluster add for each unless they have --auto-admit; then run decree cluster recovery-report", id, dir, id, address)
}

func recoverCommand(env *cli.Env) *cobra.Command {
	var r recoveryFlags
	cmd := &cobra.Command{
		Use:     "recover",
		Short:   "recover from permanent loss of quorum",
		Long:    recoverHelp,
		Example: "  decree cluster recover --data-dir /var/lib/decree",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if err := r.check(); err != nil {
				return err
			}
			return recoverNode(env, r)
		},
	}
	cmd.Flags().StringVar(&r.dir, "data-dir", "", "data `directory` of the surviving node")
	r.register(cmd)
	_ = cmd.MarkFlagRequired("data-dir")
	return cmd
}

func recoverNode(env *cli.Env, r recoveryFlags) (err error) {
	s, finished, err := cluster.OpenSurvivor(r.dir, quietLogger(env))
	switch {
	case err != nil:
		return err
	case finished:
		env.Out.Linef("finished an interrupted recovery: %s now contains a single-node cluster", r.dir)
		return nil
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	var stopped atomic.Pointer[error]
	m := &node.Proven{Machine: fsm.New(fsm.Options{Halt: func(err error) { stopped.CompareAndSwap(nil, &err) }})}
	defer func() { err = errors.Join(err, m.CloseHistory()) }()
	err = replay(env, s, r.dir, m)
	if halted := stopped.Load(); halted != nil {
		return *halted
	} else if err != nil {
		return err
	}
	if r.advertise == "" {
		r.advertise = addressOf(s)
	}
	fmt.Fprintf(env.Stderr, "Node %s has entries up to %d, of term %d; its cluster had %s.\n", cli.Escape(s.ID), s.Last, s.LastTerm, cli.Escape(listed(s.Members)))
	if n := m.Doubt(m.Index()); n > 0 {
		fmt.Fprintf(env.Stderr, "%d decisions in its last entries may never have been committed; an operator must decide those that no marker row proves.\n", n)
	}
	restored, err := confirmAndReopen(env, m.Machine, s.Term, s.Appended, r)
	if err != nil {
		return err
	}
	defer env.Progress("writing the directory")()
	replaced, err := s.Recover(func(historyDir string, write func(cluster.SingleNode) error) error {
		if err := m.ForkHistory(historyDir); err != nil {
			return err
		}
		single := cluster.SingleNode{ID: s.ID, RaftAddress: r.advertise, Term: restored.Epoch, Index: restoredIndex(s.Last), State: m.Machine}
		return errors.Join(write(single), m.CloseHistory())
	})
	if err != nil {
		return err
	}
	showRecovered(env, s.ID, r.advertise, r.dir, replaced, restored)
	return nil
}

// replay brings a state machine to the end of a survivor's log. The last entries may not have been
// committed, so they must not reach the history on disk.
func replay(env *cli.Env, s *cluster.Survivor, dir string, m *node.Proven) error {
	defer env.Progress("reading the log")()
	if err := m.OpenHistory(fsm.HistoryOptions{Dir: filepath.Join(dir, cluster.HistoryDir), Frozen: true}); err != nil {
		return err
	}
	return s.Replay(m, nil)
}

// confirmAndReopen says what will be lost, asks whether to continue, and starts the new epoch.
// seen is the highest term that is known apart from the state's own, and saved is the wall time at which the state was written.
func confirmAndReopen(env *cli.Env, m *fsm.Machine, seen uint64, saved time.Time, r recoveryFlags) (txn.Restored, error) {
	if r.age == 0 {
		r.age = ageIfAhead(m.Cluster().Now.Std(), saved, time.Now())
	}
	restored, err := r.restored(m.Cluster(), seen, time.Now())
	if err != nil {
		return restored, err
	}
	warnOfLoss(env, m, restored, r.wait())
	if err := env.Confirm(r.yes, m.ClusterID()); err != nil {
		return restored, err
	}
	if err = m.Reopen(restored); err == nil && r.downFor > 0 {
		m.DismissOldCluster()
	}
	return restored, err
}

// quietLogger logs warnings and errors.
func quietLogger(env *cli.Env) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{Name: "decree", Level: hclog.Warn, Output: env.Stderr})
}

// addressOf returns the survivor's Raft address in the old membership.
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
