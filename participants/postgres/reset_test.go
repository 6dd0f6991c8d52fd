package postgres

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that a branch is prepared under the participant's role and leaves no session state for the
// next one, whatever its SQL, functions and triggers change.

// sessionStates returns the settings, roles, locks and other state of both sessions of a participant with two
// connections.
func (b *testDatabase) sessionStates(p *participant) (states [2]string) {
	b.Helper()
	look := func(state *string, s *session) error {
		a, err := s.query(b.Context(), `SELECT string_agg(name || '=' || setting, ' ' ORDER BY name), current_user, session_user,`+
			` (SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory'),`+
			` (SELECT count(*) FROM pg_prepared_statements WHERE from_sql), (SELECT count(*) FROM pg_listening_channels())`+
			` FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'`) // these appear when PL/pgSQL is loaded
		if err == nil {
			for _, value := range a.rows[0] {
				*state += string(value) + "\n"
			}
			_, err = s.query(b.Context(), "SELECT lastval()")
			if err == nil || !strings.Contains(err.Error(), "55000") {
				b.Errorf("the session still has a lastval: %v", err)
			}
			err = nil
		}
		return err
	}
	err := p.withSession(b.Context(), func(first *session) error {
		if err := look(&states[0], first); err != nil {
			return err
		}
		return p.withSession(b.Context(), func(second *session) error { return look(&states[1], second) })
	})
	if err != nil {
		b.Fatal(err)
	}
	return states
}

// difference returns the fields that are in after but not in clean.
func difference(clean, after [2]string) (more []string) {
	for i, state := range after {
		for _, field := range strings.Fields(state) {
			if !slices.Contains(strings.Fields(clean[i]), field) {
				more = append(more, field)
			}
		}
	}
	return more
}

func TestSessionsAreResetAfterEachBranch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	role := "role_" + b.database
	b.exec(`CREATE ROLE ` + role + `; CREATE SEQUENCE numbers; CREATE SCHEMA astray; CREATE TABLE watched (n int);
		CREATE FUNCTION mess() RETURNS int LANGUAGE plpgsql AS $$BEGIN
			PERFORM set_config('search_path', 'astray', false), set_config('work_mem', '64kB', false), set_config('timezone', 'Asia/Tokyo', false),
				set_config('synchronous_commit', 'off', false), set_config('session_replication_role', 'replica', false),
				set_config('default_transaction_isolation', 'serializable', false), set_config('lock_timeout', '0', false),
				pg_advisory_lock(1), nextval('public.numbers');
			EXECUTE 'PREPARE mine AS SELECT 1';
			PERFORM set_config('role', '` + role + `', false);
			RETURN 1;
		END$$;
		CREATE FUNCTION mess_too() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM public.mess(); RETURN NEW; END$$;
		CREATE TRIGGER mess AFTER INSERT ON watched FOR EACH ROW EXECUTE FUNCTION mess_too();
		CREATE CONSTRAINT TRIGGER mess_late AFTER UPDATE ON watched DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION mess_too();
		GRANT ALL ON watched, numbers TO ` + role)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2, "catalogue": map[string]any{
		"call":    map[string]any{"sql": "SELECT mess()"},
		"trigger": map[string]any{"sql": "INSERT INTO watched VALUES (1)", "expect_rows": 1},
		"late":    map[string]any{"sql": "UPDATE watched SET n = 2"},
	}}))
	waitUsable(t, p)
	clean := b.sessionStates(p)
	for _, payload := range [][]byte{
		named("call"), named("trigger"), named("late"), rawSQL("SELECT mess() / 0"), rawSQL("INSERT INTO watched VALUES (1)"),
	} {
		br := branchOf(payload)
		if vote := voteOf(t, p, br); vote.Kind == txn.VoteCommit {
			if owner := b.query("SELECT owner FROM pg_prepared_xacts WHERE gid = '" + gid(br) + "'"); owner != "postgres" {
				t.Errorf("%s: the branch belongs to %s", payload, owner)
			}
			mustCommit(t, p, br)
		} else if !strings.Contains(vote.Reason, "22012") {
			t.Errorf("%s: %s %q", payload, vote.Kind, vote.Reason)
		}
		if after := b.sessionStates(p); after != clean {
			t.Errorf("%s leaves behind %q", payload, difference(clean, after))
		}
	}
}

