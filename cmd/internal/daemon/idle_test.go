package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// closesConnections reports whether a port is open, and closes a new connection within a second.
func closesConnections(address string) bool {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return false
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Second))
	_, err = conn.Read(make([]byte, 1))
	return errors.Is(err, io.EOF)
}

// restart starts a stopped member again, without waiting for it.
func (m *member) restart(o Options) {
	<-m.ended
	ctx, stop := context.WithCancel(context.Background())
	m.stop = stop
	go func() {
		d, err := Open(ctx, m.cfg, o)
		if err == nil {
			err = d.Run(ctx)
		}
		m.ended <- err
	}()
}

func TestARemovedNodeIsIdleUntilItRestartsAndRejoins(t *testing.T) {
	tier.From(t, tier.CI)
	var options Options
	members := startMembers(t, func(cfg *config.Server, o *Options) {
		cfg.AutoAdmit, cfg.HTTPAddr, options = true, ports.ForTest(t), *o
	})
	m := members[2]
	poll.Until(t, "the node is ready", func() bool { return m.daemon.readiness.check() == nil })
	c := connect(t, members[:2], client.Security{})
	poll.Until(t, "the node is idle", func() bool {
		c.RemoveNode(t.Context(), m.id)
		return closesConnections(m.cfg.GRPCAddr)
	})
	awaitAnswer(t, m.cfg.HTTPAddr, "/healthz", http.StatusOK, "removed")
	awaitAnswer(t, m.cfg.HTTPAddr, "/readyz", http.StatusServiceUnavailable, "shutting down")
	if len(m.ended) > 0 {
		t.Fatal("the node has exited")
	}
	if err := m.end(t); err != nil {
		t.Fatal(err)
	}
	m.restart(options)
	poll.Until(t, "the node votes again", func() bool {
		all := members[0].daemon.node.Cluster.Status().Members
		return len(all) == 3 && all[2].Voter
	})
	poll.Until(t, "the audit log has the admission", func() bool {
		last, _ := members[0].daemon.node.Machine.Trail(0, 0, 1)
		return len(last) == 1 && last[0].Action == "add node" && last[0].Target == m.id
	})
}

func TestAnEmptyNodeTurnsClientsAwayUntilItIsAdmitted(t *testing.T) {
	tier.From(t, tier.CI)
	var options Options
	empty := t.TempDir()
	members := startMembers(t, func(_ *config.Server, o *Options) { options = *o })
	m := members[2]
	if err := m.end(t); err != nil {
		t.Fatal(err)
	}
	m.cfg.DataDir = empty
	m.restart(options)
	poll.Until(t, "the node closes connections", func() bool { return closesConnections(m.cfg.GRPCAddr) })
	c := connect(t, members, client.Security{})
	poll.Until(t, "the node is added", func() bool {
		err := c.AddNode(t.Context(), m.id, m.cfg.RaftAddr)
		return err == nil || errors.Is(err, client.ErrAlreadyMember)
	})
	if _, err := connect(t, members[2:], client.Security{}).Participants(t.Context()); err != nil {
		t.Errorf("a call to the admitted node: %v", err)
	}
}
