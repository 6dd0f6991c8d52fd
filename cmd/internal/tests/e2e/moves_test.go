package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestTheCommandsGuideAnOperatorThroughAMove(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	for driver, engine := range map[string]databases.Engine{"postgres": databases.Postgres, "mysql": databases.MySQLOrMariaDB()} {
		t.Run(driver, func(t *testing.T) {
			s, ctx := startTenants(t, engine, 1, 1, nil), t.Context()
			next := databases.ForTest(t, engine, databases.Options{Fresh: s.postgres})
			file := filepath.Join(s.dsns, "t0")
			// await repeats a command until its exit code and output match, and returns the match.
			await := func(code int, pattern, command string) (match string) {
				t.Helper()
				poll.NoError(t, command+" to say "+pattern, func() error {
					cmd := exec.Command(build(t, ""), append(strings.Fields(command), "--endpoints", s.Nodes[0].Endpoint)...)
					cmd.Env = localcluster.Environment()
					cmd.Stdin = strings.NewReader(fmt.Sprintf("t0: {driver: %s, dsn: 'file:%s', raw_sql: true, lock_timeout: 1m}", driver, file))
					out, _ := cmd.CombinedOutput()
					if match = regexp.MustCompile(pattern).FindString(string(out)); match == "" || cmd.ProcessState.ExitCode() != code {
						return fmt.Errorf("%v: %s", cmd.ProcessState, out)
					}
					return nil
				})
				return match
			}

			s.must(os.WriteFile(file, []byte(next.DSN("t0")), 0o600)) // That database does not exist yet.
			await(1, "The DSN of t0 no longer leads to", "status")
			for _, command := range []string{"check t0", "verify t0", "apply -f -"} {
				await(0, "the DSN no longer leads to", "participant "+command)
			}
			s.pay("t0")
			await(0, `intact\s+2`, "participant verify t0")

			dump, err := s.server.Dump(ctx, "t0")
			s.must(err)
			s.must(next.Exec(ctx, "", "CREATE DATABASE t0"))
			s.must(next.Exec(ctx, "t0", dump))
			await(0, "two servers are writable", "participant apply -f -")
			await(1, `not to a writable server named "typo"`, "participant accept-server t0 --server typo --reason test")
			await(1, "copy it from decree status", "participant accept-server t0 --server app:password@db/t0 --reason test")
			await(0, "now uses", await(1, `participant accept-server t0 --server \S+ --reason TEXT`, "status"))
			s.pay("t0")
			if paid, err := next.Query(ctx, "t0", "SELECT n FROM paid"); paid != "3" || s.number("t0", "SELECT n FROM paid") != 2 {
				t.Errorf("the new server has %s payments (%v), or the old one has the third", paid, err)
			}
			await(0, "All is well", "status")

			s.must(next.Exec(ctx, "", "CREATE DATABASE blank"))
			s.must(os.WriteFile(file, []byte(next.DSN("blank")), 0o600))
			await(0, "t0", "participant put t0 --raw-sql --driver "+driver+" --dsn file:"+file)
			await(0, "At t0, the database in use has no record of the commits up to", "status")
		})
	}
}
