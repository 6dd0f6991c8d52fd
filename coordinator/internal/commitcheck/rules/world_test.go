package rules

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	committed = participants.StatusCommitted
	aborted   = participants.StatusAborted
	prepared  = participants.StatusPrepared
	unknown   = participants.StatusUnknown
)

var errDown = errors.New("down")

// id returns the txid of transaction n, whose time is n milliseconds.
func id(n int) (id txn.TxID) {
	binary.BigEndian.PutUint64(id[:], uint64(n)<<16|0x7000)
	return id
}

func number(id txn.TxID) int { return int(binary.BigEndian.Uint64(id[:]) >> 16) }

func numbers(ids []txn.BranchID) (all []int) {
	for _, b := range ids {
		all = append(all, number(b.ID))
	}
	return all
}

// world is a log, a history and one database. It performs the steps of a watch, and describes each in a line.
type world struct {
	t *testing.T
	Watch
	recent Recent
	last   Result

	clock    time.Time
	log      Cluster
	reg      Database
	history  []*txn.Transaction // transaction n is at n-1
	pageSize int

	table  uint64
	status map[int]participants.Status
	fail   string // steps whose line begins with this fail
}

// newWorld returns a world with a commit for each status.
func newWorld(t *testing.T, statuses ...participants.Status) *world {
	w := &world{t: t, table: 1, pageSize: 100, status: map[int]participants.Status{}}
	w.reg.Name, w.reg.Revision = "db", 1
	w.edit(func(_ Cluster, l *txn.Lineage) { l.Record, l.Scope = "primary", 1 })
	for _, s := range statuses {
		w.status[w.commit()] = s
	}
	return w
}

func (w *world) commit() int {
	n := len(w.history) + 1
	w.log.Index++
	w.status[n] = committed
	w.history = append(w.history, &txn.Transaction{
		ID: id(n), State: txn.Committed, Decided: txn.Stamp{Index: w.log.Index},
		Branches: []txn.Branch{{Participant: "other"}, {Participant: "db", Receipt: txn.Done}},
	})
	return n
}

func (w *world) branch(n int) *txn.Branch { return &w.history[n-1].Branches[1] }

func (w *world) edit(edit Edit) {
	edit(w.log, &w.reg.Lineage)
	w.log.Index++
}

func (w *world) statuses(ids []txn.BranchID) (all []participants.Status) {
	for _, n := range numbers(ids) {
		all = append(all, w.status[n])
	}
	return all
}

// want performs as many steps as a transcript has, and compares them with it.
func (w *world) want(transcript string) {
	w.t.Helper()
	var got []string
	for range strings.SplitSeq(transcript, ", ") {
		got = append(got, w.step())
	}
	if got := strings.Join(got, ", "); got != transcript {
		w.t.Fatalf("\n got: %s\nwant: %s", got, transcript)
	}
}

// until performs steps up to one whose line has a prefix, and returns that line.
func (w *world) until(prefix string) string {
	w.t.Helper()
	for range 1000 {
		if line := w.step(); strings.HasPrefix(line, prefix) {
			return line
		}
	}
	w.t.Fatalf("no step is %q", prefix)
	return ""
}

func (w *world) step() string {
	step := w.Next(w.clock, w.log, w.reg, w.last)
	line := describe(step)
	if w.last = (Result{Err: errDown}); w.fail == "" || !strings.HasPrefix(line, w.fail) {
		w.last = w.perform(step)
	}
	return line
}

func describe(step Step) string {
	name := strings.ToLower(strings.TrimPrefix(fmt.Sprintf("%T", step), "rules."))
	switch s := step.(type) {
	case Sleep:
		if s.Warning != nil {
			name = "warn and sleep"
		}
		return fmt.Sprint(name, " ", s.For)
	case List:
		return "list " + [...]string{"urgent", "priming", "background"}[s.Priority]
	case Load:
		return fmt.Sprint("load ", len(s))
	case Query:
		return fmt.Sprint("query ", numbers(s))
	case Remember:
		if s.Replace {
			return "forget"
		}
		return fmt.Sprint("remember ", numbers(branchesOf(s.Commits)))
	case Repair:
		return fmt.Sprintf("repair prepared=%v lost=%v", numbers(BranchesAt("db", s.Prepared...)), numbers(BranchesAt("db", s.Lost...)))
	case Uncheckable:
		return fmt.Sprint("uncheckable ", s)
	case Finished:
		return fmt.Sprintf("finished intact=%d lost=%d completed=%d unknown=%d", s.Intact, s.Lost, s.Completed, s.Unknown)
	}
	return name
}

func (w *world) perform(step Step) (r Result) {
	switch s := step.(type) {
	case Sleep:
		w.clock = w.clock.Add(s.For)
	case Identify:
		r.Scope = w.table
	case List:
		end := len(w.history)
		if s.Before != (txn.TxID{}) {
			end = number(s.Before) - 1
		}
		r.Page = slices.Clone(w.history[max(0, end-w.pageSize):end])
		if end > w.pageSize {
			r.Next = r.Page[0].ID
		}
		slices.Reverse(r.Page)
	case Load:
		for _, id := range s {
			r.Page = append(r.Page, w.history[number(id)-1])
		}
	case Query:
		r.Statuses = w.statuses(s)
	case Remember:
		w.recent.Remember(s)
	case Repair:
		if w.reg.Lineage.Unchecked == 0 {
			w.t.Error("a repair ran although no check was due")
		}
		for _, tx := range s.Prepared {
			w.status[number(tx.ID)] = committed
			w.recent.Add(txn.BranchID{ID: tx.ID, Branch: 2})
		}
		for _, tx := range s.Lost {
			w.branch(number(tx.ID)).Receipt = txn.HeuristicAbort
		}
		r.Repaired = CommitCheck{Lost: len(s.Lost), Completed: len(s.Prepared), Unknown: s.Unknown}
	case Withdraw:
		for _, one := range s {
			w.branch(number(one.Command.Transaction())).Receipt = txn.Done
			w.recent.Remember(one.Then)
		}
	case Suspect:
		w.edit(RequireCheck)
	case Update:
		w.edit(s.Edit)
	}
	return r
}

func (w *world) wantPoll(waiter Waiter, wantOver bool, wantErr error) {
	w.t.Helper()
	if over, err := w.Poll(waiter); over != wantOver || !errors.Is(err, wantErr) {
		w.t.Fatalf("Poll returned %t, %v; want %t, %v", over, err, wantOver, wantErr)
	}
}
