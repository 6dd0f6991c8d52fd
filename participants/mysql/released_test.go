package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// released reproduces exactly what release 0.1.0 left in a database: one branch each that
// committed, voted no, was aborted before its prepare, and is still prepared.
const released = `
CREATE TABLE decree_branch (
  gid VARCHAR(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  state VARCHAR(8) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  digest BINARY(32) NULL,
  owner VARCHAR(96) CHARACTER SET ascii COLLATE ascii_bin NOT NULL DEFAULT '',
  reason VARCHAR(512) CHARACTER SET utf8mb4 NOT NULL DEFAULT '',
  created TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3)
) ENGINE=InnoDB COMMENT='decree: what became of each branch';
CREATE TABLE decree_fence (
  cluster VARCHAR(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  epoch BIGINT UNSIGNED NOT NULL,
  horizon BIGINT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the highest epoch and horizon heard of';
CREATE TABLE decree_resource (
  one TINYINT NOT NULL PRIMARY KEY CHECK (one = 1),
  identity CHAR(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  version INT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the name of this database, and the version of these tables';
INSERT INTO decree_resource VALUES (1, '7b999ed0-6235-4aaa-ac91-274d666153b2', 1);
INSERT INTO decree_fence VALUES ('c1', 1, 0);
INSERT INTO counter VALUES ('x', 1);
INSERT INTO decree_branch (gid, state, digest, owner, reason) VALUES
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000001_1', 'prepared', x'681EF965C4E637EF2464822578096034D24B4B3CA1E04EF31960FF80782B6D3B', '9 1798107479 decree:7b999ed0-6235-4aaa-ac91-274d666153b2', ''),
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000002_1', 'aborted', NULL, '', 'statement "debit" touched 0 rows, expected 1'),
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000003_1', 'aborted', NULL, '', '');
XA START '0190a2b4-5c6d-7e8f-9a0b-000000000004','decree_c1_1',14600174;
INSERT INTO decree_branch (gid, state, digest, owner) VALUES
  ('decree_c1_0190a2b4-5c6d-7e8f-9a0b-000000000004_1', 'prepared', x'62319E9DBE935993EF0A416DCCC7F568AC4E17C044EC0AB38C805070F48E207F', '9 1798107479 decree:7b999ed0-6235-4aaa-ac91-274d666153b2');
INSERT INTO counter VALUES ('y', 1);
XA END '0190a2b4-5c6d-7e8f-9a0b-000000000004','decree_c1_1',14600174;
XA PREPARE '0190a2b4-5c6d-7e8f-9a0b-000000000004','decree_c1_1',14600174`

// Each old branch keeps its vote, and new branches can store results in the old tables.
func TestMarkerTablesOfAnEarlierReleaseStillWork(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	session, err := b.db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, statement := range strings.Split(released, ";\n") {
		if _, err := session.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
	session.Close()
	b.db.SetMaxIdleConns(0) // the release's session has ended
	p := b.open(t, "")
	old := func(number int, payload string) participants.Branch {
		br := branchOf(payload)
		id, err := txn.ParseTxID(fmt.Sprintf("0190a2b4-5c6d-7e8f-9a0b-%012d", number))
		if err != nil {
			t.Fatal(err)
		}
		br.TxID, br.Epoch = id, 2
		return br
	}
	committed, prepared := old(1, add("x")), old(4, add("y"))
	for _, tt := range []struct {
		br   participants.Branch
		want participants.Vote
	}{
		{committed, participants.Yes()},
		{old(2, `{"name": "debit", "args": [1, "nobody", 1]}`), participants.No(`statement "debit" touched 0 rows, expected 1`)},
		{old(3, add("x")), participants.Conflict("the branch was already aborted")},
		{prepared, participants.Yes()},
	} {
		if v := voteOf(t, p, tt.br); v != tt.want {
			t.Errorf("%s: %+v, want %+v", tt.br.Name(), v, tt.want)
		}
	}
	mustCommit(t, p, committed)
	mustCommit(t, p, prepared)
	fresh := branchOf(addWithResult("x"))
	fresh.Epoch = 2
	first := voteOf(t, p, fresh)
	if again := voteOf(t, p, fresh); first.Kind != txn.VoteCommit || first.Result == "" || again != first {
		t.Errorf("a new branch: %+v, and again %+v", first, again)
	}
	mustCommit(t, p, fresh)
	if x, y := b.count(t, "x"), b.count(t, "y"); x != 2 || y != 1 {
		t.Errorf("x is %d and y %d, want 2 and 1", x, y)
	}
}
