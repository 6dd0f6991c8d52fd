package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// participantProcesses is the number of processes that serve all of the benchmark's participants.
// Two matches the reference figures, and more would only share the same cores.
const participantProcesses = 2

// timeout bounds each step of the startup.
const timeout = 30 * time.Second

// cluster is the system under test: one or more groups of nodes, and their participants. For an
// external cluster it holds only the clients.
type cluster struct {
	proxy       func(name, address string) (string, error) // see localcluster.Config; usually nil
	supervisor  *localcluster.Supervisor                   // nil for an external cluster
	external    *external                                  // nil for a cluster that the benchmark starts
	groups      []*localcluster.Cluster
	participant string           // one participant's address, for measuring a round trip
	ledgers     *ledgers         // nil unless the participants are databases
	clients     []submitter      // for the load
	admins      []*client.Client // one for each group, for all other calls
}

// submitter is a client of a cluster, or of several groups.
type submitter interface {
	Submit(ctx context.Context, t client.Transaction) (client.Result, error)
	Close() error
}

// startCluster starts the nodes and participants, registers the participants, and waits until the
// leader reaches them. The caller must close the cluster even after an error.
func startCluster(ctx context.Context, cfg Config) (*cluster, error) {
	c := &cluster{}
	if len(cfg.Endpoints) > 0 {
		elsewhere := client.Config{Endpoints: cfg.Endpoints, Security: cfg.Security}
		admin, err := client.New(elsewhere)
		if err != nil {
			return c, err
		}
		c.admins = append(c.admins, admin)
		c.external = &external{admin, cfg.Endpoints, cfg.RequestTimeout}
		if err := c.external.check(ctx, cfg.Targets); err != nil {
			return c, err
		}
		return c, c.dial([]client.Config{elsewhere}, cfg.Connections)
	}
	dir, err := newDirectory(cfg.Dir)
	if err != nil {
		return c, err
	}
	if c.supervisor, err = localcluster.New(cfg.Binary, dir); err != nil {
		return c, err
	}
	if err := c.startNodes(cfg); err != nil {
		return c, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := c.assignGroups(ctx); err != nil {
		return c, c.explain(err)
	}
	start := c.startParticipants
	if cfg.Databases() {
		start = c.startDatabases
	}
	if err := start(ctx, cfg); err != nil {
		return c, c.explain(err)
	}
	return c, nil
}

// newDirectory creates a new subdirectory of below, so that a cluster never finds another's data.
// It returns "" if below is empty.
func newDirectory(below string) (string, error) {
	if below == "" {
		return "", nil
	}
	if err := os.MkdirAll(below, 0o755); err != nil {
		return "", err
	}
	return os.MkdirTemp(below, "bench-")
}

// startNodes starts the nodes of all groups and creates the SDK clients.
func (c *cluster) startNodes(cfg Config) (err error) {
	var certs *testcerts.Certificates
	if cfg.TLS {
		if certs, err = c.supervisor.NewCertificates(testcerts.LongLife); err != nil {
			return err
		}
	}
	var groups []client.Config
	for n := range cfg.Groups {
		var prefix string
		if cfg.Groups > 1 {
			prefix = fmt.Sprintf("g%d-", n+1)
		}
		group, err := c.supervisor.StartCluster(localcluster.Config{
			Nodes: cfg.Nodes, Args: cfg.serverArgs(), Prefix: prefix, Profiles: true, Certs: certs, PlainParticipants: true, Proxy: c.proxy,
		})
		if err != nil {
			return err
		}
		c.groups, c.admins = append(c.groups, group), append(c.admins, group.Admin)
		groups = append(groups, group.ClientConfig(certs.Operator()))
	}
	return c.dial(groups, cfg.Connections)
}

// dial makes the load's clients.
func (c *cluster) dial(groups []client.Config, count int) error {
	for range count {
		made, err := newSubmitter(groups)
		if err != nil {
			return err
		}
		c.clients = append(c.clients, made)
	}
	return nil
}

func newSubmitter(groups []client.Config) (submitter, error) {
	if len(groups) == 1 {
		return client.New(groups[0])
	}
	return client.NewGroups(client.GroupsConfig{Clusters: groups})
}

// assignGroups assigns each cluster its group number. It must run before participants are registered.
func (c *cluster) assignGroups(ctx context.Context) error {
	if len(c.admins) == 1 {
		return nil
	}
	for i, admin := range c.admins {
		if err := admin.SetGroup(ctx, client.Group{Number: i + 1, Of: len(c.admins)}); err != nil {
			return err
		}
	}
	return nil
}

// startParticipants starts the participants' processes, and registers every participant
// at one of them.
func (c *cluster) startParticipants(ctx context.Context, cfg Config) error {
	var processes []*localcluster.Participant
	for n := 1; n <= min(participantProcesses, cfg.ParticipantsCount); n++ {
		name := "service-" + strconv.Itoa(n)
		args := []string{"participant", cfg.Participants}
		if cfg.Participants == KV {
			args = append(args, "--path", c.supervisor.Path(name+".db"))
		}
		p, err := c.groups[0].StartParticipant(name, args...)
		if err != nil {
			return err
		}
		processes = append(processes, p)
	}
	c.participant = processes[0].Address()
	for i, name := range names(cfg.ParticipantsCount) {
		registration := processes[i%len(processes)].Registration()
		registration.Name = name
		for _, group := range c.groups {
			if err := group.Register(ctx, registration); err != nil {
				return err
			}
		}
	}
	return nil
}

// explain adds the processes' logs to a startup error.
func (c *cluster) explain(err error) error { return fmt.Errorf("%w\n%s", err, c.supervisor.Logs()) }

// leader returns the status of the first group's leader. It waits if there is none, as during an
// election on an overloaded machine.
func (c *cluster) leader(ctx context.Context) (*decreev1.StatusResponse, error) {
	return leaderOf(ctx, c.admins[0])
}

func leaderOf(ctx context.Context, admin *client.Client) (view *decreev1.StatusResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = localcluster.Await(ctx, "a node to lead", func(ctx context.Context) (bool, error) {
		view, err = admin.Status(ctx)
		return err == nil && view.GetLeader() != "" && view.GetNode() == view.GetLeader(), nil
	})
	return view, err
}

// reading is a snapshot of resource usage and counters.
type reading struct {
	at      time.Time
	leaders []*decreev1.StatusResponse // of the groups; a follower may stand in for an external leader
	process map[string]usage           // by name
	inOrder float64                    // transactions prepared in order; read only if the participants are databases
}

// own is this process's name in a reading.
const own = "bench"

// counters returns the status of the node whose log counters are measured.
func (c *cluster) counters(ctx context.Context, admin *client.Client) (*decreev1.StatusResponse, error) {
	if c.external != nil {
		return c.external.awaitLeader(ctx)
	}
	return leaderOf(ctx, admin)
}

// read samples every process and the leaders' counters.
func (c *cluster) read(ctx context.Context) (reading, error) {
	r := reading{process: map[string]usage{}}
	for _, admin := range c.admins {
		view, err := c.counters(ctx, admin)
		if err != nil {
			return r, err
		}
		r.leaders = append(r.leaders, view)
	}
	var err error
	if c.ledgers != nil {
		for i, server := range c.ledgers.servers {
			r.process[c.ledgers.stores[i].Name()] = usage{cpu: server.ProcessorTime()}
		}
		if r.inOrder, err = c.preparedInOrder(ctx); err != nil {
			return r, err
		}
	}
	r.at = time.Now()
	if r.process[own], err = usageOf(os.Getpid()); err != nil || c.supervisor == nil {
		return r, err
	}
	for _, p := range c.supervisor.Processes() {
		if !p.Alive() {
			continue // killed on purpose
		}
		if r.process[p.Name()], err = usageOf(p.PID()); err != nil {
			return r, err
		}
	}
	return r, nil
}

// roleOf returns a process's role, given the current leaders.
func (c *cluster) roleOf(name string, leaders []string) role {
	isNode := slices.ContainsFunc(c.groups, func(g *localcluster.Cluster) bool {
		return slices.ContainsFunc(g.Nodes, func(n *localcluster.Node) bool { return n.Name() == name })
	})
	switch {
	case name == own:
		return asking
	case slices.Contains(leaders, name):
		return leading
	case isNode:
		return following
	default:
		return participating
	}
}

// close ends clients and processes.
func (c *cluster) close() error {
	var errs []error
	for _, load := range c.clients {
		errs = append(errs, load.Close())
	}
	if c.supervisor != nil {
		return errors.Join(append(errs, c.supervisor.Close())...)
	}
	for _, admin := range c.admins {
		errs = append(errs, admin.Close())
	}
	return errors.Join(errs...)
}
