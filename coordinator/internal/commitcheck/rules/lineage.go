package rules

import (
	"hash/fnv"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Edit changes the present lineage. The caller applies it again if the lineage changes before it is logged.
type Edit func(Cluster, *txn.Lineage)

// RequireCheck is the edit that makes a full check due, and restarts one that is running.
func RequireCheck(c Cluster, l *txn.Lineage) { l.Unchecked = max(c.Index, l.Unchecked+1) }

// ScopeOf returns the txn.Lineage.Scope for a driver's name of a marker table. It is never 0.
func ScopeOf(table string) uint64 {
	hash := fnv.New64a()
	hash.Write([]byte(table))
	return hash.Sum64() | 1
}

// Horizon returns the latest horizon that the database may receive. A transaction that has left the history cannot
// be checked, so it holds nothing back.
func (d Database) Horizon(c txn.Cluster) txn.Time {
	if d.Lineage.Scope != 0 {
		return min(c.Horizon, max(d.Lineage.Horizon, c.Forgotten))
	}
	return c.Horizon
}

// OtherNames returns the other participants that use the same database.
func (d Database) OtherNames(all []Database) (names []string) {
	database := d.Lineage.Database()
	for _, other := range all {
		if database != "" && other.Name != d.Name && other.Lineage.Database() == database {
			names = append(names, other.Name)
		}
	}
	return names
}

// MayRefuseServer reports whether some record could make the driver refuse a server. A new name can be refused
// because of the record of another one.
func (d Database) MayRefuseServer(all []Database) bool {
	return d.Lineage.Record != "" || slices.ContainsFunc(all, func(other Database) bool {
		return d.Identity != "" && other.Identity == d.Identity && other.Lineage.Record != ""
	})
}

// Driver is the registration with which a driver was opened. It may be outdated.
type Driver struct {
	Identity string
	Revision uint64
}

// Load returns the results of participants.Lineage.Load. Only a driver that was opened after an operator accepted
// a server may act on that, because an earlier one still has connections to the previous server.
func (d Driver) Load(db Database) (record string, accept bool) {
	if db.Identity != d.Identity {
		return "", false
	}
	return db.Lineage.Record, db.Lineage.Accept && db.Revision == d.Revision
}

// Save is a call of participants.Lineage.Save.
type Save struct {
	By       Driver
	Old, New string
	Failover bool
	Scope    uint64 // of the present registration
}

// Apply edits the lineage of db, which is one of all. It returns txn.ErrLineageChanged if the driver has not seen
// the present record.
func (s Save) Apply(c Cluster, db Database, all []Database, l *txn.Lineage) error {
	if db.Identity != s.By.Identity || l.Record != s.Old {
		if l.Record == s.New {
			return nil // Another name of the database has saved the same record.
		}
		return txn.ErrLineageChanged
	}
	if s.Old == "" && l.Scope == 0 {
		l.Since = c.Index
		l.Scope, l.Horizon = s.Scope, c.Horizon
		for _, other := range all {
			if other.Lineage.Scope == l.Scope { // Its commits may be waiting for a check in the same table.
				l.Horizon = min(l.Horizon, other.Lineage.Horizon)
			}
		}
	}
	if s.Failover {
		RequireCheck(c, l)
	}
	l.Record, l.Accept = s.New, l.Accept && db.Revision != s.By.Revision
	return nil
}
