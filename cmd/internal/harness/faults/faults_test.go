package faults

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests apply each fault to a small child process. The fault must take effect, end when it is
// undone, tolerate a second undo, and leave nothing behind even if its owner is killed.
//
// The child process is this test binary. See part.

// TestMain acts as a child process if its first argument is "part", and otherwise runs the tests.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "part" {
		if err := part(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// part runs a child process in one of these modes:
//
//	part echo ADDRESS        echoes every line
//	part ask ADDRESS LISTEN  forwards lines from LISTEN to ADDRESS and returns the replies
//	part write FILE...       repeatedly appends a line to each FILE, syncs it and logs that
//	part own                 injects faults; see TestNothingOutlivesAKilledOwner
func part(args []string) error {
	switch args[0] {
	case "echo":
		return serve(args[1], func(line string) (string, error) { return line, nil })
	case "ask":
		c, err := net.Dial("tcp", args[1])
		if err != nil {
			return err
		}
		answers := bufio.NewReader(c)
		return serve(args[2], func(line string) (string, error) {
			if _, err := io.WriteString(c, line); err != nil {
				return "", err
			}
			return answers.ReadString('\n')
		})
	case "write":
		for _, path := range args[2:] {
			go write(path)
		}
		return write(args[1])
	default:
		return own()
	}
}

func serve(address string, answer func(string) (string, error)) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			lines := bufio.NewReader(c)
			for {
				line, err := lines.ReadString('\n')
				if err != nil {
					c.Close()
					return
				}
				said, err := answer(line)
				if err != nil {
					c.Close()
					return
				}
				io.WriteString(c, said)
			}
		}()
	}
}

// writePause keeps a writer from filling its own disk.
const writePause = 5 * time.Millisecond

func write(path string) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	for n := 0; ; n++ {
		_, err := fmt.Fprintf(file, "%01000d\n", n) // long, so that the last block of a full disk is soon used up
		if err := errors.Join(err, file.Sync()); err != nil {
			return err
		}
		fmt.Println("synced", n)
		time.Sleep(writePause)
	}
}

// supervise is the supervisor of a test's small processes.
func supervise(t *testing.T) *localcluster.Supervisor {
	t.Helper()
	var dir string
	t.Cleanup(func() { // This runs after the supervisor has been closed.
		if mounts := mountsBelow(t, dir); dir != "" && mounts != "" {
			t.Errorf("still mounted: %s", mounts)
		}
	})
	s := testcluster.Supervise(t, os.Args[0])
	dir = s.Dir()
	return s
}

func start(t *testing.T, s *localcluster.Supervisor, name string, args ...string) *localcluster.Process {
	t.Helper()
	p, err := s.Start(name, append([]string{"part"}, args...)...)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func must(t *testing.T) func(Undo, error) Undo {
	return func(undo Undo, err error) Undo {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return undo
	}
}

func undoTwice(t *testing.T, undo Undo) {
	t.Helper()
	if err := undo(); err != nil {
		t.Fatalf("undo: %v", err)
	}
	if err := undo(); err != nil {
		t.Fatalf("undo again: %v", err)
	}
}

// writer is a process that repeatedly appends to a file, syncs it and logs that.
type writer struct {
	*localcluster.Process
	t *testing.T
}

// startWriter starts a writer in dir and waits for its first write.
func startWriter(t *testing.T, s *localcluster.Supervisor, dir string) *writer {
	t.Helper()
	w := &writer{start(t, s, "writer", "write", filepath.Join(dir, "lines")), t}
	w.awaitMore()
	return w
}

// synced returns the number of syncs that the writer has logged in all of its runs.
func (w *writer) synced() int {
	log, _ := w.Log() // there may be none yet
	return strings.Count(log, "synced")
}

// awaitMore waits until it writes.
func (w *writer) awaitMore() {
	w.t.Helper()
	before := w.synced()
	poll.Until(w.t, "a write", func() bool { return w.synced() > before })
}

// awaitEnd waits until the writer has exited, and checks the reason that it logged.
func (w *writer) awaitEnd(why string) {
	w.t.Helper()
	poll.Until(w.t, "its end", func() bool { return !w.Alive() })
	if log, err := w.Log(); !strings.Contains(log, why) {
		w.t.Errorf("it ended for another reason than %q (%v)", why, err)
	}
}

func mountsBelow(t *testing.T, dir string) string {
	t.Helper()
	mounts, err := os.ReadFile("/proc/mounts")
	if err != nil {
		return "" // no such table, and no mounts
	}
	var found []string
	for line := range strings.Lines(string(mounts)) {
		if strings.Contains(line, " "+dir+"/") {
			found = append(found, line)
		}
	}
	return strings.Join(found, "")
}

// state is the letter that the kernel has for a process: T when it is stopped, t
// when its tracer holds it.
func state(pid int) string {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return "gone"
	}
	_, after, _ := strings.Cut(string(stat), ") ")
	return after[:1]
}

