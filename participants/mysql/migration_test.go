package mysql

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The reset after each branch leaves a session with no plans, so the driver needs no new one.
func TestBranchesCommitAfterMigrations(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	run := func(statements string) {
		for statement := range strings.SplitSeq(statements, "\n") {
			b.exec(t, statement)
		}
	}
	run(`CREATE TABLE payment (cents int, kind enum('card'))
		CREATE TABLE history (cents int)
		CREATE VIEW paid AS SELECT cents FROM payment
		CREATE TRIGGER keep AFTER INSERT ON payment FOR EACH ROW INSERT INTO history (cents) VALUES (NEW.cents)
		CREATE PROCEDURE pay(c bigint, k text) BEGIN INSERT INTO payment (cents, kind) VALUES (c, k); SELECT * FROM paid LIMIT 1; END`)
	p := b.open(t, `, "raw_sql": true, "max_connections": 1`)
	for _, step := range []struct{ migration, payment string }{
		{"DO 0", "CALL pay(1, 'card')"},
		{"ALTER TABLE payment MODIFY cents bigint\nALTER TABLE history MODIFY cents bigint", "CALL pay(5000000000, 'card')"},
		{"ALTER TABLE payment MODIFY kind enum('cash', 'card')", "CALL pay(1, 'cash')"},
		{"CREATE OR REPLACE VIEW paid AS SELECT kind, cents FROM payment", "CALL pay(1, 'cash')"},
		{"CREATE TABLE next (note text, cents decimal(20, 2))\nRENAME TABLE history TO former, next TO history", "CALL pay(1, 'cash')"},
		{"DROP PROCEDURE pay\nCREATE PROCEDURE pay(c int) INSERT INTO payment (cents) VALUES (c)", "CALL pay(1)"},
	} {
		run(step.migration)
		branch := branchOf(raw(step.payment))
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
}
