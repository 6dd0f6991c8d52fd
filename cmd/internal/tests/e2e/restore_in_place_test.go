package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// restoredShop is a database whose payments write to one table that a dump has before the marker tables, and to one after them.
type restoredShop struct {
	*testCluster
	server *databases.Server
	name   string // of the database and the participant

	sent      atomic.Int64
	committed sync.Map // the txids of the payments, by number
}

// withEachDatabase runs a test with a cluster and a server, for each engine. newShop registers another database there.
func withEachDatabase(t *testing.T, test func(t *testing.T, server *databases.Server, newShop func(*testing.T) *restoredShop)) {
	t.Parallel()
	for _, engine := range []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()} {
		t.Run(engine.String(), func(t *testing.T) {
			t.Parallel()
			c, server, shops := startCluster(t), databases.ForTest(t, engine, databases.Options{}), 0
			c.awaitNewestLevel()
			test(t, server, func(t *testing.T) *restoredShop {
				shops++
				s := &restoredShop{testCluster: &testCluster{Cluster: c.Cluster, t: t}, server: server, name: fmt.Sprint("shop", shops)}
				s.must(server.Create(t.Context(), s.name))
				s.exec("CREATE TABLE audit (id int PRIMARY KEY); CREATE TABLE payment (id int PRIMARY KEY)")
				s.must(os.WriteFile(s.Path(s.name+".dsn"), []byte(server.DSN(s.name)), 0o600))
				s.must(s.register(s.name))
				s.mustPay()
				s.awaitNextSecond()
				s.want(exitOK, "", "participant", "verify", s.name)
				return s
			})
		})
	}
}

func (s *restoredShop) register(name string) error {
	driver := "mysql"
	if s.postgres() {
		driver = "postgres"
	}
	config := mustStruct(s.t, map[string]any{"dsn": "file:" + s.Path(s.name+".dsn"), "raw_sql": true})
	_, err := s.Admin.PutParticipant(s.t.Context(), &decreev1.Participant{Name: name, Driver: driver, Config: config})
	return err
}

func (s *restoredShop) postgres() bool { return s.server.Engine() == databases.Postgres }

func (s *restoredShop) exec(sql string) string {
	s.t.Helper()
	rows, err := s.server.Query(s.t.Context(), s.name, sql)
	s.must(err)
	return rows
}

func (s *restoredShop) dump(flags ...string) string {
	dump, err := s.server.Dump(s.t.Context(), s.name, flags...)
	s.must(err)
	return dump
}

func (s *restoredShop) tool(name, database string, args ...string) {
	s.must(s.tryTool(name, database, args...))
}

func (s *restoredShop) tryTool(name, database string, args ...string) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), hangTimeout)
	defer cancel()
	_, err := s.server.Tool(ctx, name, database, args...)
	return err
}

// awaitNextSecond is needed because MySQL and MariaDB report in whole seconds when a table was created.
func (s *restoredShop) awaitNextSecond() {
	if !s.postgres() {
		now := s.exec("SELECT UNIX_TIMESTAMP()")
		s.await("the next second", func(context.Context) bool { return s.exec("SELECT UNIX_TIMESTAMP()") != now })
	}
}

// pay returns the txid of a payment, or "" if it did not commit.
func (s *restoredShop) pay(ctx context.Context) string {
	n := s.sent.Add(1)
	insert := func(table string) any {
		return map[string]any{"sql": fmt.Sprintf("INSERT INTO %s (id) VALUES (%d)", table, n)}
	}
	payload := map[string]any{"statements": []any{insert("audit"), insert("payment")}}
	r, err := s.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON(s.name, payload)}})
	if err != nil || r.Outcome != client.Committed {
		return ""
	}
	s.committed.Store(fmt.Sprint(n), r.TxID)
	return r.TxID
}

func (s *restoredShop) mustPay() (txid string) {
	s.t.Helper()
	s.await("a payment to commit", func(ctx context.Context) bool {
		txid = s.pay(ctx)
		return txid != ""
	})
	return txid
}

