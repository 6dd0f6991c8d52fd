// Shop implements `make shop`. It checks out orders across two databases, a payment provider and a
// broker while killing these and the leader, and then compares the records of all four. The example
// code is in transport/examples/shop. This program only runs it and injects the faults.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

const (
	clerks = 4 // programs that check out at the same time
	items  = 20
	// timeout bounds a run with the default number of orders.
	timeout = 10 * time.Minute
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s := &shop{out: testcluster.NewConsole(os.Stdout, 5)}
	flag.IntVar(&s.orders, "orders", 200, "number of `orders`")
	flag.IntVar(&s.kills, "kills", 8, "number of `processes` to kill, rotating through the leader, the provider, a database and the broker")
	flag.StringVar(&s.binary, "decree", "bin/decree", "decree `binary` that the nodes run")
	flag.StringVar(&s.example, "example", "transport/examples/shop", "the example's `directory`")
	flag.Parse()
	if err := s.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "shop:", err)
		os.Exit(1)
	}
}

// shop is one run.
type shop struct {
	orders, kills   int
	binary, example string
	out             *testcluster.Console

	cluster             *localcluster.Cluster
	services            []*localcluster.Process // the payment provider and the broker
	postgres            *databases.Server
	stock               *databases.Server // MariaDB or MySQL
	payments, warehouse string            // their addresses
	config              string            // the participants' file, with the addresses of this run
	answered            chan struct{}     // holds a token for each answer

	mu       sync.Mutex
	reported map[string]string // the outcome that clients received for each order
}

func (s *shop) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %s", timeout))
	defer cancel()
	s.reported, s.answered = map[string]string{}, make(chan struct{}, 2*s.orders)
	nodes, err := localcluster.New(s.binary, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, nodes.Close()) }()
	if err := s.openDatabases(ctx, nodes); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.postgres.Close(), s.stock.Close()) }()
	if err := s.openServices(ctx, nodes); err != nil {
		return err
	}
	if err := s.openCluster(ctx, nodes); err != nil {
		return err
	}
	began := time.Now()
	if err := s.sell(ctx); err != nil {
		return err
	}
	s.out.Say("%d orders were answered in %s", s.orders, time.Since(began).Round(time.Second))
	if err := s.settle(ctx); err != nil {
		return err
	}
	return s.audit(ctx)
}

func (s *shop) openDatabases(ctx context.Context, nodes *localcluster.Supervisor) (err error) {
	engine := databases.MariaDB
	if !databases.Installed(engine) {
		engine = databases.MySQL
	}
	s.out.Say("starting PostgreSQL and %s", engine)
	if s.postgres, err = databases.Start(ctx, databases.Postgres, databases.Options{}); err != nil {
		return err
	}
	if s.stock, err = databases.Start(ctx, engine, databases.Options{}); err != nil {
		return errors.Join(err, s.postgres.Close())
	}
	stock := "CREATE TABLE stock (item VARCHAR(20) PRIMARY KEY, quantity INT NOT NULL); CREATE TABLE taken (number VARCHAR(20) PRIMARY KEY, item VARCHAR(20), quantity INT);"
	for i := range items {
		stock += fmt.Sprintf("INSERT INTO stock VALUES ('item-%d', %d);", i, s.orders/5)
	}
	return errors.Join(
		s.postgres.Create(ctx, "shop"),
		s.postgres.Exec(ctx, "shop", "CREATE TABLE orders (id bigserial PRIMARY KEY, number text UNIQUE, item text, cents int)"),
		s.stock.Create(ctx, "shop"),
		s.stock.Exec(ctx, "shop", stock),
	)
}

// openServices starts the payment provider and the broker.
func (s *shop) openServices(ctx context.Context, nodes *localcluster.Supervisor) error {
	addresses, err := ports.Free(2)
	if err != nil {
		return err
	}
	provider, err := filepath.Abs(filepath.Join(s.example, "provider.py"))
	if err != nil {
		return err
	}
	text, err := os.ReadFile(filepath.Join(s.example, "participants.yaml"))
	if err != nil {
		return err
	}
	s.payments, s.warehouse = addresses[0], addresses[1]
	s.config = strings.NewReplacer("127.0.0.1:8080", s.payments, "127.0.0.1:4222", s.warehouse).Replace(string(text))
	_, paymentsPort, _ := strings.Cut(s.payments, ":")
	_, natsPort, _ := strings.Cut(s.warehouse, ":")
	for _, service := range [][]string{
		{"the provider", "python3", provider, paymentsPort, nodes.Path("payments.db")},
		{"the broker", "nats-server", "--jetstream", "--store_dir", nodes.Path("nats"), "--addr", "127.0.0.1", "--port", natsPort},
	} {
		program, err := exec.LookPath(service[1])
		if err != nil {
			return fmt.Errorf("%s is missing: run make shop to install it", service[1])
		}
		supervisor, err := localcluster.New(program, "")
		if err != nil {
			return err
		}
		nodes.OnClose(supervisor.Close)
		process, err := supervisor.Start(service[0], service[2:]...)
		if err != nil {
			return err
		}
		s.services = append(s.services, process)
	}
	return s.openStream(ctx)
}

