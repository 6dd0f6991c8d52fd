//go:build unix

package branch_test

// These tests kill a service with SIGKILL at each point of a call: on arrival, before and after the
// service's effect, and after the record is written but before the response is sent. The next
// leader retries, and every branch must have one outcome and exactly the matching effect (R7, R8,
// R9, R13).

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/branch"
)

// The points in a call at which a process can be killed.
const (
	arrived  = "arrived"  // the call has arrived, and nothing has been done
	begun    = "begun"    // the service's method has started but had no effect
	affected = "affected" // the function has had its effect
	recorded = "recorded" // the record is written, but the response is not sent
)

// crash says where the child process kills itself: call and point, such as
// Commit/affected.
type crash string

func crashAt(call, point string) crash { return crash(call + "/" + point) }

func (c crash) here(call, point string) {
	if c == crashAt(call, point) {
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	}
}

// intercept kills before and after the server's own work.
func (c crash) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	call := info.FullMethod[strings.LastIndex(info.FullMethod, "/")+1:]
	c.here(call, arrived)
	answer, err := handle(ctx, req)
	c.here(call, recorded)
	return answer, err
}

// interceptStream does the same for calls that come by CallMany.
func (c crash) interceptStream(server any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	return handle(server, crashingStream{stream, c})
}

type crashingStream struct {
	grpc.ServerStream
	crash crash
}

func (s crashingStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if frame, ok := m.(*participantv1.CallManyRequest); ok {
		for _, c := range frame.GetCalls() {
			s.here(arrived, c.GetPrepare() != nil, c.GetCommit() != nil, c.GetAbort() != nil)
		}
	}
	return err
}

func (s crashingStream) SendMsg(m any) error {
	if frame, ok := m.(*participantv1.CallManyResponse); ok {
		for _, a := range frame.GetAnswers() {
			s.here(recorded, a.GetPrepare() != nil, a.GetCommit() != nil, a.GetAbort() != nil)
		}
	}
	return s.ServerStream.SendMsg(m)
}

func (s crashingStream) here(point string, prepare, commit, abort bool) {
	for call, is := range map[string]bool{"Prepare": prepare, "Commit": commit, "Abort": abort} {
		if is {
			s.crash.here(call, point)
		}
	}
}

// crashingLocal is a Local service that can be killed inside its methods.
type crashingLocal struct {
	tally
	crash crash
}

func (m crashingLocal) Prepare(tx *branch.Tx, b branch.Branch) (branch.Vote, error) {
	m.crash.here("Prepare", begun)
	vote, err := m.tally.Prepare(tx, b)
	m.crash.here("Prepare", affected)
	return vote, err
}

func (m crashingLocal) Commit(tx *branch.Tx, b branch.Branch) error {
	m.crash.here("Commit", begun)
	err := m.tally.Commit(tx, b)
	m.crash.here("Commit", affected)
	return err
}

func (m crashingLocal) Abort(tx *branch.Tx, b branch.Branch) error {
	m.crash.here("Abort", begun)
	err := m.tally.Abort(tx, b)
	m.crash.here("Abort", affected)
	return err
}

// crashingForeign is a Foreign service that can be killed inside its methods.
type crashingForeign struct {
	foreignTally
	crash crash
}

func (m crashingForeign) Prepare(ctx context.Context, b branch.Branch) (branch.Vote, error) {
	m.crash.here("Prepare", begun)
	vote, err := m.foreignTally.Prepare(ctx, b)
	m.crash.here("Prepare", affected)
	return vote, err
}

func (m crashingForeign) Commit(ctx context.Context, b branch.Branch) error {
	m.crash.here("Commit", begun)
	err := m.foreignTally.Commit(ctx, b)
	m.crash.here("Commit", affected)
	return err
}

func (m crashingForeign) Abort(ctx context.Context, b branch.Branch) error {
	m.crash.here("Abort", begun)
	err := m.foreignTally.Abort(ctx, b)
	m.crash.here("Abort", affected)
	return err
}

