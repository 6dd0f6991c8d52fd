// Package brokers starts real message brokers and an object store for tests. They listen on loopback, keep
// their data in the test's temporary directory, and can be killed and restarted.
package brokers

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// Server is a broker that belongs to one test.
type Server struct {
	// Address is host:port, the same after each start.
	Address string

	t       testing.TB
	command func() *exec.Cmd
	control func(arguments []string) *exec.Cmd // RabbitMQ only
	guard   *exec.Cmd
	alive   io.Closer // closing it kills the server, which also happens if this process dies
	output  transcript.Buffer
}

// guardScript runs a server until its standard input ends.
const guardScript = `"$@" </dev/null & read -r _; kill -9 $!; wait`

// rabbitScript is guardScript for RabbitMQ. It also manages epmd, Erlang's port mapper, which would
// otherwise outlive the server.
const rabbitScript = `epmd -port "$ERL_EPMD_PORT" -address 127.0.0.1 </dev/null & epmd=$!
"$@" </dev/null & read -r _; kill -9 $! $epmd; wait`

// NATS starts a NATS server with JetStream. settings are lines of its configuration.
func NATS(t testing.TB, settings string) *Server {
	t.Helper()
	return startNATS(t, find(t, "nats-server", "nats-2"), settings)
}

// ReplicatedNATS starts a cluster of three NATS servers, each named for its index. They have version
// 2.10, whose acknowledgements need the most care, unless there is a nats-server on the PATH.
// They do not advertise each other, because a client could then bypass a test's proxy.
func ReplicatedNATS(t testing.TB) []*Server {
	t.Helper()
	program := find(t, "nats-server", "nats-2.10")
	routes := []string{ports.ForTest(t), ports.ForTest(t), ports.ForTest(t)}
	var servers []*Server
	for i, own := range routes {
		servers = append(servers, startNATS(t, program, fmt.Sprintf(
			`server_name: "%d", cluster: {name: test, no_advertise: true, listen: %q, routes: ["nats://%s", "nats://%s"]}`,
			i, own, routes[(i+1)%3], routes[(i+2)%3])))
	}
	awaitJetStreamCluster(t, servers)
	return servers
}

// awaitJetStreamCluster waits until the servers can hold a stream with three replicas. Servers that
// start together can have their routes and still never hear from the leader, or never count as peers
// for placement. So they are restarted, one at a time, if it takes much longer than an election.
func awaitJetStreamCluster(t testing.TB, servers []*Server) {
	t.Helper()
	const restartAfter = 15 * time.Second
	started, restarts := time.Now(), 0
	poll.NoError(t, "the servers to form a JetStream cluster", func() error {
		err := placeReplicatedStream(servers[0].Address)
		for _, s := range servers { // Two servers are enough to create the stream.
			if err == nil && !strings.Contains(s.output.String(), "metadata leader") {
				err = fmt.Errorf("the server at %s has not heard from the leader", s.Address)
			}
		}
		if err != nil && time.Since(started) > restartAfter {
			s := servers[restarts%len(servers)]
			s.Kill()
			s.Start()
			started, restarts = time.Now(), restarts+1
		}
		return err
	})
}

// placeReplicatedStream creates a stream with three replicas, and deletes it again.
func placeReplicatedStream(address string) error {
	conn, err := nats.Connect("nats://" + address)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := conn.JetStream(nats.MaxWait(2 * time.Second))
	if err != nil {
		return err
	}
	if _, err := js.AddStream(&nats.StreamConfig{Name: "PROBE", Replicas: 3}); err != nil {
		return err
	}
	return js.DeleteStream("PROBE")
}

func startNATS(t testing.TB, program, settings string) *Server {
	t.Helper()
	dir := t.TempDir()
	s := &Server{t: t, Address: ports.ForTest(t)}
	config := write(t, dir, "nats.conf",
		fmt.Sprintf("listen: %q\njetstream: {store_dir: %q}\n%s\n", s.Address, filepath.Join(dir, "data"), settings))
	s.command = func() *exec.Cmd { return exec.Command("/bin/sh", "-c", guardScript, "guard", program, "-c", config) }
	s.begin()
	return s
}

// RabbitMQ starts a RabbitMQ server, which takes some seconds.
func RabbitMQ(t testing.TB) *Server {
	t.Helper()
	return RabbitMQWith(t, "")
}

