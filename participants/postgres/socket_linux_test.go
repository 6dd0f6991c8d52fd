package postgres

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

func TestKeepaliveParametersReachTheSocket(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	options := func(parameters string) (values [5]int) {
		t.Helper()
		cc, err := parseDSN("host=127.0.0.1 user=bob " + parameters)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := cc.DialFunc(t.Context(), "tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		raw, err := conn.(*net.TCPConn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		err = raw.Control(func(fd uintptr) {
			values[0], _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE)
			for i, option := range []int{unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL, unix.TCP_KEEPCNT, unix.TCP_USER_TIMEOUT} {
				values[i+1], _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, option)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		return values
	}
	if got, want := options("keepalives_idle=31 keepalives_interval=12 keepalives_count=4 tcp_user_timeout=5000"), [5]int{1, 31, 12, 4, 5000}; got != want {
		t.Errorf("the connection has %v, want %v", got, want)
	}
	if got := options("keepalives=0"); got[0] != 0 {
		t.Error("keepalives=0 did not turn off keepalives")
	}
}
