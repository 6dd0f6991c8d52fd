package main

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

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func (p *program) snapshotCommand() *cobra.Command {
	group := &cobra.Command{
		Use:   "snapshot",
		Short: "save the state, inspect it, begin again from it",
	}
	group.AddCommand(p.saveCommand(), p.inspectCommand(), p.restoreCommand())
	return asGroup(group)
}

const saveHelp = `Saves the cluster's state as it is at some moment after the command began: every
transaction, decided or not, and every participant. Transactions go on meanwhile.

The file is written aside, made durable, and then given its name. With - it goes to
stdout. It holds what participants were asked to do by undecided transactions, and how
they are reached: keep it as you keep those. What is decided after it is not in it; what
that means for a restore is told by "decree snapshot restore --help".`

func (p *program) saveCommand() *cobra.Command {
	var force, local bool
	cmd := &cobra.Command{
		Use:     "save FILE",
		Short:   "save the state of a running cluster into a file",
		Long:    saveHelp,
		Example: "  decree snapshot save /backup/decree-$(date +%F).snap\n  decree snapshot save - | gzip > decree.snap.gz",
		Args:    cobra.ExactArgs(1),
		RunE: p.connectedUntilStopped(func(ctx context.Context, c *client.Client, args []string) error {
			s := snapshotSave{save: func(begin func(*decreev1.SnapshotHeader) (io.Writer, error)) error {
				defer p.progress("saving the state")()
				return c.SaveSnapshot(ctx, local, begin)
			}}
			if args[0] == "-" {
				return s.writeTo(p.out.w)
			}
			if err := s.writeFile(args[0], force); err != nil {
				return err
			}
			p.showSaved(args[0], s)
			return nil
		}),
	}
	p.dial.register(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "replace the file where there is one")
	cmd.Flags().BoolVar(&local, "local", false, "save what the first node that answers has, however old: for a cluster that has lost its leader for good")
	return cmd
}

