package proxy

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// connect returns both ends of a new connection through a network.
func connect(t *testing.T, n *Network) (client, server net.Conn) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if client, err = net.Dial("tcp", n.Route(listener.Addr().String())); err != nil {
		t.Fatal(err)
	}
	if server, err = listener.Accept(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []net.Conn{client, server} {
		c.SetDeadline(time.Now().Add(poll.Timeout))
		t.Cleanup(func() { c.Close() })
	}
	return client, server
}

// wantRest reads a connection to its end.
func wantRest(t *testing.T, c net.Conn, want string) {
	t.Helper()
	if got, err := io.ReadAll(c); string(got) != want || err != nil {
		t.Errorf("received %q, %v, want %q", got, err, want)
	}
}

func wantOpen(t *testing.T, from, to net.Conn) {
	t.Helper()
	io.WriteString(from, "x")
	if _, err := to.Read(make([]byte, 1)); err != nil {
		t.Fatalf("the connection carries no data: %v", err)
	}
}

func TestFilterDecidesWhatArrives(t *testing.T) {
	for action, want := range map[Action]string{Forward: "abc", Drop: "ac", Silence: "a", Close: "a"} {
		for _, request := range []bool{true, false} {
			n := New(t)
			filtered := make(chan struct{}, 3)
			n.SetFilter(func(_ context.Context, c Chunk) Action {
				if c.Request != request {
					return Forward
				}
				filtered <- struct{}{}
				if string(c.Data) == "b" && c.Conn == 1 {
					return action
				}
				return Forward
			})
			from, to := connect(t, n)
			if !request {
				from, to = to, from
			}
			for _, text := range []string{"a", "b"} {
				io.WriteString(from, text)
				<-filtered
			}
			if action != Close {
				wantOpen(t, to, from)
				io.WriteString(from, "c")
				from.Close()
			}
			wantRest(t, to, want)
		}
	}
}

func TestRefusingAffectsNewConnectionsAndCutAffectsOpenOnes(t *testing.T) {
	n := New(t)
	client, server := connect(t, n)
	wantOpen(t, client, server)

	n.SetRefusing(true)
	refused, _ := connect(t, n)
	wantRest(t, refused, "")
	wantOpen(t, client, server)

	n.SetRefusing(false)
	n.Cut()
	wantRest(t, client, "")
	wantRest(t, server, "")
	client, server = connect(t, n)
	wantOpen(t, client, server)
}

func TestDelayedRequestArrivesAfterItsClientHasClosed(t *testing.T) {
	n := New(t)
	n.SetDelay(20 * time.Millisecond)
	client, server := connect(t, n)
	io.WriteString(client, "last")
	client.Close()
	wantRest(t, server, "last")
}
