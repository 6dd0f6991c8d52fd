package testcluster

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// These are the directories of the programs that most tests run.
const (
	Decree = "cmd/decree"
	Lab    = "cmd/decree-lab"
)

// A Variant says how a program is compiled. Failpoints and Race can be combined.
type Variant int

// These are the variants.
const (
	Release    Variant = 0      // as "make build" compiles it
	Failpoints Variant = 1 << 0 // a test can hold a node at a protocol step
	Race       Variant = 1 << 1 // with the race detector
)

func (v Variant) String() string {
	return [...]string{"release", "failpoints", "race", "race-failpoints"}[v]
}

// flags returns the arguments of "go build", which apply after those of scripts/goflags.sh.
func (v Variant) flags() []string {
	flags := []string{"-ldflags=-s"}
	if v&Failpoints != 0 {
		flags = append(flags, "-tags=failpoints,pebblegozstd")
	}
	if v&Race != 0 {
		// These are the race flags of scripts/test.sh. Any others would compile every dependency again.
		flags = append(flags, "-race", "-gcflags=all=-dwarf=false -l", "-gcflags=std=-dwarf=false")
	}
	return flags
}

type target struct {
	dir     string
	variant Variant
}

// builds maps each target to a function that builds it once in this process.
var builds sync.Map

// Build compiles the program in a directory of the checkout, such as Decree, and returns the absolute
// path of its binary, which the caller must not change. All test processes of a checkout share the
// binaries in bin/test/VARIANT, so a program is linked again only after its source has changed.
// Build blocks while another process builds the same binary.
func Build(dir string, v Variant) (string, error) {
	once, _ := builds.LoadOrStore(target{dir, v}, sync.OnceValues(target{dir, v}.build))
	return once.(func() (string, error))()
}

// Binary is like Build, but fails the test after an error.
func Binary(t TB, dir string, v Variant) string {
	t.Helper()
	path, err := Build(dir, v)
	must(t, err)
	return path
}

// Main builds a release binary, runs the package's tests and returns their exit code.
func Main(binary *string, run func() int) int {
	var err error
	if *binary, err = Build(Decree, Release); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return run()
}

func (t target) build() (string, error) {
	root, err := output(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/decree-tx/decree"))
	if err != nil {
		return "", err
	}
	goflags, err := output(exec.Command(filepath.Join(root, "scripts", "goflags.sh")))
	if err != nil {
		return "", err
	}
	name := filepath.Base(t.dir)
	path := filepath.Join(root, "bin", "test", t.variant.String(), name)
	var made string
	if t.variant == Release {
		made = filepath.Join(root, "bin", name)
	}
	cgo := "CGO_ENABLED=0"
	if t.variant&Race != 0 {
		cgo = "CGO_ENABLED=1"
	}
	return path, update(path, made, func(next string) error {
		cmd := exec.Command("go", slices.Concat([]string{"build", "-o", next}, t.variant.flags())...)
		cmd.Dir, cmd.Env = filepath.Join(root, t.dir), append(os.Environ(), "GOFLAGS="+goflags, cgo)
		_, err := output(cmd)
		return err
	})
}

// update brings the binary at path up to date by calling build, in one process at a time.
//
// "go build" skips the link if its output is up to date, and otherwise removes the output and writes
// it again. Other tests may start the binary at any moment, so build gets a hard link to it, and the
// result is renamed into place. If the file at made, which is the output of make, is newer than the
// binary, the link leads to that file instead.
func update(path, made string, build func(next string) error) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	defer lock.Close() // This releases the lock, as does the end of the process.
	if err := lockFile(lock); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	next := path + ".next"
	if err := os.Remove(next); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	defer os.Remove(next)                // A rename between two links to one file keeps both.
	_ = os.Link(newer(path, made), next) // Without a file to start from, build links the program.
	if err := build(next); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// newer returns the path of the file that was modified last. A missing file counts as the oldest.
func newer(a, b string) string {
	infoB, err := os.Lstat(b)
	if err != nil || !infoB.Mode().IsRegular() {
		return a
	}
	if infoA, err := os.Stat(a); err == nil && !infoB.ModTime().After(infoA.ModTime()) {
		return a
	}
	return b
}

// output runs a command and returns what it prints.
func output(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