// snapshotSave is one save.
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
			err = errors.New("the snapshot was cut, and what is written can't be taken back: save it again")
		}
		if err != nil {
			return nil, err
		}
		s.header = backup.Header{
			Cluster: h.GetCluster(), Index: h.GetIndex(), Epoch: h.GetEpoch(), Time: asTime(h.GetClusterTime()),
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

// writeFile writes a file as a whole or not at all.
func (s *snapshotSave) writeFile(path string, force bool) (err error) {
	if _, err := os.Lstat(path); err == nil && !force {
		return usagef("%s is there already; --force replaces it", path)
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	if err := errors.Join(s.writeTo(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (p *program) showSaved(path string, s snapshotSave) {
	if p.out.format == formatJSON {
		p.out.object(struct {
			File string `json:"file"`
			backup.Header
			backup.End
		}{path, s.header, s.end})
		return
	}
	p.out.linef("%s: cluster %s as of entry %d, epoch %d, %s; %d bytes", path, s.header.Cluster, s.header.Index,
		s.header.Epoch, shortTime(s.header.Time), s.end.Bytes)
}

// readBackup opens a file and gives its state to load, which must read it to the end so that every
// checksum is verified.
func readBackup(path string, load func(io.Reader) error) (*backup.Reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // it is only read
	r, err := backup.NewReader(f)
	if err == nil {
		err = load(r)
	}
	if damage, ok := errors.AsType[*backup.DamageError](err); ok {
		err = damage
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

func (p *program) inspectCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "inspect FILE",
		Short: "verify a saved file, and show what it holds",
		Long:  "Reads all of the file and verifies every checksum. It needs no server, and shows neither\npayloads nor how participants are reached.",
		Args:  cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			done := p.progress("reading the file")
			var m *fsm.Machine
			var states map[txn.State]int
			r, err := readBackup(args[0], func(from io.Reader) (err error) {
				m, states, err = fsm.Inspect(from)
				return err
			})
			done()
			if err != nil {
				return err
			}
			p.showInspection(inspect(r, m, states))
			return nil
		},
	}
}

// inspection is what a file holds, for people and programs.
type inspection struct {
	backup.Header
	backup.End
	Transactions int            `json:"transactions"`
	Unfinished   int            `json:"unfinished"`
	Damaged      int            `json:"damaged"`
	States       map[string]int `json:"states"`
	Participants []string       `json:"participants"`
	// Oldest is the unfinished transaction with the least id.
	Oldest      string     `json:"oldest_unfinished,omitempty"`
	OldestSince *time.Time `json:"oldest_unfinished_since,omitempty"`
	// Restored is the time up to which outcomes were lost by an earlier restore.
	Restored *time.Time `json:"restored_until,omitempty"`
	// Group is the cluster's, of several; empty where it takes every txid.
	Group string `json:"group,omitempty"`
}

func inspect(r *backup.Reader, m *fsm.Machine, states map[txn.State]int) inspection {
	stats := m.Stats()
	i := inspection{
		Header: r.Header, End: r.End(),
		Unfinished: stats.Unfinished, Damaged: stats.Damaged, States: map[string]int{},
		Group: m.Cluster().Group.String(),
	}
	for state, n := range states {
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
	return i
}

func (p *program) showInspection(i inspection) {
	if p.out.format == formatJSON {
		p.out.object(i)
		return
	}
	oldest, restored := "", ""
	if i.Oldest != "" {
		oldest = i.Oldest + ", since " + shortTime(*i.OldestSince)
	}
	if i.Restored != nil {
		restored = "outcomes up to " + shortTime(*i.Restored) + " were lost by an earlier restore"
	}
	p.out.fields(
		"cluster", i.Cluster,
		"group", strings.TrimPrefix(i.Group, "group "),
		"saved", shortTime(i.Saved)+" from "+i.Node+", decree "+i.Version,
		"state of", "entry "+strconv.FormatUint(i.Index, 10)+", epoch "+strconv.FormatUint(i.Epoch, 10)+", "+shortTime(i.Time),
		"restored", restored,
		"size", strconv.FormatInt(i.Bytes, 10)+" bytes, SHA-256 "+i.SHA256,
		"transactions", fmt.Sprintf("%d, of which %d unfinished and %d damaged", i.Transactions, i.Unfinished, i.Damaged),
		"oldest unfinished", oldest,
	)
	p.out.linef("")
	var rows [][]string
	for s := txn.Active; s <= txn.Aborted; s++ {
		rows = append(rows, []string{s.String(), strconv.Itoa(i.States[s.String()])})
	}
	p.out.table([]string{"STATE", "TRANSACTIONS"}, rows)
	p.out.linef("")
	rows = nil
	for _, name := range i.Participants {
		rows = append(rows, []string{name})
	}
	p.out.table([]string{"PARTICIPANT"}, rows)
}

const restoreHelp = `Makes the data directory of one node from a saved file, as a cluster of one. It needs no
server, and the directory must be empty or missing.

` + lostHelp

func (p *program) restoreCommand() *cobra.Command {
	var r recoveryFlags
	var id, logStore string
	cmd := &cobra.Command{
		Use:     "restore FILE",
		Short:   "make a node's data directory from a saved file",
		Long:    restoreHelp,
		Example: "  decree snapshot restore decree.snap --node-id n1 --data-dir /var/lib/decree --raft-advertise 10.0.0.1:7301",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := r.check(); err != nil {
				return err
			}
			return p.restore(args[0], id, cluster.LogStore(logStore), r)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&id, "node-id", "", "the node's `id`")
	flags.StringVar(&r.dir, "data-dir", "", "the node's `directory`, empty or missing")
	flags.StringVar(&logStore, "log-store", string(cluster.BoltDB), "keep the log in boltdb, which the node opens with any --log-store, or in wal")
	r.register(cmd)
	for _, name := range []string{"node-id", "data-dir", "raft-advertise"} {
		_ = cmd.MarkFlagRequired(name)
	}
	return cmd
}

func (p *program) restore(file, id string, log cluster.LogStore, r recoveryFlags) error {
	var restored txn.Restored
	err := cluster.RestoreWith(r.dir, func(historyDir string, write func(cluster.SingleNode) error) (err error) {
		m := fsm.New(fsm.Options{Halt: func(error) {}}) // Restore answers with the error
		if err := m.OpenHistory(fsm.HistoryOptions{Dir: historyDir}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, m.CloseHistory()) }()
		done := p.progress("reading the file")
		_, err = readBackup(file, func(from io.Reader) error { return m.Restore(io.NopCloser(from)) })
		if done(); err != nil {
			return err
		}
		restored = r.restored(m.Cluster().Epoch, time.Now())
		if err := p.confirmAndReopen(m, restored, r); err != nil {
			return err
		}
		defer p.progress("writing the directory")()
		return write(cluster.SingleNode{ID: id, RaftAddress: r.advertise, LogStore: log, Term: restored.Epoch, Index: m.AppliedIndex(), State: m})
	}, p.quietLogger())
	if err != nil {
		return err
	}
	p.showRecovered(id, r.dir, "", restored)
	return nil
}
