package participanttest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"testing"
)

// echo starts a server that echoes each line, and also sends the line to the returned channel.
func echo(t *testing.T, network string) (address string, heard <-chan string) {
	where := "127.0.0.1:0"
	if network == "unix" {
		where = filepath.Join(t.TempDir(), "echo")
	}
	l, err := net.Listen(network, where)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	lines := make(chan string, 100)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for r := bufio.NewReader(c); ; {
					line, err := r.ReadString('\n')
					if err != nil {
						return
					}
					lines <- line
					fmt.Fprint(c, line) // the client may have gone
				}
			}()
		}
	}()
	return l.Addr().String(), lines
}

func TestProxyForwardsUntilCut(t *testing.T) {
	for _, network := range []string{"unix", "tcp"} {
		t.Run(network, func(t *testing.T) {
			address, heard := echo(t, network)
			w := NewProxy(t, network, address)
			dial := func() (say func(string), read func() (string, error)) {
				c, err := net.Dial(network, w.Addr())
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { c.Close() })
				r := bufio.NewReader(c)
				return func(line string) { fmt.Fprintln(c, line) }, func() (string, error) { return r.ReadString('\n') }
			}
			echoed := func(say func(string), read func() (string, error)) {
				t.Helper()
				say("hello")
				if got, err := read(); got != "hello\n" || err != nil {
					t.Fatalf("received %q, %v, want an echo", got, err)
				}
				if got := <-heard; got != "hello\n" {
					t.Fatalf("the resource received %q", got)
				}
			}
			cut := func(read func() (string, error)) {
				t.Helper()
				if got, err := read(); got != "" || err == nil {
					t.Fatalf("received %q, %v, want a cut connection", got, err)
				}
			}

			say, read := dial()
			echoed(say, read)

			w.CutAt("stop here", false)
			echoed(say, read)
			say("now stop here")
			cut(read)

			say, read = dial()
			echoed(say, read) // The resource receives this line, and not the dropped one.
			w.CutAt("stop here", true)
			say("now stop here")
			cut(read)
			if got := <-heard; got != "now stop here\n" {
				t.Fatalf("the resource received %q, want the last request", got)
			}

			say, read = dial()
			echoed(say, read)
			say("stop here") // CutAt applies only once.
			if _, err := read(); err != nil {
				t.Fatal(err)
			}
			w.Cut()
			cut(read)
		})
	}
}

func TestProxyCloseCancelsHandlerAndWaitsForIt(t *testing.T) {
	address, _ := echo(t, "unix")
	returned := false
	p := NewProxyFunc(t, "unix", address, func(ctx context.Context, client, resource net.Conn) {
		fmt.Fprintln(resource, "injected")
		io.Copy(client, resource)
		<-ctx.Done()
		returned = true
	})
	c, err := net.Dial("unix", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r := bufio.NewReader(c)
	if got, err := r.ReadString('\n'); got != "injected\n" {
		t.Fatalf("read %q, %v, want the handler's line", got, err)
	}
	p.Close()
	if !returned {
		t.Error("Close returned before the handler")
	}
	if _, err := r.ReadByte(); err == nil {
		t.Error("the client's connection is still open")
	}
	if c, err := net.Dial("unix", p.Addr()); err == nil {
		c.Close()
		t.Error("the proxy accepted a connection after Close")
	}
}