// site is the directory with a service's files: the server's and, for a Foreign service, the
// external system's.
type site struct{ kind, dir string }

// open creates a server on the site's files. db is the file that holds the service's effects.
func (s site) open(t *testing.T, c crash) (server *branch.Server, db *bbolt.DB, shut func()) {
	t.Helper()
	books := openFile(t, filepath.Join(s.dir, "service.db"))
	db, shut = books, func() { books.Close() }
	var err error
	if s.kind == "local" {
		server, err = branch.NewLocal(books, crashingLocal{crash: c}, branch.Config{})
	} else {
		db = openFile(t, filepath.Join(s.dir, "world.db"))
		shut = func() { books.Close(); db.Close() }
		server, err = branch.NewForeign(books, crashingForeign{foreignTally{db}, c}, branch.Config{})
	}
	if err != nil {
		t.Fatal(err)
	}
	return server, db, shut
}

const childVariable = "BRANCH_TEST_CHILD"

// runChild is the process that gets killed.
func runChild(t *testing.T, spec []string) {
	where := crash(spec[2])
	server, _, _ := site{spec[0], spec[1]}.open(t, where)
	target, _ := serve(t, server, grpc.UnaryInterceptor(where.intercept), grpc.StreamInterceptor(where.interceptStream))
	fmt.Println("listening", target)
	io.Copy(io.Discard, os.Stdin) // This returns when the parent exits, so the child is never orphaned.
}

// startChild runs the service in a process that will kill itself. It returns the service's address
// and a function that waits for the process to die.
func startChild(t *testing.T, s site, c crash) (target string, dead func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestKillNine$")
	cmd.Env = append(os.Environ(), childVariable+"="+s.kind+"|"+s.dir+"|"+string(c))
	cmd.Stderr = os.Stderr
	if _, err := cmd.StdinPipe(); err != nil { // open until this process ends
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill() })
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if addr, ok := strings.CutPrefix(lines.Text(), "listening "); ok {
			return addr, func() {
				err := cmd.Wait()
				if state, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || state.Signal() != syscall.SIGKILL {
					t.Errorf("the child was not killed but ended with %v", err)
				}
			}
		}
	}
	t.Fatalf("the child never listened: %v", lines.Err())
	return "", nil
}

func TestKillNine(t *testing.T) {
	if spec := os.Getenv(childVariable); spec != "" {
		runChild(t, strings.Split(spec, "|"))
		return
	}
	for _, kind := range []string{"local", "foreign"} {
		for _, point := range []string{arrived, begun, affected, recorded} {
			for _, call := range []string{"Prepare", "Commit", "Abort"} {
				t.Run(kind+"/"+call+"/"+point, func(t *testing.T) {
					t.Parallel()
					committed, aborted := effect("committed"), effect("aborted")
					k := kill{site{kind, t.TempDir()}, call, point}
					k.runUntilCrash(t, committed, aborted)
					k.finish(t, committed, aborted)
				})
			}
			t.Run(kind+"/PrepareOfWhatIsAborted/"+point, func(t *testing.T) {
				t.Parallel()
				committed, aborted := effect("committed"), effect("aborted")
				k := kill{site{kind, t.TempDir()}, "Prepare", point}
				k.runUntilCrash(t, aborted, committed)
				k.finish(t, committed, aborted)
			})
		}
	}
}

// kill is one crash scenario.
type kill struct {
	site
	call, point string
}

