package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func snapshotCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:   "snapshot",
		Short: "back up, inspect and restore the cluster's state",
	}
	group.AddCommand(saveCommand(env), inspectCommand(env), restoreCommand(env))
	return cli.AsGroup(group)
}

const saveHelp = `Saves a consistent snapshot of the cluster's state, taken after the command starts. It includes
every transaction and every participant. Transactions keep running during the backup.

The snapshot is written to a temporary file, synced and then renamed. Use - to write to
stdout. It contains the payloads of undecided transactions and the participants' connection
settings, so protect it accordingly. Later decisions are not included; see
"decree snapshot restore --help" for what that means for a restore.

The transfer has no time limit. If you set --request-timeout, the command fails when the cluster
sends nothing for that long.`

func saveCommand(env *cli.Env) *cobra.Command {
	var force, local bool
	cmd := &cobra.Command{
		Use:     "save FILE",
		Short:   "save a running cluster's state to a file",
		Long:    saveHelp,
		Example: "  decree snapshot save /backup/decree-$(date +%F).snap\n  decree snapshot save - | gzip > decree.snap.gz",
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			s := snapshotSave{save: func(begin func(*decreev1.SnapshotHeader) (io.Writer, error)) error {
				defer env.Progress("saving the state")()
				return env.Stream(ctx, func(ctx context.Context, idle cli.IdleTimer) error {
					return c.SaveSnapshot(ctx, local, func(h *decreev1.SnapshotHeader) (io.Writer, error) {
						idle.Stop()
						defer idle.Restart()
						w, err := begin(h)
						return untimedWriter{w, idle}, err
					})
				})
			}}
			if args[0] == "-" {
				return s.writeTo(env.Out.Writer)
			}
			if err := s.writeFile(args[0], force); err != nil {
				return err
			}
			showSaved(env, args[0], s)
			return nil
		}),
	}
	env.Conn.Register(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "overwrite the file if it exists")
	cmd.Flags().BoolVar(&local, "local", false, "save the state of the first node that responds, even if it is stale; for a cluster that cannot elect a leader")
	return cmd
}

// untimedWriter stops the timer during each write, so that a slow disk or pipe does not cause a timeout.
type untimedWriter struct {
	to   io.Writer
	idle cli.IdleTimer
}

func (w untimedWriter) Write(p []byte) (int, error) {
	w.idle.Stop()
	defer w.idle.Restart()
	return w.to.Write(p)
}

// snapshotSave holds the state of one "snapshot save" command.
type snapshotSave struct {
	save   func(begin func(*decreev1.SnapshotHeader) (io.Writer, error)) error
	header backup.Header
	end    backup.End
}

// writeTo writes the file's content to w.
func (s *snapshotSave) writeTo(w io.Writer) error {
	var out *backup.Writer
	err := s.save(func(h *decreev1.SnapshotHeader) (_ io.Writer, err error) {
		if f, ok := w.(*os.File); ok && out != nil {
			err = errors.Join(f.Truncate(0), seekStart(f))
		} else if out != nil {
			err = errors.New("the snapshot was interrupted and the output is incomplete; save it again")
		}
		if err != nil {
			return nil, err
		}
		s.header = backup.Header{
			Cluster: h.GetCluster(), Index: h.GetIndex(), Epoch: h.GetEpoch(), Time: cli.AsTime(h.GetClusterTime()),
			Node: h.GetNode(), Version: h.GetVersion(), Level: h.GetLevel(), Saved: time.Now().UTC(),
		}
		out, err = backup.NewWriter(w, s.header)
		return out, err
	})
	if err != nil {
		return err
	}
	s.end, err = out.Close()
	return err
}

func seekStart(f *os.File) error {
	_, err := f.Seek(0, io.SeekStart)
	return err
}