func (s *shop) openCluster(ctx context.Context, nodes *localcluster.Supervisor) (err error) {
	s.out.Say("starting three nodes")
	dsns := []string{"ORDERS_DSN=" + s.postgres.DSN("shop"), "STOCK_DSN=" + s.stock.DSN("shop")}
	if s.cluster, err = nodes.StartCluster(localcluster.Config{Env: func(string) []string { return dsns }}); err != nil {
		return err
	}
	if _, _, err := s.cluster.AwaitLeader(ctx, 0, nil); err != nil {
		return err
	}
	s.out.Say("decree participant apply -f participants.yaml")
	apply := exec.CommandContext(ctx, s.binary, "participant", "apply", "-f", "-", "--endpoints", strings.Join(s.cluster.Endpoints(), ","))
	apply.Stdin = strings.NewReader(s.config)
	out, err := apply.CombinedOutput()
	for line := range strings.Lines(string(out)) {
		s.out.Say("  %s", strings.TrimSpace(line))
	}
	return err
}

// sell checks out the orders while processes are killed one at a time.
func (s *shop) sell(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.out.Say("%d clients in Python and Node check out %d orders, every third one twice", clerks, s.orders)
	numbers := make(chan int)
	var work sync.WaitGroup
	for i := range clerks {
		client := []string{"python3", "checkout.py"}
		if i%2 == 1 {
			client = []string{"node", "checkout.mjs"}
		}
		work.Go(func() {
			if err := s.clerk(ctx, numbers, client[0], client[1]); err != nil {
				cancel(err)
			}
		})
	}
	killed := make(chan error, 1)
	go func() { killed <- s.kill(ctx) }()
	for n := range s.orders {
		for range 1 + (n+2)%3/2 {
			select {
			case numbers <- n:
			case <-ctx.Done():
			}
		}
	}
	close(numbers)
	work.Wait()
	if err := context.Cause(ctx); err != nil {
		return errors.Join(err, <-killed)
	}
	return <-killed
}

// clerk runs one client program and feeds it orders.
func (s *shop) clerk(ctx context.Context, numbers <-chan int, language, client string) error {
	command := exec.CommandContext(ctx, language, filepath.Join(s.example, client))
	for _, i := range rand.Perm(len(s.cluster.Nodes)) {
		command.Args = append(command.Args, "http://"+s.cluster.Nodes[i].HTTP)
	}
	command.Stderr = os.Stderr
	in, err := command.StdinPipe()
	if err != nil {
		return err
	}
	out, err := command.StdoutPipe()
	if err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}
	answers := bufio.NewReader(out)
	for n := range numbers {
		if _, err := fmt.Fprintf(in, "order-%d item-%d %d %d\n", n, n%items, 1+n%9, 200*(1+n%9)+n%10*6000); err != nil {
			return errors.Join(err, command.Wait())
		}
		line, err := answers.ReadString('\n')
		if err != nil {
			return errors.Join(err, command.Wait())
		}
		if err := s.note(strings.TrimSpace(line)); err != nil {
			return err
		}
	}
	return errors.Join(in.Close(), command.Wait())
}

// note records an order's outcome. Repeated requests must return the same one.
func (s *shop) note(line string) error {
	number, reported, _ := strings.Cut(line, " ")
	s.mu.Lock()
	defer s.mu.Unlock()
	if before, again := s.reported[number]; again && before != reported {
		return fmt.Errorf("%s was reported as %q, and then as %q", number, before, reported)
	}
	s.reported[number] = reported
	s.answered <- struct{}{}
	return nil
}

// kill kills and restarts one process at a time, evenly spread over the orders.
func (s *shop) kill(ctx context.Context) error {
	for n := range s.kills {
		for range s.orders / (s.kills + 1) {
			select {
			case <-s.answered:
			case <-ctx.Done():
				return nil
			}
		}
		var err error
		switch n % 4 {
		case 0:
			err = s.killLeader(ctx)
		case 2:
			s.out.Say("kill -9: %s", s.stock.Engine())
			if err = s.stock.Kill(); err == nil {
				err = s.stock.Restart(ctx)
			}
		default:
			p := s.services[n%4/2]
			s.out.Say("kill -9 %d (%s)", p.PID(), p.Name())
			if err = p.Kill(); err == nil {
				err = p.Start()
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *shop) killLeader(ctx context.Context) error {
	leader, epoch, err := s.cluster.AwaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	s.out.Say("kill -9 %d (the leader, %s)", leader.PID(), leader.Name())
	if err := leader.Kill(); err != nil {
		return err
	}
	next, _, err := s.cluster.AwaitLeader(ctx, epoch, leader)
	if err != nil {
		return err
	}
	s.out.Say("%s is the leader", next.Name())
	return leader.Start()
}

// settle waits until every decision has been delivered.
func (s *shop) settle(ctx context.Context) error {
	return localcluster.Await(ctx, "every decision to be delivered", func(ctx context.Context) (bool, error) {
		return s.cluster.Unsettled(ctx) == "", nil
	})
}
