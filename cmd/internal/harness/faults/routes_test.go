package faults

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestWrongRoutesLastUntilTheyAreUndone(t *testing.T) {
	tier.From(t, tier.CI)
	s := supervise(t)
	right, wrong := addresses(t, s)
	start(t, s, "right", "echo", right)
	start(t, s, "wrong", "echo", wrong)
	poll.Until(t, "the echoes", func() bool { return listens(right) && listens(wrong) })
	links, route := NewLinks(s), Route{outside, right, wrong}
	proxy, err := links.Proxy("right", right)
	if err != nil {
		t.Fatal(err)
	}
	works := func(c net.Conn) bool {
		_, err := io.WriteString(c, "\n")
		_, readErr := c.Read(make([]byte, 1))
		return errors.Join(err, readErr) == nil
	}
	dial := func(want Route) net.Conn {
		t.Helper()
		links.ResetArrived()
		c, err := net.Dial("tcp", proxy)
		if err != nil || c.SetDeadline(time.Now().Add(poll.Timeout)) != nil || !works(c) || links.Arrived(want) != 1 {
			t.Fatalf("the connection did not take %v: %v", want, err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	for keeps, fault := range map[bool]func(...Route) Undo{true: links.Redirect, false: links.Misroute} {
		existing := dial(route.usual())
		undo := fault(route)
		misled := dial(route)
		if works(existing) != keeps {
			t.Errorf("the existing connection works: %t, want %t", !keeps, keeps)
		}
		if err := undo(); err != nil || works(misled) {
			t.Errorf("the wrong connection outlived the undo: %v", err)
		}
	}
}
