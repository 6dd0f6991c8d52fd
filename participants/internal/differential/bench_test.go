package differential

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

func (db *database) commitBatch(b *testing.B, members []participants.Branch) {
	batch := branchOf()
	must(b, db.participant.(participants.Batcher).RunBatch(b.Context(), batch, members, func(pass participants.Pass) bool {
		if !pass.Clean() {
			b.Errorf("the pass is %+v", pass)
		}
		return pass.Clean()
	}))
	must(b, db.participant.Commit(b.Context(), batch))
}

var benchSchema = []string{"CREATE TABLE account (id int PRIMARY KEY, n int)", "INSERT INTO account VALUES (1, 0)"}

// BenchmarkTables compares the time of a batched transaction on a server with 10,000 tables and on one with 100. Each
// table has a foreign key. The batches have only four members, so that the cost of each pass shows.
func BenchmarkTables(b *testing.B) {
	for _, engine := range engines(b) {
		b.Run(engine.String(), func(b *testing.B) {
			var sides []*database
			for _, tables := range []int{100, 10000} {
				setup := append(benchSchema[:2:2], "CREATE TABLE t1 (id int PRIMARY KEY)")
				for n := 2; n < tables; n++ {
					setup = append(setup, fmt.Sprintf("CREATE TABLE t%d (id int PRIMARY KEY, parent int, FOREIGN KEY (parent) REFERENCES t%d (id))", n, n/2))
				}
				catalogue := map[string]any{"pay": map[string]any{"sql": "UPDATE account SET n = n + 1 WHERE id = 1"}}
				sides = append(sides, openWith(b, databases.ForTest(b, engine, databases.Options{}), "", catalogue, setup...))
			}
			const members, turn = 4, 50
			var took [2]time.Duration
			for b.Loop() {
				for side, db := range sides {
					began := time.Now()
					for range turn {
						pay := item{Name: "pay"}
						db.commitBatch(b, []participants.Branch{branchOf(pay), branchOf(pay), branchOf(pay), branchOf(pay)})
					}
					took[side] += time.Since(began)
				}
			}
			b.ReportMetric(float64(took[0].Microseconds())/float64(b.N*turn*members), "µs/member")
			b.ReportMetric(float64(took[1])/float64(took[0]), "ratio")
		})
	}
}

// BenchmarkLongStatements runs batches of four statements that each need a new proof, and reports the time for each KiB of SQL.
func BenchmarkLongStatements(b *testing.B) {
	for _, engine := range engines(b) {
		db := openWith(b, databases.ForTest(b, engine, databases.Options{}), "", nil, benchSchema...)
		for _, kib := range []int{6, 60} {
			b.Run(fmt.Sprintf("%s/%dKiB", engine, kib), func(b *testing.B) {
				alias := 0
				for b.Loop() {
					var members []participants.Branch
					for range 4 {
						alias++
						sql := fmt.Sprintf("UPDATE account a%d SET n = 0 WHERE id = 1 AND n IN (%s0)", alias, strings.Repeat("-1,", kib<<10/3))
						members = append(members, branchOf(item{SQL: sql}))
					}
					db.commitBatch(b, members)
				}
				b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*4*kib), "µs/KiB")
			})
		}
	}
}
