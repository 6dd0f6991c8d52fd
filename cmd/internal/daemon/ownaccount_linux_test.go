package daemon

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// asOrdinaryUser gives a socket to an ordinary user if the test runs as root, whom every node trusts.
func asOrdinaryUser(_, _ string, c syscall.RawConn) (err error) {
	if os.Geteuid() == 0 {
		c.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), 65534, 65534) })
	}
	return err
}

func TestRaftPortConnectsOnlyTheNodesAccount(t *testing.T) {
	own, err := newOwnAccountNetwork(hclog.NewNullLogger())
	if err != nil {
		t.Skip("this kernel does not reveal the owners of sockets:", err)
	}
	if own.uid == 0 {
		own.uid = 65534
	}
	other := own
	other.uid++
	config := net.ListenConfig{Control: asOrdinaryUser}
	config.SetMultipathTCP(false) // The kernel reports the owner of a subflow, which a later chown does not change.
	for _, address := range []string{"127.0.0.1:0", "127.0.0.2:0", "[::1]:0"} {
		t.Run(address, func(t *testing.T) {
			peer, err := config.Listen(t.Context(), "tcp", address)
			if err != nil {
				t.Skip(err)
			}
			defer peer.Close()
			if conn, err := own.Dial(t.Context(), peer.Addr().String()); err != nil || conn.Close() != nil {
				t.Errorf("dial the same account: %v", err)
			}
			if _, err := other.Dial(t.Context(), peer.Addr().String()); err == nil || !strings.Contains(err.Error(), "another account") {
				t.Errorf("dial another account: %v", err)
			}
			if !accepts(t, own, address) || accepts(t, other, address) {
				t.Error("the listener must accept its own account, and no other")
			}
		})
	}
}

// accepts reports whether a listener of the network accepts an ordinary user's connection.
func accepts(t *testing.T, n ownAccountNetwork, address string) bool {
	l, err := n.Listen(address)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			io.WriteString(conn, "accepted")
			conn.Close()
		}
	}()
	conn, err := (&net.Dialer{Control: asOrdinaryUser}).Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	got, _ := io.ReadAll(conn)
	return string(got) == "accepted"
}

func TestClosedSocketHasNoOwner(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := socketOwner(l.Addr().(*net.TCPAddr), nil); err != nil {
		t.Skip("this kernel does not reveal the owners of sockets:", err)
	}
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	if uid, err := socketOwner(conn.LocalAddr().(*net.TCPAddr), l.Addr().(*net.TCPAddr)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got the user %d, %v", uid, err)
	}
}
