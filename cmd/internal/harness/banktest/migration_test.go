package banktest

import (
	"fmt"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operations that migrate the schema under load. Each leaves the table as it found it.

// migrate runs the engine's steps under load, while a trigger reads each new balance. Transfers must commit after every
// step, and no database error may reject one permanently.
func (d *dba) migrate(postgres, mysql []string) {
	steps, before := mysql, len(d.Ledger.Entries())
	dropTrigger := "DROP TRIGGER IF EXISTS guard"
	if d.engine == databases.Postgres {
		steps, dropTrigger = postgres, "DROP FUNCTION guard CASCADE"
	}
	d.underLoad(func() {
		for _, step := range append(append([]string{d.guardTrigger("NEW.balance < 0")}, steps...), dropTrigger) {
			poll.NoError(d.t, "the migration to run without a deadlock", func() error { return d.primary.Exec(d.t.Context(), sqlaccounts.Database, step) })
			d.awaitCommitsAfterCheck()
		}
	})
	for _, e := range d.Ledger.Entries()[before:] {
		if reason := e.Result.Reason; !reason.Retry && (strings.Contains(reason.Detail, "SQLSTATE") || strings.Contains(reason.Detail, "Error ")) {
			d.t.Fatalf("%s was rejected permanently: %s", e.TxID, reason)
		}
	}
}

// guardTrigger returns the statements that create or replace a trigger, which rejects an update if a condition holds.
func (d *dba) guardTrigger(condition string) string {
	if d.engine == databases.Postgres {
		return fmt.Sprintf(`BEGIN;
			CREATE OR REPLACE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF %s THEN RAISE 'overdrawn'; END IF; RETURN NEW; END $$;
			DROP TRIGGER IF EXISTS guard ON account;
			CREATE TRIGGER guard BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION guard();
			COMMIT`, condition)
	}
	return fmt.Sprintf(`DROP TRIGGER IF EXISTS guard;
		CREATE TRIGGER guard BEFORE UPDATE ON account FOR EACH ROW SET NEW.balance = IF(%s, NULL, NEW.balance)`, condition)
}

func (d *dba) addAndDropColumn() {
	add, drop := "ALTER TABLE account ADD note varchar(20) DEFAULT 'none'", "ALTER TABLE account DROP note"
	d.migrate([]string{add, drop}, []string{add + " FIRST", drop})
}

func (d *dba) retypeColumn() {
	d.migrate(
		[]string{"ALTER TABLE account ALTER balance TYPE numeric(20)", "ALTER TABLE account ALTER balance TYPE bigint"},
		[]string{"ALTER TABLE account MODIFY balance decimal(20) NOT NULL", "ALTER TABLE account MODIFY balance bigint NOT NULL"})
}

func (d *dba) addIndex() {
	d.migrate(
		[]string{"CREATE INDEX CONCURRENTLY by_balance ON account (balance)", "DROP INDEX CONCURRENTLY by_balance"},
		[]string{"CREATE INDEX by_balance ON account (balance)", "DROP INDEX by_balance ON account"})
}

// replaceTrigger makes the trigger call a function, and then replaces that with one of another type.
func (d *dba) replaceTrigger() {
	const (
		postgres = "CREATE FUNCTION overdrawn(n %s) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN n < 0; END $$"
		mysql    = "CREATE FUNCTION %s(n %s) RETURNS bool DETERMINISTIC RETURN n < 0"
	)
	calling, plain := d.guardTrigger("overdrawn(NEW.balance)"), d.guardTrigger("NEW.balance < 0")
	d.migrate(
		[]string{fmt.Sprintf(postgres, "bigint"), calling, "BEGIN; DROP FUNCTION overdrawn; " + fmt.Sprintf(postgres, "numeric") + "; COMMIT", plain, "DROP FUNCTION overdrawn"},
		[]string{
			fmt.Sprintf(mysql, "overdrawn", "bigint"), calling, fmt.Sprintf(mysql, "negative", "decimal(20)"), d.guardTrigger("negative(NEW.balance)"),
			plain, "DROP FUNCTION overdrawn; DROP FUNCTION negative",
		})
}

func (d *dba) rebuildTable() {
	d.migrate(
		[]string{"VACUUM FULL account", "REINDEX TABLE account", "VACUUM FULL decree_branch"},
		[]string{"OPTIMIZE TABLE account", "ALTER TABLE account FORCE", "ALTER TABLE account FORCE, ALGORITHM = COPY", "OPTIMIZE TABLE decree_branch, decree_resource"})
}

// swapTable replaces the table with a copy. On MariaDB and MySQL, a trigger keeps the copy current until then.
func (d *dba) swapTable() {
	d.migrate([]string{`BEGIN; LOCK account;
		CREATE TABLE next (LIKE account INCLUDING ALL); INSERT INTO next SELECT * FROM account; ALTER TABLE next OWNER TO teller;
		CREATE TRIGGER guard BEFORE UPDATE ON next FOR EACH ROW EXECUTE FUNCTION guard();
		DROP TABLE account; ALTER TABLE next RENAME TO account; ALTER INDEX next_pkey RENAME TO account_pkey;
		COMMIT`,
	}, []string{
		"CREATE TABLE next LIKE account",
		"CREATE TRIGGER copy AFTER UPDATE ON account FOR EACH ROW REPLACE INTO next VALUES (NEW.id, NEW.balance)",
		"INSERT IGNORE INTO next SELECT * FROM account LOCK IN SHARE MODE",
		"RENAME TABLE account TO former, next TO account",
		"DROP TABLE former",
	})
}
