package orm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// TestTutorialPrograms runs the commands that docs/start/tutorial.md gives for each language in a copy
// of the checkout, and checks the programs' output and the databases' rows. It is not parallel,
// because the tutorial's nodes have the default Raft timeouts, which the other tests' load would exceed.
func TestTutorialPrograms(t *testing.T) {
	tier.From(t, tier.Verify)
	selected := stacks("psycopg", "pg", "gorm", "jdbc") // One stack stands for each language.
	if tier.Current() < tier.Soak {
		selected = stacks("psycopg")
	}
	skipIfEmpty(t, selected)
	tut := startTutorial(t)

	envs, programs, errs := make([][]string, len(selected)), make([]string, len(selected)), make([]error, len(selected))
	var installing sync.WaitGroup
	for i, s := range selected {
		commands := strings.Split(tut.block(t, s.language, "sh"), "\n")
		programs[i] = commands[len(commands)-1]
		installing.Go(func() { envs[i], errs[i] = tut.install(s.language, commands[:len(commands)-1]) })
	}
	installing.Wait()

	output := regexp.MustCompile(`\A` + strings.ReplaceAll(regexp.QuoteMeta(tut.block(t, "the result", "text")), "…", ".+") + `\z`)
	for i, s := range selected {
		t.Run(s.language, func(t *testing.T) {
			check(t, errs[i])
			tut.sh(t, nil, `psql -X "$ORDERS_URL" -c "DELETE FROM orders WHERE item = 'tea'"
				psql -X "$STOCK_URL" -c "UPDATE stock SET quantity = 100 WHERE item = 'tea'"`)
			const nodePIDs = "cat data/tutorial/n?.pid"
			before := tut.sh(t, nil, nodePIDs)
			if got := tut.sh(t, envs[i], programs[i]); !output.MatchString(got) {
				t.Errorf("the output differs from the tutorial:\n%s", got)
			}
			if after := tut.sh(t, nil, nodePIDs); after == before || len(strings.Fields(after)) != 3 {
				t.Errorf("no node was killed and restarted: the pids were %q and are %q", before, after)
			}
			for _, c := range []struct{ database, query, want string }{
				{"ORDERS", "SELECT quantity FROM orders WHERE item = 'tea' ORDER BY id", "3\n4"},
				{"STOCK", "SELECT quantity FROM stock WHERE item = 'tea'", "93"},
				{"ORDERS", "SELECT gid FROM pg_prepared_xacts", ""},
				{"STOCK", "SELECT gid FROM pg_prepared_xacts", ""},
			} {
				if got := tut.sh(t, nil, fmt.Sprintf(`psql -XAt "$%s_URL" -c %q`, c.database, c.query)); got != c.want {
					t.Errorf("%s in %s returned %q, want %q", c.query, c.database, got, c.want)
				}
			}
		})
	}
}

// A tutorial is a copy of the checkout in which scripts/tutorial.sh is running.
type tutorial struct{ dir, page string }

func startTutorial(t *testing.T) tutorial {
	dir := t.TempDir()
	check(t, installed.copy(".", dir))
	page, err := os.ReadFile(filepath.Join(dir, "docs/start/tutorial.md"))
	check(t, err)
	_, err = run(dir, nil, "sh", "-ec", `chmod +x scripts/*.sh; mkdir bin; ln -s "$0" bin/decree`, must(t, installed.decree))
	check(t, err)

	var output transcript.Buffer
	cmd := exec.Command("scripts/tutorial.sh", "-p", fmt.Sprint(clitest.FreeBasePort(t)), "start")
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, localcluster.Environment(), &output, &output
	check(t, cmd.Start())
	t.Cleanup(func() {
		_, err := run(dir, nil, "scripts/tutorial.sh", "stop")
		check(t, err)
		check(t, cmd.Wait())
	})
	poll.NoError(t, "the tutorial to start", func() error {
		if !strings.Contains(output.String(), "Press Ctrl-C") {
			return fmt.Errorf("it printed: %s", output.String())
		}
		return nil
	})
	return tutorial{dir, string(page)}
}

// block returns the first code block of a kind below a heading of the tutorial.
func (tut tutorial) block(t *testing.T, heading, kind string) string {
	m := regexp.MustCompile("(?is)\n### " + heading + "\n.*?```" + kind + "\n(.*?)\n```").FindStringSubmatch(tut.page)
	if m == nil {
		t.Fatalf("the tutorial has no %s block under the heading %q", kind, heading)
	}
	return m[1]
}

// install runs the commands that install a language's library, and returns the environment for its program.
func (tut tutorial) install(language string, commands []string) ([]string, error) {
	switch language {
	case "go":
		return []string{"CGO_ENABLED=0", "GOFLAGS=-trimpath " + os.Getenv("GOFLAGS")}, nil // These settings reuse the build cache.
	case "java": // The other tests need the same "mvn install", so it runs only once.
		java, err := installed.java()
		return java.env, err
	}
	bin, err := installed.script("orm-programs.sh", language)
	if err != nil {
		return nil, err
	}
	env := []string{"PATH=" + bin + string(os.PathListSeparator) + os.Getenv("PATH"),
		"npm_config_audit=false", "npm_config_fund=false", "npm_config_prefer_offline=true"}
	_, err = run(tut.dir, env, "bash", "-ec", strings.Join(commands, "\n"))
	return env, err
}

// terminalColors matches the codes that some versions of Maven print even into a file.
var terminalColors = regexp.MustCompile("\x1b\\[[0-9;]*m")

// sh runs a script in the reader's second terminal, and returns its standard output.
func (tut tutorial) sh(t *testing.T, env []string, script string) string {
	t.Helper()
	_, err := run(tut.dir, env, "bash", "-ec", ". data/tutorial/env; exec >output\n"+script)
	output, readErr := os.ReadFile(filepath.Join(tut.dir, "output"))
	if err != nil || readErr != nil {
		t.Fatalf("%v %v\n%s", err, readErr, output)
	}
	return strings.TrimSpace(terminalColors.ReplaceAllString(string(output), ""))
}
