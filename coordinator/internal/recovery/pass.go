package recovery

import (
	"bytes"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// PageRows is how many rows a pass reads at once, and how many transactions it adopts in one log entry.
const PageRows = 1000

// Database is one participant in a [Pass].
type Database struct {
	Name    string
	Scope   uint64 // identifies its marker table
	Batches bool   // its registration allows batches
	// Finished means that an earlier pass has judged its rows. They are read only as far as they can contradict others.
	Finished bool
	// Unfenced means that the old cluster may still write to it. The pass adopts its commits, but cannot finish it.
	Unfenced bool
	Skipped  bool // the pass does not read it at all
	// Prepared must be listed after any fence was raised and before any row is read. A branch that commits
	// in between is then seen twice, instead of not at all.
	Prepared []participants.Branch
	Err      error // why it could not be read

	batch    txn.TxID              // a prepared batch, which hides its members' rows
	rows     []participants.Marker // read but not yet judged, newest first
	prepared []participants.Marker // likewise
	cursor   string
	ended    bool
	retained txn.Time
	aborted  txn.TxID // see txn.Table
}

// WaitsFor returns the forgotten batch that keeps the scan of the database from finishing.
func (d *Database) WaitsFor() (batch txn.TxID, waits bool) { return d.batch, d.batch != txn.TxID{} }

func (d *Database) finishes() bool { return d.Err == nil && d.batch == txn.TxID{} }

// ReadToEnd reports whether the pass has seen all rows that the database has.
func (d *Database) ReadToEnd() bool { return !d.Skipped && d.ended && d.finishes() }

// Scanned reports whether the scan has finished with a participant's present marker table. Until then, the table's
// horizon must not advance, and no new key may use it.
func Scanned(s txn.Scan, participant string, scope uint64) bool {
	table, ok := s.Table(participant)
	return ok && table.Scope == scope
}

// Pass is one attempt at the scan. It merges the rows of all databases from the newest txid to the oldest, so that
// it first finds the commits that still hold locks, and keeps only about a page from each database in memory.
//
// The caller repeats three steps until Next returns nothing: read the pages that Next asks for, pass them to Add,
// and log the commands of Decide. Then it logs the Result.
type Pass struct {
	log       Log
	query     participants.MarkerQuery
	databases []*Database // sorted by name
}

// NewPass begins a pass over databases that are sorted by name.
func NewPass(log Log, cluster string, databases []*Database) *Pass {
	state := log.Cluster()
	p := &Pass{log: log, databases: databases, query: participants.MarkerQuery{
		Cluster: cluster, From: state.Expired(), Until: state.Restored.Until, Aborts: true, Limit: PageRows,
	}}
	for _, d := range databases {
		d.ended = d.Skipped
		for _, b := range d.Prepared {
			tx, retained := lookup(log, b.TxID)
			if !retained || !state.Lost(b.TxID) {
				continue
			}
			d.prepared = append(d.prepared, participants.Marker{TxID: b.TxID, Number: b.Number, Status: participants.StatusPrepared})
			if b.TxID.IsBatch() && (tx == nil || tx.Decision() != txn.Abort) {
				d.batch = b.TxID
			}
		}
		slices.SortFunc(d.prepared, func(a, b participants.Marker) int { return bytes.Compare(b.TxID[:], a.TxID[:]) })
	}
	return p
}

// MayFinish reports whether the pass can finish with any of its databases.
func (p *Pass) MayFinish() bool { return slices.ContainsFunc(p.databases, (*Database).finishes) }

// Next returns the pages to read, by participant.
func (p *Pass) Next() map[string]participants.MarkerQuery {
	unjudged := func(d *Database) bool {
		return len(d.prepared) > 0 || !d.Finished && (len(d.rows) > 0 || d.Err == nil && !d.ended)
	}
	if !slices.ContainsFunc(p.databases, unjudged) {
		return nil
	}
	queries := map[string]participants.MarkerQuery{}
	for _, d := range p.databases {
		// The rows of the last txid on a page may continue on the next.
		if d.Err == nil && !d.ended && (len(d.rows) == 0 || d.rows[0].TxID == d.rows[len(d.rows)-1].TxID) {
			q := p.query
			if q.Cursor = d.cursor; !d.Finished { // The old cluster may have continued until it was fenced.
				q.Until = max(q.Until, p.log.Cluster().Now.Add(txn.MaxSkew))
			}
			queries[d.Name] = q
		}
	}
	return queries
}

// Add takes the result of a query. Calls for different participants may be concurrent.
func (p *Pass) Add(participant string, page participants.MarkerPage, err error) {
	d := p.database(participant)
	if d.Err = err; err == nil {
		d.rows = append(d.rows, page.Rows...)
		d.cursor, d.ended, d.retained = page.Next, page.Next == "", max(d.retained, page.Retained)
	}
}

func (p *Pass) database(name string) *Database {
	if i := slices.IndexFunc(p.databases, func(d *Database) bool { return d.Name == name }); i >= 0 {
		return p.databases[i]
	}
	return nil
}

// evidence is what all databases show of one transaction.
type evidence struct {
	committedAt       []*Database
	aborted, prepared bool
	branches          []txn.FoundBranch
}

// Decide returns the commands for the txids whose rows every database has returned, newest first.
func (p *Pass) Decide() (commands []txn.Adopt) {
	var floor txn.TxID
	for _, d := range p.databases {
		switch {
		case d.Err != nil || d.ended:
		case len(d.rows) == 0:
			return nil
		case floor.Before(d.rows[len(d.rows)-1].TxID):
			floor = d.rows[len(d.rows)-1].TxID
		}
	}
	found := map[txn.TxID]evidence{}
	take := func(from *Database, rows []participants.Marker) (rest []participants.Marker) {
		for ; len(rows) > 0 && floor.Before(rows[0].TxID); rows = rows[1:] {
			e := found[rows[0].TxID]
			switch rows[0].Status {
			case participants.StatusCommitted:
				e.committedAt = append(e.committedAt, from)
			case participants.StatusAborted:
				e.aborted = true
			default:
				e.prepared = true
			}
			if b, ok := Found(from.Name, rows[0].Number, rows[0].Status); ok {
				e.branches = append(e.branches, b)
			}
			found[rows[0].TxID] = e
		}
		return rows
	}
	for _, d := range p.databases {
		d.rows = take(d, d.rows)
	}
	for _, d := range p.databases { // A branch may have ended since it was listed, so its row comes first.
		d.prepared = take(d, d.prepared)
	}
	for id, e := range found {
		if c, ok := p.judge(id, e); ok {
			commands = append(commands, c)
		}
	}
	slices.SortFunc(commands, func(a, b txn.Adopt) int { return bytes.Compare(b.ID[:], a.ID[:]) })
	return commands
}

func (p *Pass) judge(id txn.TxID, e evidence) (_ txn.Adopt, ok bool) {
	tx, retained := lookup(p.log, id)
	committed, cluster := len(e.committedAt) > 0, p.log.Cluster()
	proven := committed && !e.aborted
	c := txn.Adopt{ID: id, Hold: !proven, Found: e.branches}
	switch {
	case tx == nil && cluster.Lost(id):
		return c, retained && (committed || e.prepared)
	case tx == nil:
		for _, d := range e.committedAt { // The log cannot take this commit, so its key cannot be blocked.
			if d.aborted.Before(id) {
				d.aborted = id
			}
		}
		return c, false
	case proven && cluster.Held(tx) && !p.mayAwaitBatch(tx, e) && p.mayDeliver(tx, e):
		return c, true
	case tx.Decision() == txn.Abort && !committed, !tx.State.Decided() && !cluster.Held(tx):
		return c, false // The orphan scan or the transaction's drive ends its branches.
	}
	c.Hold = true
	return c, tx.Lacks(c.Found...)
}

// mayDeliver reports whether a commit can be delivered without disturbing an old cluster that still runs. Only databases
// can receive one without a new fence, a second request or a second message. The leader withholds it from a found branch.
func (p *Pass) mayDeliver(tx *txn.Transaction, e evidence) bool {
	return slices.ContainsFunc(e.committedAt, func(d *Database) bool { return !d.Unfenced }) ||
		!slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool { return !b.Found && p.database(b.Participant) == nil })
}