func (s *restoredShop) underLoad(during func()) {
	ctx, stop := context.WithCancel(s.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for range 3 {
		clients.Go(func() {
			for ctx.Err() == nil {
				s.pay(ctx)
			}
		})
	}
	s.mustPay()
	during()
}

func (s *restoredShop) damaged() map[string]client.Damage {
	found := map[string]client.Damage{}
	for tx, err := range s.Client.List(s.t.Context(), client.Filter{Damaged: true, Participant: s.name}) {
		s.must(err)
		found[tx.GetTxid()] = client.Damage(tx.GetDamage())
	}
	return found
}

func (s *restoredShop) paused(name string) bool {
	p, err := s.Admin.Participant(s.t.Context(), name)
	s.must(err)
	return p.GetPausedSince() != nil
}

func (s *restoredShop) awaitPaused() {
	s.t.Helper()
	s.await("the restore to pause "+s.name, func(context.Context) bool { return s.paused(s.name) })
}

func (s *restoredShop) restartLeader() {
	leader, epoch := s.leader(0, nil)
	s.must(leader.Restart())
	s.leader(epoch, nil)
}

func (s *restoredShop) decree(args ...string) ran {
	return run(s.t, append(args, "--endpoints", strings.Join(s.Endpoints(), ","))...)
}

func (s *restoredShop) want(exit int, words string, args ...string) {
	s.t.Helper()
	if got := s.decree(args...); got.exit != exit || !strings.Contains(got.stdout+got.stderr, words) {
		s.t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, got.exit, exit, words, got.stdout, got.stderr)
	}
}

// wantNoSilentLoss requires that each committed payment is in both tables or is reported.
func (s *restoredShop) wantNoSilentLoss() {
	s.t.Helper()
	present, damaged := "\n"+s.exec("SELECT id FROM payment JOIN audit USING (id)")+"\n", s.damaged()
	for n, txid := range s.committed.Range {
		if _, reported := damaged[txid.(string)]; !reported && !strings.Contains(present, fmt.Sprintf("\n%s\n", n)) {
			s.t.Errorf("payment %s (%s) is gone, and is not reported", n, txid)
		}
	}
}

// wantUndisturbed requires that a payment and a migration change neither the damage nor the pause.
func (s *restoredShop) wantUndisturbed(damaged int) {
	s.t.Helper()
	s.mustPay()
	s.exec("ALTER TABLE payment ADD note text")
	s.decree("participant", "verify", s.name)
	if n := len(s.damaged()); n != damaged || s.paused(s.name) {
		s.t.Errorf("%d transactions are damaged, want %d; paused: %t", n, damaged, s.paused(s.name))
	}
}

// restoreTools returns a function for each of a server's tools. It takes a backup, and returns the function that restores it.
func restoreTools(t *testing.T, server *databases.Server) map[string]func(*restoredShop) func() error {
	tools := map[string]func(*restoredShop) func() error{"script": func(s *restoredShop) func() error {
		dump := s.dump()
		return func() error {
			ctx, cancel := context.WithTimeout(s.t.Context(), hangTimeout)
			defer cancel()
			return server.Exec(ctx, s.name, dump)
		}
	}}
	archive := func(flags ...string) func(*restoredShop) func() error {
		return func(s *restoredShop) func() error {
			file := filepath.Join(s.t.TempDir(), "dump")
			s.tool("pg_dump", s.name, "--format=custom", "--file="+file)
			return func() error { return s.tryTool("pg_restore", s.name, append(flags, "--clean", file)...) }
		}
	}
	directory := func(flags ...string) func(*restoredShop) func() error {
		return func(s *restoredShop) func() error {
			dir := filepath.Join(server.Dir(), s.name+"-dump") // The server writes the files.
			s.must(os.MkdirAll(filepath.Join(dir, s.name), 0o777))
			s.must(os.Chmod(filepath.Join(dir, s.name), 0o777))
			s.tool("mariadb-dump", s.name, "--single-transaction", "--dir="+dir)
			// Without --replace, MariaDB 11.8 can hang if any session reads a table during its bulk load.
			return func() error { return s.tryTool("mariadb-import", "", append(flags, "--replace", "--dir="+dir)...) }
		}
	}
	switch server.Engine() {
	case databases.Postgres:
		tools["pg_restore"], tools["pg_restore -j"] = archive(), archive("--jobs=4")
	case databases.MariaDB:
		if help, err := server.Tool(t.Context(), "mariadb-import", "", "--help"); err != nil {
			t.Fatal(err)
		} else if strings.Contains(help, "--dir") { // since 11.6
			tools["mariadb-import"], tools["mariadb-import --parallel"] = directory(), directory("--parallel=4")
		}
	}
	return tools
}

