package messages

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// binary is the path of decree. It is set once by TestMain.
var binary string

func TestMain(m *testing.M) { os.Exit(testcluster.Main(&binary, m.Run)) }

const (
	// destination is the name of the subject, queue or topic, and of the broker's participant.
	destination = "events"
	// window is the most unacknowledged messages that a direct publisher has. It is the default of
	// the NATS client, and about as many as decree allows.
	window = 4000
)

// A broker is a running message broker that has a durable destination. Its methods must be called
// from the test's goroutine.
type broker interface {
	// settings returns the registration's settings.
	settings() map[string]any
	// kill sends SIGKILL to the process that accepts the destination's messages. The function that
	// it returns starts the process again and waits until it accepts connections.
	kill() (restart func())
	// read returns all stored messages. Those with the same key are in the broker's order.
	read(ctx context.Context) []received
	// connect returns a publisher that uses the client library directly.
	connect() publisher
}

// A publisher starts to publish a message, and returns a function that waits for the
// acknowledgement. It is safe for concurrent use.
type publisher func(id, key string, body []byte) (wait func() error)

// received is a message as a consumer sees it.
type received struct {
	key, sequence string // sequence is the Message-Sequence header
	body          []byte
}

// A route returns the address at which clients reach a server that listens on the given address.
type route func(address string) string

func direct(address string) string { return address }

var drivers = []struct {
	name  string
	start func(testing.TB, route) broker
}{{"rabbitmq", startRabbitMQ}, {"nats", startNATS}, {"kafka", startKafka}}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// cluster is three decree nodes with default settings.
type cluster struct {
	*localcluster.Cluster
	t testing.TB
}

// startCluster starts the nodes and registers the broker.
func startCluster(t testing.TB, driver string, b broker) cluster {
	t.Helper()
	c := cluster{testcluster.Start(t, binary, localcluster.Config{}), t}
	testcluster.Register(t, c.Cluster, destination, driver, b.settings())
	return c
}

// servers returns the settings that name a broker's addresses.
func servers(addresses ...string) map[string]any {
	var list []any
	for _, address := range addresses {
		list = append(list, address)
	}
	return map[string]any{"servers": list}
}

func (c cluster) leader() *localcluster.Node { return testcluster.Leader(c.t, c.Cluster) }

// awaitBacklog waits until the leader has at most limit unfinished transactions, and returns how
// many it has.
func (c cluster) awaitBacklog(limit int) (unfinished int) {
	c.t.Helper()
	leader := c.leader()
	poll.NoError(c.t, fmt.Sprintf("at most %d unfinished transactions", limit), func() error {
		status, err := c.Status(c.t.Context(), leader)
		if unfinished = int(status.GetUnfinished()); err == nil && unfinished > limit {
			return fmt.Errorf("%d are unfinished", unfinished)
		}
		return err
	})
	return unfinished
}
