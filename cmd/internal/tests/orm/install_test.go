package orm

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const pythonLibrary, nodeLibrary, javaLibrary = "transport/sdk/python", "transport/sdk/node", "transport/sdk/java"

// These flags shorten a run while you work on one library.
var (
	onlyStacks     = flag.String("stacks", "", "run only these stacks, separated by commas")
	decreeBinary   = flag.String("decree", "", "the absolute path of a decree binary to use instead of building one")
	programCommand = flag.String("program", "", "the command of a scenario program to use instead of installing one, with absolute paths")
	oldest         = flag.Bool("oldest", false, "use the oldest versions of the ORMs that the manual claims, instead of the newest")
	hangTimeout    = flag.Duration("hang", poll.Timeout, "how long to wait before reporting a hang")
)

// installed is set once by TestMain.
var installed *installation

func TestMain(m *testing.M) {
	// These tests often wait, so by default more of them run at once than there are cores.
	flag.Set("test.parallel", "8")
	dir, err := os.MkdirTemp("", "decree-orm-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(dir)
	checkout, err := filepath.Abs("../../../..")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	installed = newInstallation(checkout, dir)
	m.Run()
}

// An installation has the programs that the tests run, outside the checkout. Each of its functions
// installs its part when it is first called, and is safe for concurrent use.
type installation struct {
	checkout, dir string

	decree, manual, vectors, mysql, pgbouncer func() (string, error)
	python, pythonFromGit, node, java, goapp  func() (launcher, error)
}

// A launcher says how to start a scenario program. The stack's name is appended to args.
type launcher struct {
	args []string
	env  []string
}

func newInstallation(checkout, dir string) *installation {
	in := &installation{checkout: checkout, dir: dir}
	in.manual = sync.OnceValues(func() (string, error) { return in.source("docs"), in.copy("docs", in.source("docs")) })
	const vectors = "transport/sdk/testdata" // The unit tests of all libraries read it.
	in.vectors = sync.OnceValues(func() (string, error) { return in.source(vectors), in.copy(vectors, in.source(vectors)) })
	in.decree = sync.OnceValues(func() (string, error) {
		if *decreeBinary != "" {
			return *decreeBinary, nil
		}
		return testcluster.Build(testcluster.Decree, testcluster.Release)
	})
	in.mysql = sync.OnceValues(in.installMySQL)
	in.pgbouncer = sync.OnceValues(func() (string, error) {
		bin, err := in.script("database-programs.sh", "pgbouncer-1")
		return filepath.Join(bin, "pgbouncer"), err
	})
	in.python = sync.OnceValues(func() (launcher, error) {
		// pip builds inside the source directory, so it gets a copy.
		if err := in.copy(pythonLibrary, in.source(pythonLibrary)); err != nil {
			return launcher{}, err
		}
		return in.installPython("python", in.source(pythonLibrary))
	})
	in.pythonFromGit = sync.OnceValues(func() (launcher, error) {
		return in.installPython("python-from-git", "git+file://"+checkout+"#subdirectory="+pythonLibrary)
	})
	in.node = sync.OnceValues(in.installNode)
	in.java = sync.OnceValues(in.installJava)
	in.goapp = sync.OnceValues(in.buildGo)
	return in
}

// installAll installs the programs of the stacks and the server at once.
func installAll(t testing.TB, stacks []stack) {
	t.Helper()
	errs := make([]error, len(stacks))
	var installing sync.WaitGroup
	for i, s := range stacks {
		installing.Go(func() { _, errs[i] = s.install() })
	}
	_, err := installed.decree()
	installing.Wait()
	check(t, errors.Join(append(errs, err)...))
}

// source returns where the copy of a directory of the checkout is kept.
func (in *installation) source(path string) string { return filepath.Join(in.dir, "source", path) }

// script runs one of the scripts that provide programs, and returns the directory that it prints.
func (in *installation) script(name, argument string) (string, error) {
	return run(in.checkout, nil, filepath.Join(in.checkout, "scripts", name), argument)
}

// installMySQL puts MySQL on the PATH, where package databases looks for it.
func (in *installation) installMySQL() (string, error) {
	bin, err := in.script("database-programs.sh", "mysql-8.4")
	if err != nil {
		return "", err
	}
	return bin, os.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
}

func (in *installation) buildGo() (launcher, error) {
	binary, err := testcluster.Build("cmd/internal/tests/orm/goapp", testcluster.Release)
	return launcher{args: []string{binary}}, err
}

// copy copies a directory of the checkout, without the files that git ignores.
func (in *installation) copy(from, to string) error {
	from = filepath.Join(in.checkout, from)
	list := exec.Command("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	list.Dir = from
	names, err := list.Output()
	if err != nil {
		return fmt.Errorf("list the files of %s: %w", from, err)
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		content, err := fs.ReadFile(os.DirFS(from), name)
		if err != nil {
			return err
		}
		path := filepath.Join(to, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// commandTimeout only detects a hang, early enough to print the command's output before the Makefile's
// timeout. A library's own test suite shares the processor with every other test, so it can take almost
// as long as the whole package.
const commandTimeout = 25 * time.Minute

// run runs a command in dir with additional environment variables, and returns the last line of
// its output.
func run(dir string, env []string, name string, args ...string) (string, error) {
	var stderr strings.Builder
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.WaitDelay = time.Second // A child of a killed command may keep its output open.
	cmd.Dir, cmd.Env, cmd.Stderr = dir, slices.Concat(localcluster.Environment(), env), &stderr
	if tier.Current() < tier.Soak {
		// The libraries' own tests run fewer combinations.
		cmd.Env = append(cmd.Env, "ORM_TEST_QUICK=1")
	}
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", cmd, errors.Join(err, ctx.Err()), out, &stderr)
	}
	text := strings.TrimSpace(string(out))
	return text[strings.LastIndexByte(text, '\n')+1:], nil
}

// must returns the result of one part of the installation, or fails the test.
func must[T any](t testing.TB, install func() (T, error)) T {
	t.Helper()
	v, err := install()
	if err != nil {
		t.Fatal(err)
	}
	return v
}
