package postgres

import (
	"errors"
	"fmt"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func TestAnOpenSessionSeesThatItsDatabaseWasClosedToWrites(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p, ctx := db.participant(), callContext(t)
	must(t, p.withOwnSession(ctx, func(s *session) error {
		run := func(sql string) {
			_, err := s.command(ctx, sql)
			must(t, err)
		}
		for _, step := range []struct {
			sql  string
			want bool
		}{
			{"ALTER DATABASE %s SET work_mem = '5MB'", false},
			{"ALTER DATABASE %s SET default_transaction_read_only = true", true},
			{"ALTER ROLE postgres IN DATABASE %s SET default_transaction_read_only = off", true},
			{"ALTER DATABASE %s RESET default_transaction_read_only", false},
			{"ALTER DATABASE %s CONNECTION LIMIT 0", true},
			{"ALTER DATABASE %s CONNECTION LIMIT -1", false},
		} {
			run(fmt.Sprintf(step.sql, db.database))
			if got, err := (marks{s, p}).Restricted(ctx); got != step.want || err != nil {
				t.Errorf("after %s: restricted is %t, %v", step.sql, got, err)
			}
			must(t, marks{s, p}.TestWrite(ctx))
		}
		run("SET default_transaction_read_only = on")
		if err := (marks{s, p}).TestWrite(ctx); !errors.Is(err, sqldriver.ErrCannotWrite) || s.conn.TxStatus() != idle {
			t.Errorf("the test write of a read-only session returned %v", err)
		}
		return nil
	}))
	if rows := db.query("SELECT count(*) FROM decree_branch"); rows != "0" {
		t.Errorf("the test writes left %s rows", rows)
	}
}

func TestACopyIsRecognizedOnlyOnceItIsLoaded(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p, ctx := db.participant(), callContext(t)
	must(t, p.withOwnSession(ctx, func(s *session) error {
		m := marks{s, p}
		if isCopy, err := m.IsCopy(ctx); isCopy || err != nil {
			t.Errorf("without the mark: %t, %v", isCopy, err)
		}
		must(t, m.WriteMark(ctx, sqldriver.OriginMark(p.registration.Identity)))
		s.databaseID = "postgresql:1/" + db.database
		must(t, p.withOwnSession(ctx, func(restore *session) error {
			_, err := restore.command(ctx, "BEGIN; ALTER TABLE counter ADD CHECK (true)")
			if err := m.CheckLoaded(ctx); !errors.Is(err, errLoading) {
				t.Errorf("while a constraint is added: %v", err)
			}
			restore.rollback(ctx)
			return err
		}))
		if isCopy, err := m.IsCopy(ctx); !isCopy || err != nil {
			t.Errorf("after the restore: %t, %v", isCopy, err)
		}
		must(t, m.CheckLoaded(ctx))
		return nil
	}))
}