func TestRestoreInPlaceUnderLoadPausesAndReportsEveryErasedCommit(t *testing.T) {
	tier.From(t, tier.CI)
	withEachDatabase(t, func(t *testing.T, server *databases.Server, newShop func(*testing.T) *restoredShop) {
		for name, backUp := range restoreTools(t, server) {
			t.Run(name, func(t *testing.T) {
				s := newShop(t)
				kept := s.mustPay()
				s.want(exitOK, "", "participant", "verify", s.name)
				s.underLoad(func() {
					restore := backUp(s)
					s.mustPay()
					err := restore()
					if err != nil && !strings.Contains(err.Error(), "decree_fence") {
						t.Fatal(err)
					}
					s.awaitPaused()
					if err != nil { // decree has stored its fence in the empty table before the tool could.
						t.Log(err)
						s.await("the payments to finish", func(ctx context.Context) bool { return s.Unsettled(ctx) == "" })
						s.must(restore())
					}
				})
				s.await("status to name the command", func(context.Context) bool {
					got := s.decree("status")
					return got.exit != exitOK && strings.Contains(got.stdout, "When the restore is complete, run decree participant resume "+s.name)
				})
				s.want(exitDamaged, "resumed "+s.name, "participant", "resume", s.name)
				s.wantNoSilentLoss()
				damaged := s.damaged()
				if _, reported := damaged[kept]; reported {
					t.Error("a commit from before the backup is reported")
				}
				s.wantUndisturbed(len(damaged))
			})
		}
	})
}

// The dump has every commit, so nothing is missing when the marker rows are replaced. The last table follows much later.
func TestRestoreInPlaceOfAnIdleDatabaseMakesHazardsAcrossAChangeOfLeader(t *testing.T) {
	tier.From(t, tier.Verify)
	withEachDatabase(t, func(t *testing.T, _ *databases.Server, newShop func(*testing.T) *restoredShop) {
		s := newShop(t)
		table := func(name string) string {
			if s.postgres() {
				return s.dump("--table=" + name)
			}
			return s.dump(name)
		}
		other := map[bool]string{true: "decree_schema", false: "decree_resource"}[s.postgres()]
		markers, rest := table("decree_branch"), table("payment")+table(other)
		s.exec(markers)
		s.want(exitOK, "", "participant", "verify", s.name) // So far, this looks like an online schema change.
		erased := s.mustPay()
		s.want(exitOK, "", "participant", "verify", s.name)
		s.exec(rest)
		s.restartLeader()
		s.awaitPaused()
		s.want(exitFailed, "the check cannot be skipped", "participant", "resume", s.name, "--skip-check")
		s.restartLeader()
		s.want(exitDamaged, "possibly lost", "participant", "resume", s.name)
		if damaged := s.damaged(); len(damaged) != 1 || damaged[erased] != client.Damage(decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD) {
			t.Errorf("the damage is %v, want a hazard for %s", damaged, erased)
		}
		s.wantUndisturbed(1)
	})
}

func TestMaintenanceInPlaceDoesNotPause(t *testing.T) {
	tier.From(t, tier.Verify)
	withEachDatabase(t, func(t *testing.T, server *databases.Server, newShop func(*testing.T) *restoredShop) {
		s := newShop(t)
		swap := "CREATE TABLE next LIKE @; INSERT INTO next SELECT * FROM @; RENAME TABLE @ TO former, next TO @; DROP TABLE former"
		steps := []string{"OPTIMIZE TABLE @", "ALTER TABLE @ FORCE", "ALTER TABLE @ FORCE, ALGORITHM = COPY"}
		tables := []string{"decree_branch", "decree_fence", "decree_resource", "payment"}
		if s.postgres() {
			swap = "BEGIN; CREATE TABLE next (LIKE @ INCLUDING ALL); INSERT INTO next SELECT * FROM @; DROP TABLE @; ALTER TABLE next RENAME TO @; COMMIT"
			steps, tables[2] = []string{"VACUUM FULL @", "CLUSTER @ USING @_pkey"}, "decree_schema"
		}
		run := func(step string, tables ...string) {
			s.awaitNextSecond()
			for _, table := range tables {
				s.exec(strings.ReplaceAll(step, "@", table))
			}
			s.want(exitOK, "", "participant", "verify", s.name)
		}
		s.underLoad(func() {
			for _, step := range steps {
				run(step, tables...)
			}
		})
		s.await("the payments to finish", func(ctx context.Context) bool { return s.Unsettled(ctx) == "" })
		run(steps[0], tables...)
		run(swap, "decree_branch", "decree_fence", "payment")
		s.must(server.Stop(t.Context()))
		s.restartLeader()
		s.must(server.Restart(t.Context()))
		s.mustPay()

		s.want(exitOK, "", "participant", "pause", s.name)
		s.awaitNextSecond() // Otherwise the swap and the dump look like two parts of one restore.
		s.exec(s.dump())
		s.want(exitOK, "", "participant", "resume", s.name)
		s.wantUndisturbed(0)
	})
}

