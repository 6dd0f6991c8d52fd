// Package testcluster builds decree's programs and runs clusters of them that end with a test. It also
// prints progress for decree-lab, and makes clients that do not retry.
//
//	c := testcluster.Start(t, testcluster.Binary(t, testcluster.Decree, testcluster.Release), localcluster.Config{})
//	testcluster.StartKV(t, c, "bank-a", "bank-b")
//	leader, epoch := testcluster.NextLeader(t, c, 0, nil)
//	err := leader.Kill()
//	testcluster.NextLeader(t, c, epoch, leader)
//
// A function that takes a TB fails the test after an error, or after it has waited for poll.Timeout,
// so it must be called from the test's goroutine. Code without a test uses package localcluster directly.
package testcluster

import (
	"context"
	"errors"
	"os/exec"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// TB is a subset of testing.TB. decree-lab uses this package too, and must not import testing.
type TB interface {
	poll.TB
	Cleanup(func())
	Failed() bool
	Fatal(args ...any)
	Error(args ...any)
	Log(args ...any)
}

func must(t TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// bounded returns a context that only detects a hang. It is not derived from the test's context,
// which has already ended in a cleanup function.
func bounded() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), poll.Timeout)
}

// Supervise returns a supervisor for a program. Its processes and its directory end with the test, and
// their logs are printed if the test has failed.
func Supervise(t TB, program string) *localcluster.Supervisor {
	t.Helper()
	s, err := localcluster.New(program, "")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Logs())
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// Start starts a cluster under a new supervisor. It waits until the nodes listen, but not until one leads.
func Start(t TB, binary string, cfg localcluster.Config) *localcluster.Cluster {
	t.Helper()
	c, err := Supervise(t, binary).StartCluster(cfg)
	must(t, err)
	return c
}

// Leader waits until a node leads.
func Leader(t TB, c *localcluster.Cluster) *localcluster.Node {
	t.Helper()
	leader, _ := NextLeader(t, c, 0, nil)
	return leader
}

// NextLeader waits until a node other than except leads in an epoch past after.
func NextLeader(t TB, c *localcluster.Cluster, after uint64, except *localcluster.Node) (_ *localcluster.Node, epoch uint64) {
	t.Helper()
	ctx, cancel := bounded()
	defer cancel()
	leader, epoch, err := c.AwaitLeader(ctx, after, except)
	must(t, err)
	return leader, epoch
}

// StartKV starts and registers a "decree participant kv" for each name.
func StartKV(t TB, c *localcluster.Cluster, names ...string) map[string]*localcluster.Participant {
	t.Helper()
	ctx, cancel := bounded()
	defer cancel()
	started := map[string]*localcluster.Participant{}
	for _, name := range names {
		p, err := c.StartParticipant(name, "participant", "kv", "--path", c.Path(name+".db"))
		must(t, err)
		must(t, c.Register(ctx, p.Registration()))
		started[name] = p
	}
	return started
}

// Registration returns a participant's registration with the given settings.
func Registration(t TB, name, driver string, settings map[string]any) *decreev1.Participant {
	t.Helper()
	config, err := structpb.NewStruct(settings)
	must(t, err)
	return &decreev1.Participant{Name: name, Driver: driver, Config: config}
}

// Register registers a participant, and retries unless the request is invalid. The check of a
// registration can time out on a busy machine, and a cluster's level rises only after its first election.
func Register(t TB, c *localcluster.Cluster, name, driver string, settings map[string]any) {
	t.Helper()
	registration := Registration(t, name, driver, settings)
	ctx, cancel := bounded()
	defer cancel()
	poll.NoError(t, "the registration of "+name, func() error {
		_, err := c.Admin.PutParticipant(ctx, registration)
		if errors.Is(err, client.ErrInvalidRequest) {
			t.Fatal(err)
		}
		return err
	})
}

// Command returns a command that finds the cluster in DECREE_ENDPOINTS, and inherits none of the user's settings.
func Command(ctx context.Context, c *localcluster.Cluster, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(localcluster.Environment(), "DECREE_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
	return cmd
}

// MustBeOver fails the test if the command line of any running process contains dir.
func MustBeOver(t TB, dir string) {
	t.Helper()
	processes, err := exec.Command("ps", "-e", "-o", "args=").Output()
	must(t, err)
	for line := range strings.Lines(string(processes)) {
		if strings.Contains(line, dir) {
			t.Fatal("still runs: " + line)
		}
	}
}
