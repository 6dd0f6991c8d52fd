package commands

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestDroppedMarkerTablesAreReportedAndRestored(t *testing.T) {
	tier.From(t, tier.CI)
	cases := []struct {
		engine         databases.Engine
		driver, tables string
	}{
		{databases.Postgres, "postgres", "decree_branch, decree_fence, decree_schema"},
		{databases.MySQLOrMariaDB(), "mysql", "decree_branch, decree_fence, decree_resource"},
	}
	for _, c := range cases {
		t.Run(c.driver, func(t *testing.T) {
			server := databases.ForTest(t, c.engine, databases.Options{})
			if err := errors.Join(server.Create(t.Context(), "shop"), server.Exec(t.Context(), "shop", "CREATE TABLE item (id int)")); err != nil {
				t.Fatal(err)
			}
			node := newSingleNode(t)
			node.startAndLead(t)
			dsn, file := filepath.Join(t.TempDir(), "dsn"), filepath.Join(t.TempDir(), "participants.yaml")
			mustWrite(t, dsn, server.DSN("shop"))
			mustWrite(t, file, fmt.Sprintf("orders: {driver: %s, dsn: %q, raw_sql: true}", c.driver, "file:"+dsn))
			decree := func(exit int, words string, args ...string) {
				t.Helper()
				got := run(t, nil, "", append(args, "--endpoints", node.grpc)...)
				if got.exit != exit || !strings.Contains(got.stdout+got.stderr, words) {
					t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, got.exit, exit, words, got.stdout, got.stderr)
				}
			}
			submit := []string{"tx", "submit", "--branch", `orders={"sql":"INSERT INTO item VALUES (1)"}`}
			decree(cli.ExitOK, "add", "participant", "apply", "-f", file)
			decree(cli.ExitOK, "committed", submit...)
			poll.Until(t, "the newest format level", func() bool {
				return strings.Contains(run(t, nil, "", "cluster", "status", "-o", "json", "--endpoints", node.grpc).stdout, fmt.Sprintf(`"level":%d`, fsm.Newest))
			})
			decree(cli.ExitOK, "", "participant", "verify", "orders")
			// A driver that has just opened inspects its database in the background, and would create the tables again.
			poll.Until(t, "the first inspection to end", func() bool {
				checked := run(t, nil, "", "participant", "check", "orders", "--endpoints", node.grpc).stdout
				return strings.Contains(strings.Join(strings.Fields(checked), " "), "recovers yes")
			})

			if err := server.Exec(t.Context(), "shop", "DROP TABLE "+c.tables); err != nil {
				t.Fatal(err)
			}
			missing := "marker tables are missing (" + c.tables + "): run decree participant apply"
			decree(cli.ExitAborted, missing, append(submit, "--wait", "decision")...) // its abort stays pending
			decree(cli.ExitFailed, missing, "participant", "check", "orders")
			statusSays(t, node.grpc, cli.ExitFailed, "The database of orders is missing decree's marker tables ("+c.tables+")", "decree participant apply")
			decree(cli.ExitOK, "restore orders", "participant", "apply", "-f", file, "--dry-run")
			decree(cli.ExitOK, "restore orders", "participant", "apply", "-f", file)

			// The commit may have been erased with its row. MySQL's identity was in those tables, so that is a new database.
			if c.engine == databases.Postgres {
				poll.Until(t, "the pause and the hazard", func() bool {
					status := run(t, nil, "", "status", "--endpoints", node.grpc)
					return status.exit == cli.ExitDamaged && strings.Contains(status.stdout, "a restore has replaced its marker tables")
				})
				decree(cli.ExitOK, "resumed", "participant", "resume", "orders", "--accept-contents")
			} else {
				// The leader pauses the old one if it sees the new tables before their registration is logged.
				decree(cli.ExitOK, "", "participant", "resume", "orders")
			}
			decree(cli.ExitOK, "", "participant", "check", "orders")
			poll.NoError(t, "all to be well", func() error {
				sent, status := run(t, nil, "", append(submit, "--endpoints", node.grpc)...), run(t, nil, "", "status", "--endpoints", node.grpc)
				if sent.exit != cli.ExitOK || !strings.HasPrefix(status.stdout, "All is well.") {
					return errors.New(status.stdout + status.stderr + sent.stdout + sent.stderr)
				}
				return nil
			})
			decree(cli.ExitOK, "keep", "participant", "apply", "-f", file)
		})
	}
}
