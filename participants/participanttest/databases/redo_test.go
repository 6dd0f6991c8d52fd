package databases

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestRestartRemovesStaleRedo(t *testing.T) {
	tier.From(t, tier.CI)
	s := ForTest(t, MariaDB, Options{})
	database := FreshDatabase(t, s)
	must(t, s.Exec(t.Context(), database, "CREATE TABLE t (n INT)"))
	path := filepath.Join(s.data(), "ib_logfile0")
	// Another round is needed if the log happens to end too close to the end of a block.
	for round, planted := 1, false; !planted; round++ {
		if round > 20 {
			t.Fatal("found no records that fit behind the end of the log")
		}
		must(t, s.Exec(t.Context(), database, "INSERT INTO t SELECT seq FROM seq_1_to_10000"))
		must(t, s.Kill())
		must(t, s.cutStaleRedo()) // the defect may really have occurred
		file, err := os.ReadFile(path)
		must(t, err)
		redo, ok := parseRedo(file)
		if !ok {
			t.Fatalf("cannot read a redo log of format %q", file[:4])
		}
		from, end := redo.staleTail()
		if from != end {
			t.Fatalf("a sound log has stale records from %d to %d", from, end)
		}
		if planted = plantStaleRecords(redo, end); planted {
			if from, to := redo.staleTail(); from != end || to <= end {
				t.Fatalf("found stale records from %d to %d, want them from %d", from, to, end)
			}
			must(t, os.WriteFile(path, file, 0o600))
		}
		must(t, s.Restart(t.Context()))
		if got, err := s.Query(t.Context(), database, "SELECT COUNT(*) FROM t"); err != nil || got != strconv.Itoa(10000*round) {
			t.Fatalf("the table has %s rows after round %d, %v", got, round, err)
		}
	}
	if log, err := os.ReadFile(s.log()); err != nil || !strings.Contains(string(log), "stale records") {
		t.Errorf("the server's log does not mention the stale records (%v)", err)
	}
}

// plantStaleRecords fills the last block with older records, as the server's defect does.
func plantStaleRecords(redo redoLog, end int) bool {
	blockEnd := (end/redoBlock + 1) * redoBlock
	for source := end - 2*redoBlock; source > max(0, end-redoLookback); source -= redoSector {
		if next, ok := redo.next(source); ok && next-source <= blockEnd-end {
			copy(redo.ring[end:blockEnd], redo.ring[source:])
			return true
		}
	}
	return false
}
