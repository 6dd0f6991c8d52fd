package localcluster

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// By default, gRPC waits twenty seconds for a server that accepts a connection and stays silent.
func TestSilentConnectionIsRedialedQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		silent := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			dials.Add(1)
			ours, theirs := net.Pipe()
			go io.Copy(io.Discard, theirs)
			return ours, nil
		})
		conn, err := grpc.NewClient("passthrough:///silent", silent, grpc.WithTransportCredentials(insecure.NewCredentials()), reconnectQuickly())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.Connect()
		time.Sleep(5 * time.Second)
		if n := dials.Load(); n != 2 {
			t.Errorf("dialed %d times in five virtual seconds, want 2", n)
		}
	})
}
