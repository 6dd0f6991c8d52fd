package recovery

import (
	"io"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// stopped is when the log ended.
const stopped = txn.Time(1_700_000_000 * time.Second)

type memoryLog struct {
	cluster txn.Cluster
	known   map[txn.TxID]*txn.Transaction
}

func newLog(known ...*txn.Transaction) *memoryLog {
	l := &memoryLog{txn.Cluster{Epoch: 9, Now: stopped.Add(time.Hour), Forgotten: stopped.Add(-24 * time.Hour)}, map[txn.TxID]*txn.Transaction{}}
	for _, tx := range known {
		l.known[tx.ID] = tx
	}
	return l
}

func (l *memoryLog) Cluster() txn.Cluster { return l.cluster }

func (l *memoryLog) Transaction(id txn.TxID) (*txn.Transaction, bool) {
	return l.known[id], l.known[id] != nil
}

func idAt(d time.Duration) txn.TxID { return txn.KeyedID(txn.Owner{}, "key", stopped.Add(d)) }

func committed(id txn.TxID) []participants.Marker {
	return []participants.Marker{{TxID: id, Status: participants.StatusCommitted}}
}

func TestCheckTellsLostCommitsFromStrayRows(t *testing.T) {
	content, after := txn.Fingerprint{1}, txn.Stamp{At: stopped.Add(time.Hour)}
	for name, c := range map[string]struct {
		at    time.Duration
		tx    *txn.Transaction
		state txn.Recovery
		want  string
	}{
		"unknown":               {want: "lost"},
		"slow clock":            {at: -strayAge, want: "lost"},
		"long before the stop":  {at: -strayAge - time.Second, want: "stray"},
		"after a failover":      {state: txn.Recovery{Checked: 9}, want: "stray"},
		"not reached since":     {state: txn.Recovery{Checked: 9, Unchecked: []txn.Unchecked{{Participant: "db", Since: stopped}}}, want: "lost"},
		"expired":               {at: -25 * time.Hour},
		"dismissed":             {state: txn.Recovery{Dismissed: stopped}},
		"reported":              {state: txn.Recovery{Findings: []txn.Finding{{Participant: "db", Newest: idAt(0)}}}},
		"same loss dismissed":   {state: txn.Recovery{Findings: []txn.Finding{{Newest: idAt(time.Hour), LostSince: stopped, Dismissed: true}}}},
		"older loss dismissed":  {at: time.Second, state: txn.Recovery{Findings: []txn.Finding{{Participant: "db", Newest: idAt(time.Hour), LostSince: 1, Dismissed: true}}}, want: "lost"},
		"reported elsewhere":    {state: txn.Recovery{Findings: []txn.Finding{{Participant: "other", Newest: idAt(0)}}}, want: "lost"},
		"committed":             {tx: &txn.Transaction{State: txn.Committed, Fingerprint: content}},
		"undecided":             {at: -time.Hour, tx: &txn.Transaction{State: txn.Active, Fingerprint: content}, want: "lost"},
		"undecided in failover": {tx: &txn.Transaction{State: txn.Active, Fingerprint: content}, state: txn.Recovery{Checked: 9}},
		"ordinary damage":       {tx: &txn.Transaction{State: txn.Aborted, Fingerprint: content, Decided: after, Branches: []txn.Branch{{Participant: "db"}}}},
		"aborted elsewhere":     {tx: &txn.Transaction{State: txn.Aborted, Fingerprint: content, Decided: after, Branches: []txn.Branch{{Participant: "other"}}}, want: "lost"},
		"presumed before":       {tx: &txn.Transaction{State: txn.Aborted}},
		"presumed since":        {tx: &txn.Transaction{State: txn.Aborted, Decided: after}, want: "lost"},
	} {
		log := newLog()
		log.known[idAt(c.at)] = c.tx
		c.state.Stopped, c.state.Restarted = stopped, log.cluster.Now
		got := ""
		if f, found := NewCheck(log.cluster, c.state, "db", true).Judge(log, committed(idAt(c.at))); f.LostSince == stopped {
			got = "lost"
		} else if found {
			got = "stray"
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestOnlyTheFirstStrayCheckReadsOldRows(t *testing.T) {
	for _, first := range []bool{true, false} {
		log := newLog()
		check := NewStrayCheck(log.cluster, txn.Recovery{}, "db", log.cluster.Now, first)
		if from := check.Query("c", log.cluster).From; (from <= stopped) != first || from >= log.cluster.Now {
			t.Errorf("first: %t: it reads from %s", first, from.Std())
		}
	}
}

// scan makes a pass with short pages.
func scan(log *memoryLog, databases []*Database, tables map[string]participants.MarkerPage, size int) (commands []txn.Adopt, _ txn.RecordScan) {
	log.cluster.Restored = txn.Restored{Epoch: 8, Until: log.cluster.Now}
	p := NewPass(log, "c", databases)
	for queries := p.Next(); len(queries) > 0; queries = p.Next() {
		for name, q := range queries {
			from, _ := strconv.Atoi(q.Cursor)
			page := tables[name]
			if page.Rows = page.Rows[from:]; len(page.Rows) >= size {
				page.Rows, page.Next = page.Rows[:size], strconv.Itoa(from+size)
			}
			p.Add(name, page, nil)
		}
		commands = append(commands, p.Decide()...)
	}
	return commands, p.Result(txn.Recovery{LostSince: stopped})
}

func TestPassJudgesEachTxidOnAllOfItsRows(t *testing.T) {
	statuses := rapid.SliceOfN(rapid.SampledFrom([]participants.Status{
		participants.StatusCommitted, participants.StatusAborted, participants.StatusPrepared, participants.StatusUnknown,
	}), 0, 3)
	rapid.Check(t, func(t *rapid.T) {
		databases, tables := []*Database{{Name: "a"}, {Name: "b"}, {Name: "c"}}, map[string]participants.MarkerPage{}
		type adoption struct {
			id    txn.TxID
			hold  bool
			found map[txn.FoundBranch]bool
		}
		var got, want []adoption
		for i := range rapid.IntRange(0, 20).Draw(t, "transactions") {
			id, seen, found := idAt(-time.Duration(i)*time.Second), map[participants.Status]bool{}, map[txn.FoundBranch]bool{}
			for _, d := range databases {
				for _, status := range statuses.Draw(t, d.Name) {
					if b, ok := Found(d.Name, 1, status); ok {
						found[b] = true
					}
					if seen[status] = true; status == participants.StatusPrepared {
						d.Prepared = append(d.Prepared, participants.Branch{TxID: id, Number: 1})
					} else {
						tables[d.Name] = participants.MarkerPage{Rows: append(tables[d.Name].Rows, participants.Marker{TxID: id, Number: 1, Status: status})}
					}
				}
			}
			if aborted := seen[participants.StatusAborted]; len(seen) > 1 || len(seen) == 1 && !aborted {
				want = append(want, adoption{id, aborted || !seen[participants.StatusCommitted], found})
			}
		}
		commands, result := scan(newLog(), databases, tables, rapid.IntRange(1, 5).Draw(t, "page"))
		for i, c := range commands {
			got = append(got, adoption{c.ID, c.Hold, map[txn.FoundBranch]bool{}})
			for _, b := range c.Found {
				got[i].found[b] = true
			}
		}
		if !reflect.DeepEqual(got, want) || !result.Complete {
			t.Fatalf("got %v and %+v, want %v", got, result, want)
		}
	})
}

func TestScanIsCompleteOnlyIfNoRowCanBeMissing(t *testing.T) {
	abortedBatch, presumed := txn.BatchID(stopped, 2), idAt(time.Second)
	for name, c := range map[string]struct {
		database           Database
		table              participants.MarkerPage
		finished, complete bool
	}{
		"retained":         {table: participants.MarkerPage{Retained: stopped.Add(-txn.MaxSkew)}, finished: true, complete: true},
		"deleted":          {table: participants.MarkerPage{Retained: stopped.Add(-txn.MaxSkew) + 1}, finished: true},
		"presumed aborted": {table: participants.MarkerPage{Rows: committed(presumed)}, finished: true, complete: true},
		"down":             {database: Database{Err: io.EOF}},
		"prepared batch":   {database: Database{Prepared: []participants.Branch{{TxID: txn.BatchID(stopped, 1)}}}},
		"aborted batch":    {database: Database{Prepared: []participants.Branch{{TxID: abortedBatch}}}, finished: true, complete: true},
	} {
		c.database.Name = "b"
		log := newLog(&txn.Transaction{ID: abortedBatch, State: txn.Aborted}, &txn.Transaction{ID: presumed, State: txn.Aborted})
		_, got := scan(log, []*Database{{Name: "a"}, &c.database}, map[string]participants.MarkerPage{"b": c.table}, 5)
		if got.Complete != c.complete || (len(got.Tables) == 2) != c.finished {
			t.Errorf("%s: got %+v", name, got)
		}
	}
	if _, got := scan(newLog(), nil, nil, 5); got.Complete {
		t.Error("a scan without databases is complete")
	}
}

func TestNewDatabaseDoesNotRepeatTheWholeScan(t *testing.T) {
	for _, rows := range [][]participants.Marker{nil, committed(idAt(0))} {
		p := NewPass(newLog(), "c", []*Database{{Name: "a", Finished: true}, {Name: "new"}})
		p.Add("a", participants.MarkerPage{Rows: committed(idAt(time.Second)), Next: "more"}, nil)
		p.Add("new", participants.MarkerPage{Rows: rows}, nil)
		if p.Decide(); len(p.Next()) != len(rows) {
			t.Errorf("with %d rows to judge, it reads %v", len(rows), p.Next())
		}
	}
}

func TestKnownMemberIsAdoptedAfterItsBatch(t *testing.T) {
	member := &txn.Transaction{ID: idAt(0), State: txn.Preparing, Fingerprint: txn.Fingerprint{1}, Branches: []txn.Branch{{Participant: "a"}, {Participant: "b"}}}
	for _, prepared := range [][]participants.Branch{{{TxID: txn.BatchID(stopped, 1)}}, nil} {
		databases := []*Database{{Name: "a", Batches: true}, {Name: "b", Batches: true, Prepared: prepared}}
		got, _ := scan(newLog(member), databases, map[string]participants.MarkerPage{"a": {Rows: committed(member.ID)}}, 5)
		if slices.ContainsFunc(got, func(c txn.Adopt) bool { return c.ID == member.ID && !c.Hold }) != (prepared == nil) {
			t.Errorf("with %d prepared batches: %v", len(prepared), got)
		}
	}
}

func TestHurriedJobSkipsItsPause(t *testing.T) {
	now, job := time.Now(), Job{Kind: Markers}
	s := NewSchedule(now, time.Second, time.Minute, false)
	s.Due(now)
	s.Done(job, now, true)
	s.Hurry(job)
	if due, _ := s.Due(now); !slices.Equal(due, []Job{job}) {
		t.Errorf("got %v", due)
	}
}

func TestScheduleRunsEachJobAtItsOwnPace(t *testing.T) {
	for halted, want := range map[bool]map[Kind]int{
		false: {Open: 1, Orphans: 2, Unreachable: 2, Keys: 100, Batches: 20, Checks: 1, Strays: 1, Markers: 1, Unlisted: 1, Review: 60},
		true:  {Review: 60},
	} {
		began, runs := time.Now(), map[Kind]int{}
		s := NewSchedule(began, 5*time.Second-time.Millisecond, 30*time.Second, halted)
		for now := began; now.Sub(began) < time.Minute; {
			if !halted {
				s.Request(Job{Kind: Keys, Participant: "a"})
				s.Request(Job{Kind: Markers})
			}
			jobs, wait := s.Due(now)
			for _, job := range jobs {
				if runs[job.Kind]++; job.Kind != Markers { // That job hangs.
					s.Done(job, now, job.Kind == Batches || job.Kind == Review || job.Kind == Orphans)
				}
			}
			if len(jobs) == 0 {
				now = now.Add(wait)
			}
		}
		if !maps.Equal(runs, want) {
			t.Errorf("halted: %t: got %v, want %v", halted, runs, want)
		}
	}
}
