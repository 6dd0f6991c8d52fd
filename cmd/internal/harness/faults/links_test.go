package faults

import (
	"bufio"
	"io"
	"net"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// pair is a forwarding process and an echo process with a proxy between them, and a connection to
// the former. A line comes back only if it passes through the proxy.
type pair struct {
	links *Links
	c     net.Conn
	heard chan string
}

func startPair(t *testing.T) *pair {
	t.Helper()
	s := supervise(t)
	echo, asker := addresses(t, s)
	start(t, s, "echo", "echo", echo)
	poll.Until(t, "the echo", func() bool { return listens(echo) })
	p := &pair{links: NewLinks(s), heard: make(chan string, 16)}
	proxy, err := p.links.Proxy("echo", echo)
	if err != nil {
		t.Fatal(err)
	}
	start(t, s, "ask", "ask", proxy, asker)
	poll.Until(t, "the asker", func() bool { return listens(asker) })
	if p.c, err = net.Dial("tcp", asker); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.c.Close() })
	go func() {
		lines := bufio.NewScanner(p.c)
		for lines.Scan() {
			p.heard <- lines.Text()
		}
		close(p.heard)
	}()
	return p
}

// addresses returns two free addresses.
func addresses(t *testing.T, s *localcluster.Supervisor) (one, other string) {
	t.Helper()
	free, err := ports.Free(2)
	if err != nil {
		t.Fatal(err)
	}
	return free[0], free[1]
}

func listens(address string) bool {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

func (p *pair) say(t *testing.T, line string) {
	t.Helper()
	if _, err := io.WriteString(p.c, line+"\n"); err != nil {
		t.Fatal(err)
	}
}

func (p *pair) hear(t *testing.T, want string) {
	t.Helper()
	select {
	case got := <-p.heard:
		if got != want {
			t.Fatalf("received %q, want %q", got, want)
		}
	case <-time.After(poll.Timeout):
		t.Fatalf("waited in vain for %q", want)
	}
}

// quiet is how long a cut link must stay silent. A response over a working link takes far less.
const quiet = 300 * time.Millisecond

func (p *pair) hearNothing(t *testing.T) {
	t.Helper()
	select {
	case got, open := <-p.heard:
		t.Fatalf("received %q (open: %t) over a link that is cut", got, open)
	case <-time.After(quiet):
	}
}

// Each kind of cut must hold data back, and deliver it later on the same connection.
func TestLinks(t *testing.T) {
	tier.From(t, tier.CI)
	needs(t, "links", support(t).Links)
	for name, cut := range map[string]func(l *Links) Undo{
		"requests": func(l *Links) Undo { return l.Cut("ask", "echo") },
		"answers":  func(l *Links) Undo { return l.Cut("echo", "ask") },
		"pair":     func(l *Links) Undo { return l.CutPair("ask", "echo") },
		"isolated": func(l *Links) Undo { return l.Isolate("echo") },
		"mute":     func(l *Links) Undo { return l.Mute("ask") },
		"deaf":     func(l *Links) Undo { return l.Deafen("ask", "echo") },
		"twice":    func(l *Links) Undo { return All(l.Isolate("echo"), l.Isolate("ask")) },
	} {
		t.Run(name, func(t *testing.T) {
			p := startPair(t)
			p.say(t, "one")
			p.hear(t, "one")
			undo := cut(p.links)
			p.say(t, "two")
			p.hearNothing(t)
			undoTwice(t, undo)
			p.hear(t, "two")
			p.say(t, "three")
			p.hear(t, "three")
		})
	}
}

// A link heals only when its last cut is undone, and cuts of other links do not affect it.
func TestOverlappingCuts(t *testing.T) {
	needs(t, "links", support(t).Links)
	p := startPair(t)
	elsewhere := p.links.Isolate("echo", "somebody else")
	p.say(t, "one")
	p.hear(t, "one")
	first, second := p.links.Isolate("echo"), p.links.CutPair("ask", "echo")
	undoTwice(t, first)
	p.say(t, "two")
	p.hearNothing(t)
	undoTwice(t, second)
	p.hear(t, "two")
	undoTwice(t, elsewhere)
}

// A new connection over a cut link must be served when the link heals. One from another process is
// served immediately.
func TestNewConnectionHangs(t *testing.T) {
	needs(t, "links", support(t).Links)
	s := supervise(t)
	echo, asker := addresses(t, s)
	start(t, s, "echo", "echo", echo)
	poll.Until(t, "the echo", func() bool { return listens(echo) })
	links := NewLinks(s)
	proxy, err := links.Proxy("echo", echo)
	if err != nil {
		t.Fatal(err)
	}
	ask := start(t, s, "ask", "ask", proxy, asker)
	undo := links.Isolate("ask")
	if err := ask.Restart(); err != nil { // it dials only now
		t.Fatal(err)
	}
	poll.Until(t, "the asker", func() bool { return listens(asker) })
	talk := func(address string) (heard chan string) {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		io.WriteString(c, "hello\n")
		heard = make(chan string, 1)
		go func() {
			line, _ := bufio.NewReader(c).ReadString('\n')
			heard <- line
		}()
		return heard
	}
	p := &pair{heard: talk(asker)}
	(&pair{heard: talk(proxy)}).hear(t, "hello\n")
	p.hearNothing(t)
	undoTwice(t, undo)
	p.hear(t, "hello\n")
}
