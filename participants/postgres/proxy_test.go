package postgres

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest"
)

// proxy listens on a new Unix socket in front of the server's, and returns the new socket's directory. For each
// client it runs up and down, which copy the two directions until the connection closes.
func proxy(t testing.TB, server string, up, down func(to io.Writer, from io.Reader)) (dir string) {
	t.Helper()
	p := participanttest.NewProxyFunc(t, "unix", server, func(_ context.Context, client, upstream net.Conn) {
		go func() {
			up(upstream, client)
			upstream.Close()
		}()
		down(client, upstream)
	})
	return filepath.Dir(p.Addr())
}

func forward(to io.Writer, from io.Reader) {
	io.Copy(to, from)
}

// rewriteBackendPID forwards the server's messages but announces a different process ID, as poolers do.
func rewriteBackendPID(client io.Writer, server io.Reader) {
	header := make([]byte, 5)
	for {
		if _, err := io.ReadFull(server, header); err != nil {
			return
		}
		body := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		if _, err := io.ReadFull(server, body); err != nil {
			return
		}
		if header[0] == 'K' { // BackendKeyData
			binary.BigEndian.PutUint32(body, binary.BigEndian.Uint32(body)+1)
		}
		if _, err := client.Write(append(header[:5:5], body...)); err != nil {
			return
		}
	}
}

// loginOnly forwards the startup message and discards the rest, so the server appears to hang after the login.
func loginOnly(server io.Writer, client io.Reader) {
	startup := make([]byte, 8192)
	n, _ := client.Read(startup)
	server.Write(startup[:n])
	forward(io.Discard, client)
}
