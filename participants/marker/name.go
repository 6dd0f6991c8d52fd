package marker

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

// MaxCluster is the maximum length of a cluster ID in bytes. It keeps a branch's name within the
// databases' limits of 64 bytes for each part of an XID and 199 for a gid. A generated cluster ID
// is a UUID of 36 bytes.
const MaxCluster = 48

// prefix starts every branch name. Underscores separate the parts, which contain none themselves.
const prefix = "decree_"

// RestoredKey is the key of a row in decree_branch whose reason holds the time, in
// Unix nanoseconds, at which decree recreated that table. For an older transaction, a
// missing marker row proves nothing. The key lies outside every cluster's range.
const RestoredKey = "decree-restored"

// Branch is the name of a branch. A combination of Cluster, TxID and Number is never reused.
type Branch struct {
	Cluster string // letters, digits and '-'
	TxID    txn.TxID
	Number  int // from 1
}

// Validate reports every problem with the name. The GID and XID of a valid name contain only
// letters, digits, '-' and '_', so they are safe to embed in statements that accept no parameters.
func (b Branch) Validate() error {
	var problems []error
	if !isClusterID(b.Cluster) {
		problems = append(problems, fmt.Errorf("invalid cluster id %.64q: must be 1 to %d letters, digits or '-'", b.Cluster, MaxCluster))
	}
	if err := b.TxID.Validate(); err != nil {
		problems = append(problems, err)
	}
	if b.Number < 1 || b.Number > txn.MaxBranches {
		problems = append(problems, fmt.Errorf("branch number %d is out of range; it must be 1 to %d", b.Number, txn.MaxBranches))
	}
	return errors.Join(problems...)
}

// Named parses and validates the name of an enlisted branch, which is untrusted input.
func Named(cluster, txid string, number int) (Branch, error) {
	b, ok := parse(cluster, txid, strconv.Itoa(number))
	if !ok || b.TxID.String() != txid {
		return Branch{}, fmt.Errorf("invalid database branch (cluster %.64q, transaction %.64q, number %d): check that the branch was enlisted", cluster, txid, number)
	}
	return b, nil
}

func isClusterID(s string) bool {
	if s == "" || len(s) > MaxCluster {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		letter := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z'
		return !letter && !(r >= '0' && r <= '9') && r != '-'
	})
}

// GID is the branch's global identifier in PostgreSQL, and the key of its marker
// row in every database: decree_<cluster>_<txid>_<number>. The GIDs of one cluster
// sort by their transactions' age.
func (b Branch) GID() string {
	return GIDPrefix(b.Cluster) + b.TxID.String() + "_" + strconv.Itoa(b.Number)
}

// GIDPrefix returns the prefix of a cluster's GIDs. It matches no other cluster's, because cluster
// IDs contain no underscore.
func GIDPrefix(cluster string) string { return prefix + cluster + "_" }

// ParseGID is the inverse of [Branch.GID]. It returns false for any other string, such as the gid
// of another client's transaction.
func ParseGID(gid string) (Branch, bool) {
	rest, ok := strings.CutPrefix(gid, prefix)
	if !ok {
		return Branch{}, false
	}
	parts := strings.Split(rest, "_")
	if len(parts) != 3 {
		return Branch{}, false
	}
	b, ok := parse(parts[0], parts[1], parts[2])
	return b, ok && b.GID() == gid
}

func parse(cluster, txid, number string) (Branch, bool) {
	id, err := txn.ParseTxID(txid)
	if err != nil {
		return Branch{}, false
	}
	n, err := strconv.Atoi(number)
	if err != nil {
		return Branch{}, false
	}
	b := Branch{Cluster: cluster, TxID: id, Number: n}
	return b, b.Validate() == nil
}

// Horizon returns the end of the key range that may be deleted. A cluster's row is older than the
// horizon if and only if GIDPrefix(cluster) <= key < Horizon(cluster, horizon), compared as bytes.
func Horizon(cluster string, horizon txn.Time) string {
	// A UUIDv7 starts with its time in whole milliseconds. Round up, because all IDs of a
	// millisecond are older than a horizon that falls inside it.
	ms := uint64(max(horizon, 0)) / 1e6
	if uint64(max(horizon, 0))%1e6 != 0 {
		ms++
	}
	digits := fmt.Sprintf("%012x", ms)
	return GIDPrefix(cluster) + digits[:8] + "-" + digits[8:]
}

// FormatID is the format ID of decree's XIDs. MariaDB ignores it when it compares XIDs.
const FormatID = 0xdec7ee

// XID is a branch's name in XA. For a valid branch, neither part needs escaping in SQL.
type XID struct {
	GTRID string // the transaction: its txid
	BQUAL string // the branch: decree_<cluster>_<number>
}

// XID returns the branch's XA identifier.
func (b Branch) XID() XID {
	return XID{GTRID: b.TxID.String(), BQUAL: GIDPrefix(b.Cluster) + strconv.Itoa(b.Number)}
}

// ParseXID is the inverse of [Branch.XID]. It returns false for another client's XID.
func ParseXID(x XID) (Branch, bool) {
	rest, ok := strings.CutPrefix(x.BQUAL, prefix)
	if !ok {
		return Branch{}, false
	}
	cluster, number, ok := strings.Cut(rest, "_")
	if !ok {
		return Branch{}, false
	}
	b, ok := parse(cluster, x.GTRID, number)
	return b, ok && b.XID() == x
}

// String formats the XID for SQL, as 'gtrid','bqual',format.
func (x XID) String() string { return fmt.Sprintf("'%s','%s',%d", x.GTRID, x.BQUAL, FormatID) }

// SyncKey returns a new key for a row that is inserted and deleted in one transaction, only to wait
// for synchronous replication. No two such transactions lock the same row, so the server can flush
// and replicate them together. The key is outside the range of every cluster's branches.
func SyncKey(cluster string) string { return "decree-sync-" + cluster + "-" + rand.Text() }
