package commands

import (
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// An init system (systemd with Type=notify) must be notified when the node starts serving and no
// earlier, and again when it stops.

func TestSystemdIsNotified(t *testing.T) {
	tier.From(t, tier.CI)
	path := filepath.Join(t.TempDir(), "notify")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	told := func() string {
		t.Helper()
		if err := socket.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		state := make([]byte, 1<<10)
		n, err := socket.Read(state)
		if err != nil {
			t.Fatal(err)
		}
		return string(state[:n])
	}
	t.Setenv("NOTIFY_SOCKET", path)
	node := newSingleNode(t)
	r := start(t, node.args()...)
	if got := told(); !strings.HasPrefix(got, "STATUS=opening ") {
		t.Errorf("before it opens: %q", got)
	}
	if got := told(); !strings.HasPrefix(got, "READY=1\n") {
		t.Errorf("then %q", got)
	}
	if got := run(t, nil, "", "health", "--endpoints", node.grpc); got.exit != cli.ExitOK {
		t.Errorf("it is ready, and does not serve: %s", got.stderr)
	}
	r.stop()
	if got := told(); !strings.HasPrefix(got, "STOPPING=1\n") {
		t.Errorf("when it is stopped: %q", got)
	}
	r.end()
}