// mayAwaitBatch reports whether one of a transaction's branches may be in a batch that is still prepared. A commit
// would find no trace of that branch, and report damage.
func (p *Pass) mayAwaitBatch(tx *txn.Transaction, e evidence) bool {
	return !tx.ID.IsBatch() && !tx.Interactive && slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool {
		d := p.database(b.Participant)
		return d != nil && d.Batches && !d.finishes() && !slices.Contains(e.committedAt, d)
	})
}

// Table returns the result for a database that was read to the end.
func (p *Pass) Table(d *Database, r txn.Recovery) txn.Table {
	// The margin covers runs that had a txid when the loss began, but were not in the log yet.
	needed := max(r.LostSince.Add(-txn.MaxSkew), p.log.Cluster().Expired())
	return txn.Table{Participant: d.Name, Scope: d.Scope, Complete: d.retained <= needed && d.aborted == txn.TxID{}, Aborted: d.aborted}
}

// Result returns the state of the scan, given the state after the last adoption. A table that was finished earlier
// keeps its result, because its horizon has advanced since.
func (p *Pass) Result(r txn.Recovery) txn.RecordScan {
	result := txn.RecordScan{Complete: len(p.databases) > 0}
	for _, d := range p.databases {
		table, _ := r.Scan.Table(d.Name)
		if !Scanned(r.Scan, d.Name, d.Scope) {
			if !d.ReadToEnd() {
				result.Complete = false
				continue
			}
			table = p.Table(d, r)
		}
		if !d.Unfenced {
			result.Tables = append(result.Tables, table)
		}
		result.Complete = result.Complete && table.Complete
	}
	return result
}
