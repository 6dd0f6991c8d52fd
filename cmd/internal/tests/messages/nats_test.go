package messages

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// natsCluster is three NATS servers with a stream that has a replica on each.
type natsCluster struct {
	t         testing.TB
	byName    map[string]*brokers.Server
	addresses []string
}

func startNATS(t testing.TB, via route) broker {
	n := &natsCluster{t: t, byName: map[string]*brokers.Server{}}
	for i, server := range brokers.ReplicatedNATS(t) {
		n.byName[strconv.Itoa(i)] = server
		n.addresses = append(n.addresses, via(server.Address))
	}
	n.retry("the stream to be created", func(js jetstream.JetStream) error {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: destination, Subjects: []string{destination}, Replicas: len(n.byName)})
		return err
	})
	n.awaitReplicas()
	return n
}

func (n *natsCluster) settings() map[string]any { return servers(n.addresses...) }

func (n *natsCluster) dial() (jetstream.JetStream, error) {
	conn, err := nats.Connect(strings.Join(n.addresses, ","), nats.NoReconnect()) // A reconnection could bypass the route.
	if err != nil {
		return nil, err
	}
	return jetstream.New(conn)
}

// retry calls f on a new connection until it succeeds. JetStream fails requests during elections.
func (n *natsCluster) retry(description string, f func(jetstream.JetStream) error) {
	n.t.Helper()
	poll.NoError(n.t, description, func() error {
		js, err := n.dial()
		if err != nil {
			return err
		}
		defer js.Conn().Close()
		return f(js)
	})
}

// awaitReplicas waits until every replica of the stream is current, and returns its leader. It restarts a
// replica that stays behind, because NATS 2.10 may never catch it up.
func (n *natsCluster) awaitReplicas() (leader *brokers.Server) {
	since := time.Now()
	n.retry("the stream's replicas", func(js jetstream.JetStream) error {
		stream, err := js.Stream(n.t.Context(), destination)
		if err != nil {
			return err
		}
		group := stream.CachedInfo().Cluster
		if group == nil || group.Leader == "" {
			return errors.New("the stream has no leader")
		}
		for _, replica := range group.Replicas {
			if !replica.Current {
				if server := n.byName[replica.Name]; server != nil && time.Since(since) > poll.Timeout/4 {
					n.t.Logf("restarting the replica %+v", *replica)
					server.Kill()
					server.Start()
					since = time.Now()
				}
				return fmt.Errorf("%s is not current", replica.Name)
			}
		}
		leader = n.byName[group.Leader]
		return nil
	})
	return leader
}

// The restart does not wait for the replica to catch up. NATS 2.10 sometimes leaves a killed replica
// behind, and the other two are a quorum. Only another kill needs all three.
func (n *natsCluster) kill() func() {
	leader := n.awaitReplicas()
	leader.Kill()
	return leader.Start
}

// read asks the stream's leader for each message. A consumer could be placed on another replica.
func (n *natsCluster) read(ctx context.Context) (all []received) {
	next := uint64(1)
	n.retry("the stream's messages", func(js jetstream.JetStream) error {
		stream, err := js.Stream(ctx, destination)
		if err != nil {
			return err
		}
		for ; next <= stream.CachedInfo().State.LastSeq; next++ {
			m, err := stream.GetMsg(ctx, next)
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				continue // The audit fails if this gap was a message.
			} else if err != nil {
				return err
			}
			all = append(all, received{m.Header.Get("Message-Key"), m.Header.Get("Message-Sequence"), m.Data})
		}
		return nil
	})
	return all
}

func (n *natsCluster) connect() publisher {
	js, err := n.dial()
	must(n.t, err)
	n.t.Cleanup(js.Conn().Close)
	return func(id, key string, body []byte) func() error {
		ack, err := js.PublishMsgAsync(&nats.Msg{Subject: destination, Header: nats.Header{"Message-Key": {key}}, Data: body}, jetstream.WithMsgID(id))
		return func() error {
			if err != nil {
				return err
			}
			select {
			case <-ack.Ok():
				return nil
			case err := <-ack.Err():
				return err
			}
		}
	}
}