// needs skips where the machine does not allow a fault, saying why.
func needs(t *testing.T, what string, why error) {
	t.Helper()
	if why != nil {
		t.Skipf("%s: %v", what, why)
	}
}

var probed = sync.OnceValues(Probe)

func support(t *testing.T) Support {
	t.Helper()
	m, err := probed()
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestKill(t *testing.T) {
	s := supervise(t)
	w := startWriter(t, s, s.Dir())
	undo := must(t)(Kill(w.Process))
	if w.Alive() {
		t.Fatal("it lives")
	}
	undoTwice(t, undo)
	w.awaitMore()
}

func TestPause(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("reads the process's state from /proc")
	}
	s := supervise(t)
	w := startWriter(t, s, s.Dir())
	undo := must(t)(Pause(w.Process))
	poll.Until(t, "the stop", func() bool { return state(w.PID()) == "T" })
	undoTwice(t, undo)
	w.awaitMore()
}

func TestFill(t *testing.T) {
	tier.From(t, tier.CI)
	m := support(t)
	needs(t, "a disk to fill", m.Fill)
	for name, make := range map[string]func(*localcluster.Supervisor, string, int64) (*Disk, error){"memory": MemoryDisk, "image": ImageDisk} {
		t.Run(name, func(t *testing.T) {
			if name == "image" {
				needs(t, "an image", m.Power)
			}
			s := supervise(t)
			d, err := make(s, "writer", probeDisk)
			if err != nil {
				t.Fatal(err)
			}
			w := startWriter(t, s, d.Dir())
			undo := must(t)(d.Fill())
			w.awaitEnd("no space left")
			undoTwice(t, undo)
			if err := w.StartEnded(); err != nil {
				t.Fatal(err)
			}
			w.awaitMore()
		})
	}
}

// Space that is freed during the fault must be filled again.
func TestKeepFull(t *testing.T) {
	tier.From(t, tier.CI)
	m := support(t)
	needs(t, "a disk to fill", m.Fill)
	s := supervise(t)
	d, err := MemoryDisk(s, "memory", probeDisk)
	if err != nil {
		t.Fatal(err)
	}
	reserve := filepath.Join(d.Dir(), "reserve")
	if err := os.WriteFile(reserve, make([]byte, probeDisk/4), 0o600); err != nil {
		t.Fatal(err)
	}
	undo := must(t)(d.KeepFull())
	if err := os.Remove(reserve); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the ballast to take the reserve's place", func() bool {
		info, err := os.Stat(filepath.Join(d.Dir(), ballast))
		return err == nil && info.Size() == probeDisk
	})
	undoTwice(t, undo)
	if err := os.WriteFile(reserve, make([]byte, probeDisk/2), 0o600); err != nil {
		t.Errorf("full after the undo: %v", err)
	}
}

// Synced data must survive, and the writer must resume. Probe checks that unsynced data is lost.
func TestLosePower(t *testing.T) {
	tier.From(t, tier.CI)
	needs(t, "power", support(t).Power)
	s := supervise(t)
	d, err := ImageDisk(s, "writer", probeDisk)
	if err != nil {
		t.Fatal(err)
	}
	w := startWriter(t, s, d.Dir())
	w.awaitMore()
	undo := must(t)(d.LosePower(w.Process))
	if w.Alive() {
		t.Fatal("it lives without power")
	}
	before := w.synced()
	undoTwice(t, undo)
	w.awaitMore()
	lines, err := os.ReadFile(filepath.Join(d.Dir(), "lines"))
	if err != nil || strings.Count(string(lines), "\n") <= before {
		t.Errorf("%d lines (%v), %d were synced before the power went", strings.Count(string(lines), "\n"), err, before)
	}
	m, err := MemoryDisk(s, "memory", probeDisk)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.LosePower(w.Process); !errors.Is(err, errNoPower) || !w.Alive() {
		t.Errorf("a disk in memory lost its power: %v", err)
	}
}

func TestFailSync(t *testing.T) {
	needs(t, "fsync", support(t).Sync)
	s := supervise(t)
	w := startWriter(t, s, s.Dir())
	undo := must(t)(FailSync(w.Process))
	w.awaitEnd("input/output error")
	undoTwice(t, undo)
	if err := w.StartEnded(); err != nil {
		t.Fatal(err)
	}
	w.awaitMore()
}

