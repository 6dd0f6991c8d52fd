package localcluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/transport/client"
)

// Config configures a cluster. The zero value gives three nodes on free ports, without TLS.
type Config struct {
	Nodes  int      // 0 means 3, the fewest that survive the loss of one
	Port   int      // the base port to use if its ports are free; see UsualPort
	Prefix string   // for node IDs, to distinguish several clusters
	Binary string   // overrides the supervisor's binary for the nodes
	Args   []string // additional arguments for every node
	// Env returns a node's additional environment variables as NAME=value. It may be nil.
	Env func(id string) []string
	// DataDir returns a node's data directory. If it is nil, the directory is named after the node.
	DataDir func(id string) string
	// Proxy returns the address that others dial to reach a node or participant. If it is nil, they
	// connect directly. It is called twice for a node: for Raft and for forwarded requests.
	Proxy func(name, address string) (string, error)
	// Profiles makes nodes and participants serve profiles. See Process.Profiles.
	Profiles bool
	// Certs enables mutual TLS for nodes, participants and clients. It may be nil.
	Certs *testcerts.Certificates
	// Access has the lines of the nodes' access file, such as a token's. Tokens require TLS, so
	// StartCluster creates certificates if Certs is nil.
	Access []string
	// PlainParticipants disables TLS for participants even if Certs is set.
	PlainParticipants bool
}

// UsualPort is the base of the CLI's default endpoints, so a cluster there can be inspected without
// flags. The gRPC ports start at UsualPort+1. The HTTP ports are 100 higher, and the Raft ports 200
// higher.
const UsualPort = 7100

// Cluster is a set of nodes and the clients connected to them.
type Cluster struct {
	*Supervisor
	Nodes    []*Node
	Admin    *client.Client // has the operator role
	Client   *client.Client // for running transactions
	cfg      Config
	operator client.Security
}

// Node is one `decree server`.
type Node struct {
	*Process
	Endpoint string // its gRPC address
	HTTP     string // its HTTP address
	Raft     string
}

// StartCluster starts the nodes n1, n2 and so on. It waits until they listen, but not until one
// leads. With an error, Close ends what was started.
func (s *Supervisor) StartCluster(cfg Config) (*Cluster, error) {
	if cfg.Nodes == 0 {
		cfg.Nodes = 3
	}
	c := &Cluster{Supervisor: s, cfg: cfg}
	if err := c.writeAccess(); err != nil {
		return nil, err
	}
	c.operator = c.cfg.Certs.Operator()
	addresses, err := s.nodeAddresses(cfg, ports.Check)
	if err != nil {
		return nil, err
	}
	var peers []string
	for i, at := range addresses {
		raft, err := c.proxied(c.nodeID(i), at.Raft)
		if err != nil {
			return nil, err
		}
		peers = append(peers, c.nodeID(i)+"="+raft)
	}
	for i, at := range addresses {
		if err := c.startNode(c.nodeID(i), at, "--peers", strings.Join(peers, ",")); err != nil {
			return nil, err
		}
	}
	if c.Admin, err = c.Dial(c.Operator()); err != nil {
		return nil, err
	}
	c.Client, err = c.Dial(c.Application())
	return c, err
}

// Attach connects to nodes that something else runs, so they cannot be started or stopped. Each node
// is named after its endpoint.
func (s *Supervisor) Attach(endpoints []string, operator, application client.Security) (c *Cluster, err error) {
	c = &Cluster{Supervisor: s, operator: operator}
	for _, endpoint := range endpoints {
		c.Nodes = append(c.Nodes, &Node{Process: &Process{name: endpoint}, Endpoint: endpoint})
	}
	if c.Admin, err = c.Dial(operator); err != nil {
		return nil, err
	}
	c.Client, err = c.Dial(application)
	return c, err
}

// writeAccess creates the access file and the certificates that Config.Access asks for.
func (c *Cluster) writeAccess() (err error) {
	if len(c.cfg.Access) == 0 {
		return nil
	}
	if c.cfg.Certs == nil {
		if c.cfg.Certs, err = c.NewCertificates(testcerts.LongLife); err != nil {
			return err
		}
	}
	file := c.Path(c.cfg.Prefix + "access")
	c.cfg.Args = slices.Concat(c.cfg.Args, []string{"--access-file", file})
	return os.WriteFile(file, []byte(strings.Join(c.cfg.Access, "\n")+"\n"), 0o600)
}

// Operator returns the certificate of Admin and the CA that it trusts. It is zero without TLS.
func (c *Cluster) Operator() client.Security { return c.operator }

// Application returns the certificate of Client in a cluster from StartCluster. It is zero without TLS.
func (c *Cluster) Application() client.Security { return c.cfg.Certs.Client() }

func (c *Cluster) nodeID(i int) string { return fmt.Sprintf("%sn%d", c.cfg.Prefix, i+1) }