// RabbitMQWith is RabbitMQ with more lines of configuration and with plugins.
func RabbitMQWith(t testing.TB, settings string, plugins ...string) *Server {
	t.Helper()
	program, err := filepath.EvalSymlinks(find(t, "rabbitmq-server", "rabbitmq-4"))
	if err != nil {
		t.Fatal(err)
	}
	// The package's wrapper is in the same directory as the real server script.
	program = filepath.Join(filepath.Dir(program), "rabbitmq-server")
	dir := t.TempDir()
	s := &Server{t: t, Address: ports.ForTest(t)}
	port := func() string {
		_, port, _ := net.SplitHostPort(ports.ForTest(t))
		return port
	}
	environment := []string{
		"PATH=" + filepath.Join(filepath.Dir(program), "../../../bin") + ":" + os.Getenv("PATH"),
		"HOME=" + dir,
		"ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT=" + port(),
		"RABBITMQ_CONF_ENV_FILE=/dev/null",
		"RABBITMQ_CONFIG_FILE=" + write(t, dir, "rabbitmq.conf", "listeners.tcp.1 = "+s.Address+"\n"+settings+"\n"),
		"RABBITMQ_DIST_PORT=" + port(),
		"RABBITMQ_ENABLED_PLUGINS_FILE=" + write(t, dir, "plugins", "["+strings.Join(plugins, ",")+"].\n"),
		"RABBITMQ_FEATURE_FLAGS_FILE=" + filepath.Join(dir, "features"),
		"RABBITMQ_LOGS=-", "RABBITMQ_LOG_BASE=" + dir, "RABBITMQ_MNESIA_BASE=" + filepath.Join(dir, "data"),
		"RABBITMQ_NODENAME=decree@localhost",
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1}",
		"RUNNING_UNDER_SYSTEMD=true", // Makes the script exec the server, so that a kill reaches it.
	}
	s.command = func() *exec.Cmd {
		cmd := exec.Command("/bin/sh", "-c", rabbitScript, "guard", program)
		cmd.Env = environment
		return cmd
	}
	s.control = func(arguments []string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(filepath.Dir(program), "rabbitmqctl"), arguments...)
		own := port()
		cmd.Env = append([]string{
			"LANG=C.UTF-8", "RABBITMQ_CTL_DIST_PORT_MIN=" + own, "RABBITMQ_CTL_DIST_PORT_MAX=" + own,
			"RABBITMQ_CTL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1}",
		}, environment...)
		return cmd
	}
	s.begin()
	return s
}

// Control runs rabbitmqctl against a RabbitMQ server, which takes about a second.
func (s *Server) Control(arguments ...string) {
	s.t.Helper()
	if output, err := s.control(arguments).CombinedOutput(); err != nil {
		s.t.Fatalf("rabbitmqctl %v: %v\n%s", arguments, err, output)
	}
}

// SyncDeclarations writes a RabbitMQ server's queues and bindings to its disk. Call it before Kill:
// RabbitMQ buffers them, and would otherwise forget a durable queue that was just declared.
func (s *Server) SyncDeclarations() {
	s.t.Helper()
	s.Control("eval", "catch mnesia:sync_log().") // newer servers do not run Mnesia
}

func write(t testing.TB, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// begin starts the server for the first time and registers its cleanup.
func (s *Server) begin() {
	t := s.t
	t.Helper()
	t.Cleanup(func() {
		if s.guard != nil {
			s.Kill()
		}
		if t.Failed() {
			t.Logf("the broker has said:\n%s", s.output.String())
		}
	})
	s.Start()
}

// Start starts the server, also after Kill, and waits until it takes connections.
func (s *Server) Start() {
	s.t.Helper()
	cmd := s.command()
	cmd.Stdout, cmd.Stderr = &s.output, &s.output
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.guard, s.alive = cmd, stdin
	poll.NoError(s.t, "the broker to accept connections", func() error {
		conn, err := net.DialTimeout("tcp", s.Address, time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// Kill sends the server SIGKILL and waits for it to exit.
func (s *Server) Kill() {
	s.t.Helper()
	s.alive.Close()
	var exit *exec.ExitError
	if err := s.guard.Wait(); err != nil && !errors.As(err, &exit) {
		s.t.Errorf("kill the broker: %v", err)
	}
	s.guard = nil
}

// find returns the path of a program from PATH or from scripts/database-programs.sh. If the program
// is missing, the test fails, or is skipped under -short.
func find(t testing.TB, program, server string) string {
	t.Helper()
	if path, err := exec.LookPath(program); err == nil {
		return path
	}
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/decree-tx/decree").Output()
	if err != nil {
		t.Fatalf("find the module: %v", err)
	}
	script := filepath.Join(strings.TrimSpace(string(root)), "scripts", "database-programs.sh")
	out, err := exec.Command(script, server).CombinedOutput()
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	if err != nil {
		if testing.Short() {
			t.Skipf("no %s: %s", program, out)
		}
		t.Fatalf("no %s: install it, or leave the test out with -short: %s", program, out)
	}
	return filepath.Join(lines[len(lines)-1], program)
}
