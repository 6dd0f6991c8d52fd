package branch_test

// These tests check that neither finished branches nor unknown clusters make the file grow without
// bound (R11, R14).

import (
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	"google.golang.org/grpc/codes"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/branch"
)

// MaxOpen limits the open branches, and finishing one frees its slot (R14).
func TestOpenBranchesAreBounded(t *testing.T) {
	t.Run("local", func(t *testing.T) {
		testOpenBranchesAreBounded(t, newLocal(t, newFile(t), &localScript{}, branch.Config{MaxOpen: 2}))
	})
	t.Run("foreign", func(t *testing.T) {
		testOpenBranchesAreBounded(t, newForeign(t, &script{}, branch.Config{MaxOpen: 2}))
	})
}

func testOpenBranchesAreBounded(t *testing.T, s *branch.Server) {
	t.Helper()
	a, b, c := newBranch(1), newBranch(1), newBranch(1)
	votes(t, s, a, "x", "COMMIT")
	votes(t, s, b, "x", "COMMIT")
	votes(t, s, b, "x", "COMMIT")
	_, err := prepare(t, s, c, "x")
	fails(t, "a third branch", err, codes.ResourceExhausted, "2")
	aborts(t, s, newBranch(1), done) // Aborts are accepted even at the limit.
	commits(t, s, a, done)
	votes(t, s, c, "x", "COMMIT")
	_, err = prepare(t, s, newBranch(1), "x")
	fails(t, "a third branch", err, codes.ResourceExhausted, "2")
	aborts(t, s, b, done)
	aborts(t, s, c, done)
	votes(t, s, newBranch(1), "x", "COMMIT")
}

// A cluster's state is never deleted, so the number of clusters is limited (R14).
func TestClustersAreBounded(t *testing.T) {
	s := newLocal(t, newFile(t), &localScript{}, branch.Config{})
	for i := range 17 {
		b := newBranch(1)
		b.Cluster = fmt.Sprint("cluster", i)
		got, err := prepare(t, s, b, "x")
		if i < 16 && (err != nil || got != "COMMIT") {
			t.Fatalf("cluster %d: %q, %v", i, got, err)
		}
		if i == 16 {
			fails(t, "one cluster too many", err, codes.ResourceExhausted, "clusters")
		}
	}
}

// Finished records older than the horizon are deleted in bounded batches, and all others are kept
// (R11).
func TestExpiredRecordsAreDeleted(t *testing.T) {
	db := newFile(t)
	s := newLocal(t, db, &localScript{}, branch.Config{})
	const many = 100
	for range many {
		b := newBranch(1)
		votes(t, s, b, "x", "COMMIT")
		commits(t, s, b, done)
	}
	waiting := newBranch(1)
	votes(t, s, waiting, "x", "COMMIT")
	records := func() (n int) {
		_ = db.View(func(tx *bbolt.Tx) error {
			n = tx.Bucket([]byte("decree")).Bucket([]byte("clusters")).Bucket([]byte("c1")).Bucket([]byte("done")).Stats().KeyN
			return nil
		})
		return n
	}
	if n := records(); n != many {
		t.Fatalf("%d records, want %d", n, many)
	}
	year := int64(1 << 55)
	messenger := func() {
		b := newBranch(1)
		b.Horizon = newHorizon(t, b) + year
		aborts(t, s, b, done) // An expired branch leaves no tombstone.
	}
	messenger()
	if n := records(); n == 0 || n == many {
		t.Errorf("%d records after one message, want some forgotten and not all at once", n)
	}
	for range many {
		messenger()
	}
	if n := records(); n != 0 {
		t.Errorf("%d records are left", n)
	}
	commits(t, s, waiting, done) // An open branch is never deleted (R10).
}

// newHorizon returns the creation time of the branch's txid.
func newHorizon(t *testing.T, b *participantv1.Branch) int64 {
	t.Helper()
	var ms int64
	if _, err := fmt.Sscanf(strings.ReplaceAll(b.GetTxid()[:13], "-", ""), "%x", &ms); err != nil {
		t.Fatal(err)
	}
	return ms * 1_000_000
}
