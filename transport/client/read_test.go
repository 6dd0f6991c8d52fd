package client_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestListPages(t *testing.T) {
	_, c := cluster(t, 1)
	var got []string
	for tx, err := range c.List(soon(t), client.Filter{}) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, tx.GetTxid())
	}
	if strings.Join(got, " ") != "x xx xxx" {
		t.Errorf("got %v", got)
	}
	for range c.List(t.Context(), client.Filter{}) {
		break // The caller may stop iterating early.
	}
}

// This test runs in virtual time, and the leader has a higher latency than its followers.
func TestFirstReadGoesToTheLeader(t *testing.T) {
	tier.From(t, tier.CI)
	for timeout, elected := range map[time.Duration]bool{time.Minute: true, time.Second: false, 200 * time.Millisecond: false} {
		synctest.Test(t, func(t *testing.T) {
			const leader = "n2:1"
			var endpoints []string
			listeners, dial := listenInMemory(t, 3)
			for _, l := range listeners {
				n := &node{}
				n.serve(l)
				defer n.grpc.Stop()
				n.lead(elected && n.addr == leader)
				endpoints = append(endpoints, n.addr)
			}
			dialer := grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
				if address == leader {
					select {
					case <-time.After(100 * time.Millisecond):
					case <-ctx.Done():
						return nil, ctx.Err()
					}
				}
				return dial(ctx, address)
			})
			for range 20 {
				c, err := client.New(client.Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{dialer}})
				if err != nil {
					t.Fatal(err)
				}
				st, err := c.Status(within(t, timeout))
				if err != nil || elected && st.GetNode() != leader {
					t.Errorf("elected %v: answered by %q, %v", elected, st.GetNode(), err)
				}
				c.Close()
			}
		})
	}
}

func TestWatchOfOneTransactionResumes(t *testing.T) {
	nodes, c := cluster(t, 1)
	cut := status.Error(codes.Unavailable, "cut")
	nodes[0].script(answer(cut), answer(cut))
	n := 0
	for tx, err := range c.Watch(soon(t), "t") {
		if err != nil || tx.GetState() != decreev1.State_STATE_COMMITTED {
			t.Fatal(tx, err)
		}
		n++
	}
	if n != 1 {
		t.Errorf("%d events", n)
	}
	// A watch of all transactions is not resumed, because it would silently miss events.
	nodes[0].script(answer(cut))
	for _, err := range c.Watch(soon(t), "") {
		if !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("got %v", err)
		}
	}
	for range c.Watch(soon(t), "t") {
		break
	}
}

func TestNodeStatus(t *testing.T) {
	nodes, c := cluster(t, 2)
	for _, n := range nodes {
		st, err := c.NodeStatus(soon(t), n.addr)
		if err != nil || st.GetNode() != n.addr {
			t.Error(st, err)
		}
	}
	if _, err := c.NodeStatus(t.Context(), "elsewhere:1"); err == nil {
		t.Error("NodeStatus succeeded for an unknown endpoint")
	}
}