// writeFile writes the backup to path atomically.
func (s *snapshotSave) writeFile(path string, force bool) error {
	if _, err := os.Lstat(path); err == nil && !force {
		return cli.Usagef("%s already exists; use --force to overwrite it", path)
	}
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)))
	if err != nil {
		return err
	}
	defer f.Cleanup()
	if err := s.writeTo(f.File); err != nil {
		return err
	}
	if err := f.CloseAtomicallyReplace(); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path)) // renameio syncs only the file.
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func showSaved(env *cli.Env, path string, s snapshotSave) {
	if env.Out.IsJSON() {
		env.Out.Object(backup.Loaded{File: path, Header: s.header, End: s.end})
		return
	}
	env.Out.Linef("%s: cluster %s as of entry %d, epoch %d, %s; %d bytes", path, s.header.Cluster, s.header.Index,
		s.header.Epoch, cli.FormatTime(s.header.Time), s.end.Bytes)
}

const sourceHelp = `FILE is a path or s3://bucket/key. A directory or s3://bucket/prefix selects the newest verified
backup that a cluster has saved there (see the server's --backup-to). The store's address and
credentials come from the standard AWS_ environment variables.`

func inspectCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "inspect FILE",
		Short: "verify a snapshot file and summarize its contents",
		Long:  "Reads the whole file, verifies every checksum, and checks that the history is complete. It\nneeds no server, and does not show payloads or the participants' connection settings.\n\n" + sourceHelp,
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			done := env.Progress("reading the file")
			var found fsm.Inspection
			r, err := backup.Load(cmd.Context(), args[0], os.Getenv, func(from io.Reader) (err error) {
				found, err = fsm.InspectBackup(from)
				return err
			})
			done()
			if err != nil {
				return err
			}
			showInspection(env, inspect(r, found))
			if n := found.History.Missing; n > 0 {
				return fmt.Errorf("%s lacks about %d finished transactions, so the node that saved it has a damaged history: "+
					"replace that node and save a new snapshot", r.File, n)
			}
			return nil
		},
	}
}

// inspection summarizes a backup file, for text and JSON output.
type inspection struct {
	backup.Loaded
	Transactions int            `json:"transactions"`
	Unfinished   int            `json:"unfinished"`
	Damaged      int            `json:"damaged"`
	States       map[string]int `json:"states"`
	Participants []string       `json:"participants"`
	// Oldest is the unfinished transaction with the lowest txid.
	Oldest      string     `json:"oldest_unfinished,omitempty"`
	OldestSince *time.Time `json:"oldest_unfinished_since,omitempty"`
	// Restored is the time up to which outcomes were lost by an earlier restore.
	Restored *time.Time `json:"restored_until,omitempty"`
	// LostSince is set if the cluster had found that its log lacks commits from this time on.
	LostSince *time.Time `json:"lost_since,omitempty"`
	// Group is the cluster's group. It is empty if the cluster accepts every txid.
	Group   string           `json:"group,omitempty"`
	History fsm.HistoryCheck `json:"history"`
}

func inspect(r backup.Loaded, found fsm.Inspection) inspection {
	m := found.Machine
	stats := m.Stats()
	i := inspection{
		Loaded:     r,
		Unfinished: stats.Unfinished, Damaged: stats.Damaged, States: map[string]int{},
		Group: m.Cluster().Group.String(), History: found.History,
	}
	for state, n := range found.States {
		i.Transactions, i.States[state.String()] = i.Transactions+n, n
	}
	for _, participant := range m.Participants() {
		i.Participants = append(i.Participants, participant.Name+" ("+participant.Driver+")")
	}
	for t := range m.Open {
		since := t.Staged.At.Std()
		i.Oldest, i.OldestSince = t.ID.String(), &since
		break
	}
	if until := m.Cluster().Restored.Until; until != 0 {
		at := until.Std()
		i.Restored = &at
	}
	if whole := m.Recovery().WholeUntil(m.Cluster()); whole < m.Cluster().Now {
		i.LostSince = new(whole.Std())
	}
	return i
}