// runUntilCrash prepares two branches, commits the first and aborts the second, until the process
// dies.
func (k kill) runUntilCrash(t *testing.T, first, second participants.Branch) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	target, dead := startChild(t, k.site, crashAt(k.call, k.point))
	driver := openDriver(t, target)
	defer driver.Close()
	steps := []struct {
		call string
		do   func() error
	}{
		{"Prepare", func() error { _, err := driver.Prepare(ctx, first); return err }},
		{"Prepare", func() error { _, err := driver.Prepare(ctx, second); return err }},
		{"Commit", func() error { return driver.Commit(ctx, first) }},
		{"Abort", func() error { return driver.Abort(ctx, second) }},
	}
	for _, step := range steps {
		err := step.do()
		if err == nil {
			continue
		}
		if step.call != k.call {
			t.Errorf("%s failed, the kill was meant for %s: %v", step.call, k.call, err)
		}
		dead()
		k.checkRecover(t, first, second)
		return
	}
	t.Fatal("nothing failed")
}

// checkRecover checks that Recover lists every branch that may have left an effect, and none that
// is recorded as finished.
func (k kill) checkRecover(t *testing.T, first, second participants.Branch) {
	t.Helper()
	want := map[string]bool{}
	switch k.call {
	case "Prepare":
		want[first.Name()] = k.point == recorded || k.kind == "foreign" && k.point != arrived
	case "Commit":
		want[first.Name()] = k.point != recorded
		want[second.Name()] = true
	case "Abort":
		want[second.Name()] = k.point != recorded
	}
	driver, shut := k.revive(t)
	defer shut()
	open, err := driver.Recover(t.Context(), first.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range []participants.Branch{first, second} {
		listed := slices.ContainsFunc(open, func(o participants.Branch) bool { return o.Name() == b.Name() })
		if listed != want[b.Name()] {
			t.Errorf("after the kill, %s listed: %v, want %v", b.Payload, listed, want[b.Name()])
		}
	}
}

// revive opens the service again, in this process.
func (k kill) revive(t *testing.T) (driver participants.Participant, shut func()) {
	t.Helper()
	server, _, shutFiles := k.open(t, "")
	target, stop := serve(t, server)
	driver = openDriver(t, target)
	return driver, func() {
		driver.Close()
		stop()
		shutFiles()
	}
}

// finish acts as the next leader. It prepares and commits one branch and aborts the other, and then
// checks their effects and that nothing is left prepared or held.
func (k kill) finish(t *testing.T, committed, aborted participants.Branch) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	driver, shut := k.revive(t)
	again := func(b participants.Branch) participants.Branch { b.Epoch = 2; return b }
	if v, err := driver.Prepare(ctx, again(committed)); err != nil || v != participants.Yes() {
		t.Fatalf("prepare by the next leader: %v, %v", v, err)
	}
	if err := driver.Commit(ctx, again(committed)); err != nil {
		t.Fatalf("commit by the next leader: %v", err)
	}
	if err := driver.Abort(ctx, again(aborted)); err != nil {
		t.Fatalf("abort by the next leader: %v", err)
	}
	if v, err := driver.Prepare(ctx, again(aborted)); err != nil || v.Kind != txn.VoteAbort {
		t.Errorf("a late prepare after the abort: %v, %v", v, err)
	}
	if open, err := driver.Recover(ctx, committed.Cluster); err != nil || len(open) != 0 {
		t.Errorf("left prepared: %v, %v", open, err)
	}
	for _, counter := range []string{"committed", "aborted"} { // nothing is held any more
		if v, err := driver.Prepare(ctx, again(effect(counter))); err != nil || v != participants.Yes() {
			t.Errorf("a new branch on %s: %v, %v", counter, v, err)
		}
	}
	shut()
	_, db, shut := k.open(t, "")
	defer shut()
	if n := count(t, db, "committed"); n != 1 {
		t.Errorf("the committed effect is there %d times", n)
	}
	if n := count(t, db, "aborted"); n != 0 {
		t.Errorf("the aborted effect is there %d times", n)
	}
}

func effect(counter string) participants.Branch {
	payload := []byte(counter)
	return participants.Branch{
		Cluster: "c1",
		TxID:    participanttest.NewTxID(1_700_000_000_000_000_000),
		Number:  1,
		Epoch:   1,
		Digest:  txn.NewBranch("service", payload).Digest,
		Payload: payload,
	}
}