func TestHangSync(t *testing.T) {
	needs(t, "fsync", support(t).Sync)
	s := supervise(t)
	w := startWriter(t, s, s.Dir())
	undo := must(t)(HangSync(w.Process))
	last := -1
	poll.Until(t, "a sync that hangs", func() bool {
		before := last
		last = w.synced()
		return last == before && heldSyncs(w.PID()) > 0
	})
	if Exited(w.Process) {
		t.Error("exited, though it only hangs")
	}
	undoTwice(t, undo)
	w.awaitMore()
}

// A process that exits while several syncs hang, such as those of the log and a snapshot, is reported
// as exited. It is gone once the syncs continue.
func TestExitIsDetectedWhileSyncsHang(t *testing.T) {
	needs(t, "fsync", support(t).Sync)
	s := supervise(t)
	w := &writer{start(t, s, "writer", "write", s.Dir()+"/a", s.Dir()+"/b", s.Dir()+"/c"), t}
	w.awaitMore()
	undo := must(t)(HangSync(w.Process))
	poll.Until(t, "three syncs that hang", func() bool { return heldSyncs(w.PID()) == 3 })
	if Exited(w.Process) {
		t.Error("a process that only hangs was reported as exited")
	}
	if err := w.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "its exit", func() bool { return Exited(w.Process) })
	undoTwice(t, undo)
	poll.Until(t, "its end", func() bool { return !w.Alive() })
}

// heldSyncs returns how many threads of the process a tracer holds in fsync.
func heldSyncs(pid int) (held int) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	for _, dir := range threads {
		stat, _ := os.ReadFile(dir + "/stat")
		call, _ := os.ReadFile(dir + "/syscall")
		if strings.Contains(string(stat), ") t ") && strings.HasPrefix(string(call), fmt.Sprint(syscall.SYS_FSYNC, " ")) {
			held++
		}
	}
	return held
}

// own injects every fault that holds machine resources, prints their details, and waits to be
// killed.
func own() error {
	s, err := localcluster.New(os.Args[0], "")
	if err != nil {
		return err
	}
	d, err := ImageDisk(s, "disk", probeDisk)
	if err != nil {
		return err
	}
	m, err := MemoryDisk(s, "memory", probeDisk)
	if err != nil {
		return err
	}
	p, err := s.Start("writer", "part", "write", filepath.Join(d.Dir(), "lines"))
	if err != nil {
		return err
	}
	if _, err := m.Fill(); err != nil {
		return err
	}
	if _, err := HangSync(p); err != nil {
		return err
	}
	if _, err := Pause(p); err != nil {
		return err
	}
	fmt.Println("owns", s.Dir(), p.PID())
	select {}
}

// TestNothingOutlivesAKilledOwner kills an owner of faults.
func TestNothingOutlivesAKilledOwner(t *testing.T) {
	tier.From(t, tier.CI)
	m := support(t)
	needs(t, "power", m.Power)
	needs(t, "fsync", m.Sync)
	owner := exec.Command(os.Args[0], "part", "own")
	owner.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	owner.Stderr = os.Stderr
	out, err := owner.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := owner.Start(); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	words := strings.Fields(line)
	if err != nil || len(words) != 3 {
		t.Fatalf("the owner printed %q (%v)", line, err)
	}
	dir := words[1]
	pid, err := strconv.Atoi(words[2])
	if err != nil || state(pid) == "gone" || mountsBelow(t, dir) == "" {
		t.Fatalf("process %d is %s (%v), mounted: %s", pid, state(pid), err, mountsBelow(t, dir))
	}
	if err := syscall.Kill(-owner.Process.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	owner.Wait()
	poll.Until(t, "the end of its process", func() bool { s := state(pid); return s == "gone" || s == "Z" })
	poll.Until(t, "the end of its mounts", func() bool { return mountsBelow(t, dir) == "" })
	poll.Until(t, "the end of its directory", func() bool { _, err := os.Stat(dir); return errors.Is(err, os.ErrNotExist) })
	poll.Until(t, "the end of its tracer", func() bool { return !tracing(pid) })
	poll.Until(t, "the end of its loop device", func() bool { return !looped(dir) })
}

// tracing reports whether strace is attached to a process.
func tracing(pid int) bool {
	lines, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is well formed
	for _, path := range lines {
		line, err := os.ReadFile(path)
		if err == nil && strings.HasPrefix(string(line), "strace\x00") && strings.Contains(string(line), "\x00"+strconv.Itoa(pid)+"\x00") {
			return true
		}
	}
	return false
}

// looped reports whether a loop device has a file below a directory.
func looped(dir string) bool {
	files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file") // the pattern is well formed
	for _, path := range files {
		backing, err := os.ReadFile(path)
		if err == nil && strings.HasPrefix(string(backing), dir+"/") {
			return true
		}
	}
	return false
}