func TestRefreshInPlaceCanBeAccepted(t *testing.T) {
	tier.From(t, tier.Verify)
	withEachDatabase(t, func(t *testing.T, _ *databases.Server, newShop func(*testing.T) *restoredShop) {
		production := newShop(t)
		for name, refresh := range map[string]func(s *restoredShop){
			"from its own dump, without a pause": func(s *restoredShop) {
				dump := s.dump()
				s.mustPay()
				s.exec(dump)
				s.await("the damage", func(context.Context) bool { return s.paused(s.name) && len(s.damaged()) > 0 })
			},
			"from another database": func(s *restoredShop) {
				s.want(exitOK, "", "participant", "pause", s.name)
				s.exec(production.dump())
				s.exec("DELETE FROM audit; DELETE FROM payment")
				// The database belongs to another cluster, which has committed there.
				id, err := s.ID(s.t.Context())
				s.must(err)
				s.exec(fmt.Sprintf("UPDATE decree_branch SET gid = REPLACE(gid, '%[1]s', '%[2]s'); UPDATE decree_fence SET cluster = '%[2]s'", id, "11111111"+id[8:]))
				if !s.postgres() {
					s.exec("UPDATE decree_resource SET identity = UUID()")
				}
			},
			"without marker tables": func(s *restoredShop) {
				s.want(exitOK, "", "participant", "pause", s.name)
				s.exec("DROP TABLE decree_branch, decree_fence; DROP TABLE IF EXISTS decree_schema, decree_resource")
			},
		} {
			t.Run(name, func(t *testing.T) {
				s := newShop(t)
				refresh(s)
				s.want(exitOK, "resumed", "participant", "resume", s.name, "--accept-contents", "--reason", "weekly refresh")
				s.want(exitOK, "accept contents", "audit")
				s.restartLeader()
				s.wantUndisturbed(0)
				awaitStatus(t, strings.Join(s.Endpoints(), ","), exitOK)
			})
		}
	})
}

func TestResumeRefusesAnotherClustersCommitsThatWereLoadedInPlace(t *testing.T) {
	tier.From(t, tier.Verify)
	withEachDatabase(t, func(t *testing.T, _ *databases.Server, newShop func(*testing.T) *restoredShop) {
		s := newShop(t)
		s.want(exitOK, "", "participant", "pause", s.name)
		id, err := s.ID(t.Context())
		s.must(err)
		other := "11111111" + id[8:]
		s.exec(fmt.Sprintf("UPDATE decree_branch SET gid = REPLACE(gid, '%[1]s', '%[2]s'); UPDATE decree_fence SET cluster = '%[2]s'", id, other))
		s.want(exitFailed, "other-cluster:"+other, "participant", "resume", s.name)
		if !s.paused(s.name) {
			t.Error("the participant was resumed")
		}
	})
}

func TestNameRegisteredInPlaceOfAPausedOneJoinsThePauseAndWritesNothing(t *testing.T) {
	tier.From(t, tier.Verify)
	withEachDatabase(t, func(t *testing.T, _ *databases.Server, newShop func(*testing.T) *restoredShop) {
		s := newShop(t)
		s.want(exitOK, "", "participant", "pause", s.name)
		dump := s.dump()
		count := "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'decree_branch' AND table_schema IN ('public', '" + s.name + "')"
		s.exec("DROP TABLE decree_branch") // as in the middle of a restore
		s.must(s.register("second"))
		s.must(s.register(s.name))
		if !s.postgres() {
			s.exec("DROP TABLE decree_resource")
			if err := s.register("third"); err == nil || !strings.Contains(err.Error(), "decree participant resume "+s.name) {
				t.Errorf("without an identity, the registration returned %v", err)
			}
		}
		if s.exec(count) != "0" || !s.paused("second") {
			t.Errorf("the marker table exists %s times; second is paused: %t", s.exec(count), s.paused("second"))
		}
		newShop(t) // Another database of the server is not affected.
		s.exec(dump)
		s.want(exitOK, "resumed second, "+s.name, "participant", "resume", "second")
		s.wantUndisturbed(0)
	})
}
