package e2e

// These fixtures run three "decree server" and two "decree participant kv" processes on loopback. The
// binary has failpoints, so that a test can hold a node at a protocol step.

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// hangTimeout bounds a wait for an event. It only detects a hang.
const hangTimeout = poll.Timeout

// build returns the binary of cmd/decree with a build tag, which is "failpoints" or empty.
func build(t testing.TB, tag string) string {
	t.Helper()
	tier.From(t, tier.CI)
	variant, known := map[string]testcluster.Variant{"": testcluster.Release, "failpoints": testcluster.Failpoints}[tag]
	if !known {
		t.Fatalf("no variant of decree has the build tag %q", tag)
	}
	return testcluster.Binary(t, testcluster.Decree, variant)
}

// builds has the binaries of earlier releases, by commit.
var builds = struct {
	sync.Mutex
	dir  string
	done map[string]string
}{done: map[string]string{}}

// testCluster is a cluster with two participants, bank-a and bank-b, and the test that
// uses it.
type testCluster struct {
	*localcluster.Cluster
	t     testing.TB // the running test or subtest
	banks map[string]*localcluster.Participant
}

// startCluster starts three nodes that can be held.
func startCluster(t testing.TB) *testCluster {
	t.Helper()
	return startClusterOf(t, localcluster.Config{})
}

// startSecuredCluster is startClusterOf with TLS, for the tests that follow the operator's manual.
// Commands in this process authenticate with an operator's token. Client is an operator too,
// because these tests also use it to register and check participants. It sets environment variables,
// so the test cannot be parallel.
func startSecuredCluster(t testing.TB, cfg localcluster.Config) *testCluster {
	t.Helper()
	token, line := access.NewToken(certs.Identity{Role: certs.Operator, Name: "ada"})
	cfg.Access, cfg.PlainParticipants = []string{line}, true
	c := startClusterOf(t, cfg)
	c.Client = c.Admin
	t.Setenv("DECREE_CA", c.Operator().CA)
	t.Setenv("DECREE_TOKEN", token)
	return c
}

// steadyLeader has the flags for a test that fails if the leader changes unasked. With the default
// timeouts, a stall of half a second deposes the leader or fails a transfer. Each election takes
// as long as these timeouts, so they cannot be as long as hangTimeout.
var steadyLeader = []string{"--heartbeat-timeout", "3s", "--election-timeout", "3s", "--leader-lease", "3s"}

// startClusterOf starts a cluster that runs until the test ends. The default binary has failpoints.
func startClusterOf(t testing.TB, cfg localcluster.Config) *testCluster {
	t.Helper()
	return startClusterFrom(t, build(t, "failpoints"), cfg)
}

// startClusterFrom is startClusterOf with another binary with failpoints, such as a release's.
func startClusterFrom(t testing.TB, binary string, cfg localcluster.Config) *testCluster {
	t.Helper()
	c := &testCluster{t: t}
	s := testcluster.Supervise(t, binary)
	if cfg.Binary == "" {
		env := cfg.Env
		cfg.Env = func(id string) (all []string) {
			if env != nil {
				all = env(id)
			}
			dir := s.Path(id + "-failpoints")
			c.must(os.MkdirAll(dir, 0o755))
			return append(all, "DECREE_FAILPOINT_DIR="+dir)
		}
	}
	var err error
	c.Cluster, err = s.StartCluster(cfg)
	c.must(err)
	c.banks = testcluster.StartKV(t, c.Cluster, "bank-a", "bank-b")
	return c
}

func (c *testCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// await is poll.Until for a condition that makes calls. Their context ends when the wait does.
func (c *testCluster) await(what string, holds func(context.Context) bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), poll.Timeout)
	defer cancel()
	poll.Until(c.t, what, func() bool { return holds(ctx) })
}

// failpoint returns the path of the file that makes a node stop when it next reaches a protocol step.
// The node then waits while the same path with the suffix .hit exists.
func (c *testCluster) failpoint(n *localcluster.Node, step string) string {
	return filepath.Join(c.Path(n.Name()+"-failpoints"), step)
}

// hold makes a node stop when it next reaches a step.
func (c *testCluster) hold(n *localcluster.Node, step string) {
	c.t.Helper()
	c.must(os.WriteFile(c.failpoint(n, step), nil, 0o644))
}

// awaitHeld waits until a node has stopped at a step.
func (c *testCluster) awaitHeld(n *localcluster.Node, step string) {
	c.t.Helper()
	c.await(n.Name()+" to be held "+step, func(context.Context) bool {
		_, err := os.Stat(c.failpoint(n, step+".hit"))
		return err == nil
	})
}

// holdAll makes every node stop when it next reaches a step. A test that needs the leader there cannot
// pick it in advance, because a busy machine may cause an election at any time.
func (c *testCluster) holdAll(step string) {
	c.t.Helper()
	for _, n := range c.Nodes {
		c.hold(n, step)
	}
}

// awaitAnyHeld returns the first node that is held at a step.
func (c *testCluster) awaitAnyHeld(step string) (held *localcluster.Node) {
	c.t.Helper()
	c.await("a node to be held "+step, func(context.Context) bool {
		for _, n := range c.Nodes {
			if _, err := os.Stat(c.failpoint(n, step+".hit")); err == nil {
				held = n
				return true
			}
		}
		return false
	})
	return held
}

// releaseAll undoes holdAll.
func (c *testCluster) releaseAll(step string) {
	for _, n := range c.Nodes {
		c.release(n, step)
	}
}

// pause stops a process and waits until all of its threads have stopped. Until the kernel schedules
// the thread that receives the signal, the others can still answer requests.
func (c *testCluster) pause(p *localcluster.Process) {
	c.t.Helper()
	c.must(p.Pause())
	c.await(p.Name()+" to be paused", func(context.Context) bool {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.PID()))
		c.must(err)
		return !slices.ContainsFunc(threads, func(path string) bool {
			status, err := os.ReadFile(path)
			return err != nil || !strings.Contains(string(status), "State:\tT")
		})
	})
}

// release undoes hold, whether or not the node has reached the step.
func (c *testCluster) release(n *localcluster.Node, step string) {
	os.Remove(c.failpoint(n, step))
	os.Remove(c.failpoint(n, step+".hit"))
}

// leader waits until a node other than except leads in an epoch past after.
func (c *testCluster) leader(after uint64, except *localcluster.Node) (*localcluster.Node, uint64) {
	c.t.Helper()
	return testcluster.NextLeader(c.t, c.Cluster, after, except)
}

// log returns a process's output so far.
func (c *testCluster) log(p *localcluster.Process) string {
	c.t.Helper()
	text, err := p.Log()
	c.must(err)
	return text
}
