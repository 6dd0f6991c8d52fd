package postgres

import (
	"fmt"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// released reproduces exactly what release 0.1.0 left in a database: one branch each that committed, voted
// no, was aborted before its prepare, and is still prepared.
const released = `
CREATE TABLE decree_branch (
  gid text COLLATE "C" PRIMARY KEY,
  state text NOT NULL,
  digest bytea,
  reason text,
  created timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE decree_fence (
  cluster text COLLATE "C" PRIMARY KEY,
  epoch bigint NOT NULL,
  horizon bigint NOT NULL
);
CREATE TABLE decree_schema (
  one boolean PRIMARY KEY CHECK (one),
  version int NOT NULL
);
INSERT INTO decree_schema VALUES (true, 1);
INSERT INTO decree_fence VALUES ('c1', 1, 0);
INSERT INTO counter VALUES ('x', 1);
INSERT INTO decree_branch (gid, state, digest, reason) VALUES
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000001_1', 'prepared', '\x22e510dc3428613f56f70977f90efe77f9bc3e83ed3d1faa81ebf78301874ea1', NULL),
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000002_1', 'aborted', NULL, 'statement "take" touched 0 rows, expected 1'),
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000003_1', 'aborted', NULL, '');
BEGIN;
SELECT pg_advisory_xact_lock(-5164284356362877994), pg_advisory_xact_lock_shared(3673003683901294051);
INSERT INTO decree_branch (gid, state, digest) VALUES
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000004_1', 'prepared', '\x31eacc2a1e5be10db3d69a981f89d1dc55d9873895981bdabb2e7035b9ca2452');
INSERT INTO counter VALUES ('y', 1);
PREPARE TRANSACTION 'decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000004_1'`

// Each old branch keeps its vote, and new branches can store results in the old tables.
func TestMarkerTablesOfAnEarlierReleaseStillWork(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(released)
	p := b.participant()
	old := func(number int, payload []byte) participants.Branch {
		br := branchOf(payload)
		id, err := txn.ParseTxID(fmt.Sprintf("0190a2b4-5c6d-7e8f-9a0b-%012d", number))
		if err != nil {
			t.Fatal(err)
		}
		br.TxID, br.Epoch = id, 2
		return br
	}
	committed, prepared := old(1, named("add", "x")), old(4, named("add", "y"))
	for _, tt := range []struct {
		br   participants.Branch
		want participants.Vote
	}{
		{committed, participants.Yes()},
		{old(2, named("take", "nobody", 1)), participants.No(`statement "take" touched 0 rows, expected 1`)},
		{old(3, named("add", "x")), participants.Conflict("the branch was already aborted")},
		{prepared, participants.Yes()},
	} {
		if v := voteOf(t, p, tt.br); v != tt.want {
			t.Errorf("%s: %+v, want %+v", tt.br.Name(), v, tt.want)
		}
	}
	mustCommit(t, p, committed)
	mustCommit(t, p, prepared)
	fresh := branchOf(named("add_with_id", "x"))
	fresh.Epoch = 2
	first := voteOf(t, p, fresh)
	if again := voteOf(t, p, fresh); first.Kind != txn.VoteCommit || first.Result == "" || again != first {
		t.Errorf("a new branch: %+v, and again %+v", first, again)
	}
	mustCommit(t, p, fresh)
	if x, y := b.count("x"), b.count("y"); x != 2 || y != 1 {
		t.Errorf("x is %d and y %d, want 2 and 1", x, y)
	}
}
