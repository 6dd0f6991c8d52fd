package recovery

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// CheckedRows is how many of a database's newest commits a check reads. A rollback loses the newest ones, so
	// more than one is needed only because txids come from different clocks.
	CheckedRows = 100
	// strayAge is how long the log must have continued after an unknown txid for its row to count as a stray one.
	// It allows for clients with slow clocks.
	strayAge = time.Minute
)

// Check compares the newest commits of one database with the log.
type Check struct {
	Participant string
	// Since is the time to which the log may have been rolled back. If it is zero, the log is known to be whole,
	// so nothing waits for the check and it can find only stray rows.
	Since txn.Time

	from, until txn.Time // of the txids that count
	reported    txn.TxID // does not count either
}

// NewCheck returns a participant's check for a term that began with the given state. registered means that the
// participant existed then.
func NewCheck(c txn.Cluster, r txn.Recovery, participant string, registered bool) Check {
	check := Check{Participant: participant, from: max(c.Restored.Until, r.Dismissed) + 1}
	switch since, doubted := r.Doubted(c, participant); {
	case r.Restarted == 0, !registered && r.Restarted < c.Expired():
	case !registered: // Its registration may have been lost too.
		check.Since, check.until = since, r.Restarted
	case doubted:
		check.Since, check.until = since, r.Restarted.Add(txn.MaxSkew)
	}
	for _, f := range r.Findings {
		switch {
		case f.Dismissed && f.LostSince == check.Since:
			check.from = max(check.from, f.Newest.Time()+1)
		case f.Participant == participant: // A txid from a fast clock must not hide a later loss.
			check.from, check.reported = max(check.from, min(f.Newest.Time(), check.Since)+1), f.Newest
		}
	}
	return check
}

// NewStrayCheck returns a check for a log that is known to be whole. A row that it has reported cannot halt the cluster
// after the next restart. Only a term's first one needs to look at old rows.
func NewStrayCheck(c txn.Cluster, r txn.Recovery, participant string, now txn.Time, first bool) Check {
	check := Check{Participant: participant, from: max(c.Restored.Until, r.Dismissed) + 1, until: now.Add(txn.MaxSkew)}
	if r.Scan.Active(c) { // The scan has adopted the rows that were there, so any others come from a cluster that still runs.
		check.from = max(min(c.Restored.Until, r.Restarted), r.Dismissed) + 1
	}
	if !first {
		check.from = max(check.from, c.Now.Add(-strayAge))
	}
	for _, f := range r.Findings {
		if f.Participant == participant {
			check.from = max(check.from, f.Newest.Time()+1)
		}
	}
	return check
}

// Required reports whether the database must not be used until the check has passed.
func (c Check) Required() bool { return c.Since != 0 }

// Query selects the rows to read.
func (c Check) Query(cluster string, state txn.Cluster) participants.MarkerQuery {
	return participants.MarkerQuery{Cluster: cluster, From: max(c.from, state.Expired()), Until: c.until, Limit: CheckedRows}
}

// NewestRows selects a database's newest commits since a time.
func NewestRows(cluster string, from, now txn.Time) participants.MarkerQuery {
	return participants.MarkerQuery{Cluster: cluster, From: from, Until: now.Add(txn.MaxSkew), Limit: CheckedRows}
}

// CommittedSince reports whether one of a database's rows is a commit that this cluster has run since a time. It has then
// locked the copies with earlier epochs out of that database.
func CommittedSince(log Log, rows []participants.Marker, since txn.Time) bool {
	return slices.ContainsFunc(rows, func(row participants.Marker) bool {
		tx, known := log.Transaction(row.TxID)
		return known && !tx.Recovered && tx.Decision() == txn.Commit && tx.Staged.At >= since
	})
}

// Judge returns the evidence in some rows, if there is any. It counts only after a barrier that follows the read,
// because a deposed leader does not know its successor's commits.
func (c Check) Judge(log Log, rows []participants.Marker) (f txn.Finding, found bool) {
	f.Participant = c.Participant
	counted := map[txn.TxID]bool{c.reported: true}
	for _, row := range rows {
		if row.Status != participants.StatusCommitted || row.TxID.Time() < c.from || counted[row.TxID] {
			continue
		}
		tx, retained := lookup(log, row.TxID)
		lost := c.Required() && c.lostBy(row.TxID, tx)
		if !retained || tx != nil && !lost {
			continue
		}
		counted[row.TxID] = true
		if f.Commits++; f.Newest.Before(row.TxID) {
			f.Newest = row.TxID
		}
		if lost {
			f.LostSince = c.Since
		}
	}
	return f, f.Commits > 0
}

// lostBy reports whether a rollback explains why a transaction with a committed row is not committed in the log.
// Any other abort that a row contradicts is ordinary damage, which its delivery finds.
func (c Check) lostBy(id txn.TxID, tx *txn.Transaction) bool {
	if tx == nil || tx.Decision() == txn.Abort && tx.Branch(c.Participant) == 0 && tx.Decided.At > c.Since {
		return id.Time() >= c.Since.Add(-strayAge)
	}
	return !tx.State.Decided()
}
