package postgres

import (
	"encoding/binary"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
)

// proxy stands before a server's socket and returns the directory of its own. For each
// client it begins both ways of passing on what is said; each ends with its connection.
func proxy(t testing.TB, server string, up, down func(to io.Writer, from io.Reader)) (dir string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "proxy-") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("unix", filepath.Join(dir, filepath.Base(server)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		listener.Close()  //nolint:errcheck // the test is over
		os.RemoveAll(dir) //nolint:errcheck // nothing follows from it
	})
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			upstream, err := net.Dial("unix", server)
			if err != nil {
				client.Close() //nolint:errcheck // the client sees that nobody is there
				continue
			}
			go func() {
				up(upstream, client)
				upstream.Close() //nolint:errcheck // nothing was lost
			}()
			go func() {
				down(client, upstream)
				client.Close() //nolint:errcheck // the same
			}()
		}
	}()
	return dir
}

func forward(to io.Writer, from io.Reader) {
	io.Copy(to, from) //nolint:errcheck // it ends with the connection
}

// renumber passes on a server's messages and gives each client the number of another
// process than the server's, as poolers do.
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

// loginOnly lets a client log in and nothing more: it is neither answered nor refused.
func loginOnly(server io.Writer, client io.Reader) {
	startup := make([]byte, 8192)
	n, _ := client.Read(startup) //nolint:errcheck // nothing was read then
	server.Write(startup[:n])    //nolint:errcheck // the client sees nothing, as ever
	forward(io.Discard, client)
}
