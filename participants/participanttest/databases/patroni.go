package databases

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// Patroni is three PostgreSQL servers that Patroni manages through one etcd server, all on loopback.
// It starts in strict synchronous mode.
type Patroni struct {
	// Members has the servers by their names in Patroni. "a" is the first leader, and "spare" is
	// never chosen as the leader or the synchronous standby. Kill and Restart apply to a server
	// and its Patroni process together, as if their machine had failed.
	Members map[string]*Server

	patronictl string
}

const patroniFile = "patroni.yml"

// patroniConfig has a short ttl, because a failover waits for it.
const patroniConfig = `
scope: test
name: %[1]s
etcd3: {host: "%[2]s"}
restapi: {listen: "%[3]s", connect_address: "%[3]s"}
watchdog: {mode: "off"}
tags: {nofailover: %[4]t, nosync: %[4]t}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 9
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
      parameters: {max_prepared_transactions: 200, max_connections: 300, wal_keep_size: 1GB}
postgresql:
  listen: "127.0.0.1:%[5]d"
  connect_address: "127.0.0.1:%[5]d"
  data_dir: "%[6]s/data"
  pgpass: "%[6]s/pgpass"
  parameters: {unix_socket_directories: "%[6]s"} # pg_rewind copies the configuration of another member.
  bin_dir: "%[7]s"
  authentication: {superuser: {username: postgres}, replication: {username: postgres}}
`

// PatroniForTest starts a cluster, and returns when its servers accept connections. The test fails
// unless patroni, patronictl and etcd are in PATH.
func PatroniForTest(t TB) *Patroni {
	t.Helper()
	find := func(name string) string {
		path, err := program(name)
		if err != nil {
			t.Fatalf("%v: add the output of scripts/database-programs.sh patroni-4.1 to PATH", err)
		}
		return path
	}
	options := func() Options {
		return Options{Port: int(freeAddress(t).Port()), Settings: map[string]string{"wal_log_hints": "on"}}
	}
	agent, etcd := find("patroni"), etcdForTest(t, find("etcd"))
	first := PrimaryForTest(t, Postgres, options())
	p := &Patroni{patronictl: find("patronictl"), Members: map[string]*Server{
		"a": first, "b": ReplicaForTest(t, first, options()), "spare": ReplicaForTest(t, first, options()),
	}}
	for _, name := range []string{"a", "b", "spare"} {
		s := p.Members[name]
		pg, _ := s.engine.(postgres)
		config := fmt.Sprintf(patroniConfig, name, etcd, freeAddress(t), name == "spare", s.port, s.dir, pg.binDir())
		if err := s.restartUnder(t.Context(), patroniMember{pg, agent}, config); err != nil {
			t.Fatalf("start the Patroni member %s: %v", name, err)
		}
		// Otherwise the next member could win the first election.
		if err := first.await(t.Context(), "Patroni to choose a leader", "SELECT (NOT pg_is_in_recovery())::int"); err != nil {
			t.Fatalf("%v", err)
		}
	}
	return p
}

// Control runs patronictl and returns its output.
func (p *Patroni) Control(ctx context.Context, args ...string) (string, error) {
	config := filepath.Join(p.Members["a"].dir, patroniFile)
	cmd := exec.CommandContext(ctx, p.patronictl, append([]string{"--config-file", config}, args...)...)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = environment(), &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("patronictl %s: %w: %s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), nil
}

// Rebuild replaces a member's data with a base backup of the leader. Use it instead of patronictl
// reinit, which removes the working directory by which the guard finds the Patroni process.
func (p *Patroni) Rebuild(ctx context.Context, member, leader string) error {
	s := p.Members[member]
	if err := s.Stop(ctx); err != nil {
		return err
	}
	if err := errors.Join(s.guard.command("kill"), os.RemoveAll(s.data()), fillStandby(ctx, s, p.Members[leader])); err != nil {
		return err
	}
	return s.Restart(ctx)
}

// restartUnder hands a running server over to Patroni.
func (s *Server) restartUnder(ctx context.Context, member patroniMember, config string) error {
	path := filepath.Join(s.dir, patroniFile)
	if err := errors.Join(s.Stop(ctx), os.WriteFile(path, []byte(config), 0o600), s.account.chown(path)); err != nil {
		return err
	}
	s.engine = member
	return s.Restart(ctx)
}

// patroniMember is the engine of a PostgreSQL server whose process Patroni starts.
type patroniMember struct {
	postgres
	patroni string
}

func (m patroniMember) server(dir string) *exec.Cmd {
	return exec.Command(m.patroni, filepath.Join(dir, patroniFile))
}

// ready takes the postmaster's pid from its file, because the caller knows only Patroni's.
func (m patroniMember) ready(dir string, _ int) bool {
	text, err := os.ReadFile(filepath.Join(dir, "data", "postmaster.pid"))
	if err != nil {
		return false
	}
	first, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(first)
	return err == nil && m.postgres.ready(dir, pid)
}

// etcdForTest starts etcd under a guard and returns its address. Patroni waits until it listens.
func etcdForTest(t TB, path string) string {
	t.Helper()
	must := func(err error) {
		if err != nil {
			t.Fatalf("start etcd: %v", err)
		}
	}
	address, peer := freeAddress(t).String(), "http://"+freeAddress(t).String()
	dir, err := makeDir("", os.TempDir(), account{})
	must(err)
	g, err := startGuard(dir)
	must(err)
	cmd := exec.Command(path, "--name=only", "--initial-cluster=only="+peer, "--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer,
		"--listen-client-urls=http://"+address, "--advertise-client-urls=http://"+address)
	var log strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = filepath.Join(dir, "data"), environment(), &log
	t.Cleanup(func() {
		if err := g.stop(); err != nil {
			t.Errorf("stop etcd: %v", err)
		} else if err := cmd.Wait(); t.Failed() {
			t.Logf("etcd exited (%v), and its log ends with:\n%s", err, log.String()[max(0, log.Len()-logTail):])
		}
	})
	must(os.Mkdir(cmd.Dir, 0o700))
	must(cmd.Start())
	return address
}
