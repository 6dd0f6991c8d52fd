package mysql

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/participanttest/proxy"
)

// A multiplexing proxy would spread a branch over several sessions. Registration rejects it before
// writing anything, and an open participant logs it.
func TestMultiplexingProxyIsRefused(t *testing.T) {
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	through := "root@unix(" + proxy.Multiplexer(t, socketOf(t, server)) + ")/" + b.database
	mustBeUnfit(t, b.registration(t, through, ""), "a proxy spreads", "point the DSN directly at the server")
	if n := b.number(t, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name LIKE 'decree%'"); n != 0 {
		t.Errorf("%d tables were made", n)
	}
	logged := make(chan string, 1)
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Error, Output: lines(logged)})
	p, err := (Driver{}).Open(t.Context(), b.registered(t, through, ""), log)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close() // cannot fail
	select {
	case line := <-logged:
		if !strings.Contains(line, "a proxy spreads") {
			t.Errorf("the log says %q", line)
		}
	case <-callContext(t).Done():
		t.Error("the log says nothing")
	}
}

// lines is a log writer that drops lines once the channel is full.
type lines chan string

func (l lines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}