// nodeAddresses returns the addresses that belong to cfg.Port, or free ones if another supervisor
// has claimed that port or check finds one of them in use.
func (s *Supervisor) nodeAddresses(cfg Config, check func(address string) error) ([]Node, error) {
	var all []Node
	usual := cfg.Port != 0 && s.claim(cfg.Port)
	for n := cfg.Port + 1; n <= cfg.Port+cfg.Nodes; n++ {
		at := Node{Endpoint: loopback(n), HTTP: loopback(n + 100), Raft: loopback(n + 200)}
		usual = usual && errors.Join(check(at.Endpoint), check(at.HTTP), check(at.Raft)) == nil
		all = append(all, at)
	}
	if usual {
		return all, nil
	}
	free, err := ports.Free(3 * cfg.Nodes)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i] = Node{Endpoint: free[3*i], HTTP: free[3*i+1], Raft: free[3*i+2]}
	}
	return all, nil
}

// claim holds a UDP port until Close, as package ports does. Without it, two clusters that start
// together would both find the same TCP ports free, as would one that starts during a restart.
func (s *Supervisor) claim(port int) bool {
	socket, err := net.ListenPacket("udp", loopback(port))
	if err == nil {
		s.OnClose(socket.Close)
	}
	return err == nil
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// AddNode starts one more node, with an empty directory, and has it admitted. It repeats
// the call until the node votes, because catching up can take longer than one call may.
func (c *Cluster) AddNode(ctx context.Context, id string) (*Node, error) {
	at, err := c.nodeAddresses(Config{Nodes: 1}, ports.Check)
	if err != nil {
		return nil, err
	}
	if err := c.startNode(id, at[0], "--join"); err != nil {
		return nil, err
	}
	n := c.Nodes[len(c.Nodes)-1]
	return n, Await(ctx, id+" to be a member", func(ctx context.Context) (bool, error) {
		if !n.Alive() {
			return false, fmt.Errorf("node %s exited while it was joining", id)
		}
		// A call that timed out may have succeeded.
		err := c.Admin.AddNode(ctx, id, n.Raft)
		return err == nil || errors.Is(err, client.ErrAlreadyMember), nil
	})
}

func (c *Cluster) startNode(id string, at Node, args ...string) error {
	files, err := c.cfg.Certs.Node(id)
	if err != nil {
		return err
	}
	var env []string
	if files.CA != "" {
		env = append(env, "DECREE_TLS_CA="+files.CA, "DECREE_TLS_CERT="+files.Certificate, "DECREE_TLS_KEY="+files.Key)
	}
	if c.cfg.Env != nil {
		env = append(env, c.cfg.Env(id)...)
	}
	data := c.Path(id)
	if c.cfg.DataDir != nil {
		data = c.cfg.DataDir(id)
	}
	args = append([]string{
		"server", "--node-id", id, "--data-dir", data, "--raft-addr", at.Raft, "--grpc-addr", at.Endpoint, "--http-addr", at.HTTP,
	}, args...)
	if forward, err := c.proxied(id, at.Endpoint); err != nil {
		return err
	} else if forward != at.Endpoint {
		args = append(args, "--grpc-advertise", forward)
	}
	at.Process, err = c.startProfiled(&Process{name: id, binary: c.cfg.Binary, args: append(args, c.cfg.Args...), env: env, listen: at.HTTP})
	if err != nil {
		return err
	}
	c.Nodes = append(c.Nodes, &at)
	return nil
}

// startProfiled starts a process, with an operator port if Config.Profiles is set.
func (c *Cluster) startProfiled(p *Process) (*Process, error) {
	if c.cfg.Profiles {
		free, err := ports.Free(1)
		if err != nil {
			return nil, err
		}
		p.profiles = free[0]
		p.args = append(p.args, "--operator-addr", p.profiles)
	}
	return c.start(p)
}

// proxied returns the address that others dial to reach the named process.
func (c *Cluster) proxied(name, address string) (string, error) {
	if c.cfg.Proxy == nil {
		return address, nil
	}
	return c.cfg.Proxy(name, address)
}

// ClientConfig returns the configuration for a client of all nodes.
func (c *Cluster) ClientConfig(as client.Security) client.Config {
	return client.Config{Endpoints: c.Endpoints(), Security: as}
}

// Dial makes one more client of all nodes. Close closes it.
func (c *Cluster) Dial(as client.Security) (*client.Client, error) {
	made, err := client.New(c.ClientConfig(as))
	if err == nil {
		c.OnClose(made.Close)
	}
	return made, err
}

// DialNode returns an operator client for a single node. The caller must close it.
func (c *Cluster) DialNode(n *Node) (*client.Client, error) {
	return client.New(client.Config{Endpoints: []string{n.Endpoint}, Security: c.operator})
}

// Endpoints are the nodes' gRPC addresses.
func (c *Cluster) Endpoints() []string {
	var all []string
	for _, n := range c.Nodes {
		all = append(all, n.Endpoint)
	}
	return all
}

// Others returns all nodes except the given one, in order.
func (c *Cluster) Others(than *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Node) bool { return n == than })
}

// ID is the cluster's own id, by which participants know it. It waits for a leader.
func (c *Cluster) ID(ctx context.Context) (string, error) {
	status, err := c.Admin.Status(ctx)
	if err == nil && status.GetCluster() == "" {
		err = errors.New("the cluster has no id yet")
	}
	return status.GetCluster(), err
}