func TestLoginWithADefaultRoleCommitsItsBranches(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	role, keeper := "role_"+b.database, "keeper_"+b.database
	b.registered(nil) // makes the marker tables
	b.exec("CREATE ROLE " + keeper + "; CREATE ROLE " + role + " LOGIN IN ROLE " + keeper + "; ALTER ROLE " + role + " SET role = " + keeper +
		"; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + keeper)
	r := registrationOf(t, strings.Replace(b.server.DSN(b.database), "user=postgres", "user="+role, 1), map[string]any{"raw_sql": true})
	p := mustOpen(t, r)
	for range 3 {
		br := branchOf(rawSQL("INSERT INTO counter AS c VALUES ('x', 1) ON CONFLICT (name) DO UPDATE SET n = c.n + 1"))
		mustPrepare(t, p, br)
		mustCommit(t, p, br)
	}
	if n := b.count("x"); n != 3 {
		t.Errorf("counter x is %d, want 3", n)
	}
}

// A crash empties unlogged tables, so a yes vote for a write to one would not be durable.
func TestUnloggedTablesAreRefused(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE UNLOGGED TABLE journal (line text);
		CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO journal VALUES (NEW.name); RETURN NEW; END$$;
		CREATE CONSTRAINT TRIGGER note AFTER INSERT ON counter DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()`)
	for _, isolation := range []string{"read committed", "serializable"} {
		p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "isolation": isolation}))
		for _, sql := range []string{
			"INSERT INTO journal VALUES ('x')", "INSERT INTO counter VALUES ('x', 1)", "CREATE UNLOGGED TABLE journal_too AS SELECT 1",
			"WITH gone AS (DELETE FROM journal RETURNING line) INSERT INTO owed SELECT line FROM gone",
		} {
			mustRefuse(t, p, branchOf(rawSQL(sql)), "journal", "UNLOGGED")
		}
		mustRefuse(t, p, branchOf([]byte(`{"sql": "INSERT INTO journal VALUES ('x')", "expect_rows": 1}`)), "journal", "UNLOGGED")
		reading := branchOf(rawSQL("INSERT INTO owed SELECT line FROM journal"))
		mustPrepare(t, p, reading)
		mustAbort(t, p, reading)
	}
	b.exec("ALTER TABLE journal SET LOGGED")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	br := branchOf(rawSQL("INSERT INTO counter VALUES ('x', 1)"))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	if n := b.query("SELECT count(*) FROM journal"); n != "1" {
		t.Errorf("the journal has %s lines, want 1", n)
	}
}

func TestRawSQLLeavesTheSessionClean(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because it counts the whole server's advisory locks.
	b := sharedDatabase(t)
	role := "role_" + b.database
	b.exec("CREATE ROLE " + role + "; CREATE SCHEMA astray; CREATE TABLE astray.counter (LIKE counter INCLUDING ALL)")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	for _, sql := range []string{
		"SELECT set_config('search_path', 'astray', false), set_config('synchronous_commit', 'off', false), pg_advisory_lock(1)",
		"INSERT INTO counter VALUES ('evil', 1) RETURNING set_config('role', '" + role + "', false)",
		"WITH gone AS (DELETE FROM counter) SELECT set_config('search_path', 'astray', false), set_config('lock_timeout', '0', false)",
	} {
		evil := branchOf(rawSQL(sql))
		if v := voteOf(t, p, evil); v.Kind == txn.VoteAbort {
			t.Fatalf("%s: %s %q", sql, v.Kind, v.Reason)
		}
		if owner := b.query("SELECT owner FROM pg_prepared_xacts WHERE gid = '" + gid(evil) + "'"); owner == role {
			t.Errorf("%s: the branch belongs to %s", sql, owner)
		}
		mustAbort(t, p, evil)
		br := branchOf(named("add", "x"))
		mustPrepare(t, p, br)
		mustCommit(t, p, br)
		err := p.withSession(t.Context(), func(s *session) error {
			a, err := s.query(t.Context(), "SELECT current_user, current_setting('synchronous_commit'), current_setting('lock_timeout'),"+
				" current_setting('default_transaction_isolation')")
			if got := string(bytes.Join(a.rows[0], []byte(" "))); got != "postgres on 1min read committed" {
				t.Errorf("after %s the session has %s", sql, got)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if n := b.count("x"); n != 3 {
		t.Errorf("counter x is %d, want 3", n)
	}
	if n := b.query("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 1"); n != "0" {
		t.Errorf("a session-level lock was not released")
	}
}

// The database's defaults must not affect the isolation, durability, bytea format or warnings of the driver's
// own statements.
func TestDriverOverridesDatabaseSettings(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because a deferrable transaction could wait for serializable ones in other databases.
	b := sharedDatabase(t)
	b.exec(`ALTER DATABASE ` + b.database + ` SET default_transaction_isolation = 'serializable'`)
	b.exec(`ALTER DATABASE ` + b.database + ` SET default_transaction_deferrable = on`)
	b.exec(`ALTER DATABASE ` + b.database + ` SET synchronous_commit = off`)
	b.exec(`ALTER DATABASE ` + b.database + ` SET lock_timeout = '1h'`)
	b.exec(`ALTER DATABASE ` + b.database + ` SET bytea_output = 'escape'`)
	b.exec(`ALTER DATABASE ` + b.database + ` SET client_min_messages = 'error'`)
	p := mustOpen(t, b.registered(nil))
	err := p.withSession(t.Context(), func(s *session) error {
		for setting, want := range map[string]string{
			"synchronous_commit": "on", "default_transaction_isolation": "read committed", "lock_timeout": "1min",
			"application_name": "decree/orders", "client_encoding": "UTF8",
			"client_min_messages": "warning",
		} {
			a, err := s.query(t.Context(), "SHOW "+setting)
			if err != nil {
				return err
			}
			if got := a.rows[0].text(0); got != want {
				t.Errorf("%s is %s, want %s", setting, got, want)
			}
		}
		if want := "BEGIN ISOLATION LEVEL serializable"; s.begin != want {
			t.Errorf("branches begin with %q, want %q", s.begin, want)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	mustCommit(t, p, br)  // reads the marker row, including its digest
	mustPrepare(t, p, br) // so does this
	if v := voteOf(t, p, branchOf(named("read", "x"))); v.Kind != txn.VoteReadOnly {
		t.Errorf("reading: %s %q", v.Kind, v.Reason)
	}
}