func showInspection(env *cli.Env, i inspection) {
	if env.Out.IsJSON() {
		env.Out.Object(i)
		return
	}
	oldest, restored, lost := "", "", ""
	if i.LostSince != nil {
		lost = "it lacks commits since " + cli.FormatTime(*i.LostSince)
	}
	if i.Oldest != "" {
		oldest = i.Oldest + ", since " + cli.FormatTime(*i.OldestSince)
	}
	if i.Restored != nil {
		restored = "outcomes up to " + cli.FormatTime(*i.Restored) + " were lost by an earlier restore"
	}
	checked := fmt.Sprintf("%d records match the cluster's checksums", i.History.Verified)
	if n := i.History.Unverified; n > 0 {
		checked += fmt.Sprintf("; %d were stored by a release before 0.4.0 and have none", n)
	}
	env.Out.Fields(
		"file", i.File,
		"cluster", i.Cluster,
		"group", strings.TrimPrefix(i.Group, "group "),
		"saved", cli.FormatTime(i.Saved)+" from "+i.Node+", decree "+i.Version,
		"state at", "entry "+strconv.FormatUint(i.Index, 10)+", epoch "+strconv.FormatUint(i.Epoch, 10)+", "+cli.FormatTime(i.Time),
		"restored", restored,
		"lost log", lost,
		"size", strconv.FormatInt(i.Bytes, 10)+" bytes, SHA-256 "+i.SHA256,
		"transactions", fmt.Sprintf("%d, of which %d unfinished and %d damaged", i.Transactions, i.Unfinished, i.Damaged),
		"history", checked,
		"oldest unfinished", oldest,
	)
	env.Out.Linef("")
	var rows [][]string
	for s := txn.Active; s <= txn.Aborted; s++ {
		rows = append(rows, []string{s.String(), strconv.Itoa(i.States[s.String()])})
	}
	env.Out.Table([]string{"STATE", "TRANSACTIONS"}, rows)
	env.Out.Linef("")
	rows = nil
	for _, name := range i.Participants {
		rows = append(rows, []string{name})
	}
	env.Out.Table([]string{"PARTICIPANT"}, rows)
}

const restoreHelp = `Creates the data directory of a single-node cluster from a snapshot file. It needs no running
server. The directory must be empty or must not exist.

` + sourceHelp + "\n\n" + lostHelp

func restoreCommand(env *cli.Env) *cobra.Command {
	var r recoveryFlags
	var id, logStore string
	cmd := &cobra.Command{
		Use:     "restore FILE",
		Short:   "create a node's data directory from a snapshot file",
		Long:    restoreHelp,
		Example: "  decree snapshot restore decree.snap --node-id n1 --data-dir /var/lib/decree --raft-advertise 10.0.0.1:7301",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := r.check(); err != nil {
				return err
			}
			return restore(cmd.Context(), env, args[0], id, cluster.LogStore(logStore), r)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&id, "node-id", "", "the node's `id`")
	flags.StringVar(&r.dir, "data-dir", "", "the node's data `directory`, which must be empty or not exist")
	flags.StringVar(&logStore, "log-store", "", "log `store` to create, boltdb or wal (default: the store that the node is first started with, which is boltdb unless you set one)")
	r.register(cmd)
	for _, name := range []string{"node-id", "data-dir", "raft-advertise"} {
		_ = cmd.MarkFlagRequired(name)
	}
	return cmd
}

func restore(ctx context.Context, env *cli.Env, file, id string, log cluster.LogStore, r recoveryFlags) error {
	var restored txn.Restored
	err := cluster.Restore(r.dir, func(historyDir string, write func(cluster.SingleNode) error) (err error) {
		m := fsm.New(fsm.Options{Halt: func(error) {}}) // Restore returns the error.
		if err := m.OpenHistory(fsm.HistoryOptions{Dir: historyDir}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, m.CloseHistory()) }()
		done := env.Progress("reading the file")
		read, err := backup.Load(ctx, file, os.Getenv, func(from io.Reader) error { return m.Restore(io.NopCloser(from)) })
		if done(); err != nil {
			return err
		}
		if read.File != file {
			fmt.Fprintf(env.Stderr, "The newest verified backup is %s.\n", cli.Escape(read.File))
		}
		if restored, err = confirmAndReopen(env, m, 0, read.Saved, r); err != nil {
			return err
		}
		defer env.Progress("writing the directory")()
		return write(cluster.SingleNode{ID: id, RaftAddress: r.advertise, LogStore: log, Term: restored.Epoch, Index: restoredIndex(m.AppliedIndex()), State: m})
	}, quietLogger(env))
	if err != nil {
		return err
	}
	showRecovered(env, id, r.advertise, r.dir, "", restored)
	return nil
}
