package message

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestRabbitMQSocketTimesOutOnlyWithoutAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		conn := &writeTimeoutConn{Conn: client}
		socket := makeBlockable(conn)
		if _, err := conn.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("without an alarm: got %v, want a timeout", err)
		}

		// The server sends heartbeats for an hour and reads nothing. Then it reads, and falls silent.
		const heartbeats = int64(time.Hour / heartbeat)
		alarm := "low on disk"
		socket.alarm.Store(&alarm)
		go func() {
			for range heartbeats {
				time.Sleep(heartbeat)
				server.Write([]byte{0}) // the client counts what arrives
			}
			io.Copy(io.Discard, server) // the client checks its write
		}()
		written := make(chan error, 1)
		go func() {
			_, err := conn.Write([]byte("message"))
			written <- err
		}()
		if err := conn.SetReadDeadline(time.Now().Add(blockedReadTimeout)); err != nil {
			t.Fatal(err)
		}
		if n, err := io.Copy(io.Discard, conn); n != heartbeats || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read %d heartbeats and then %v, want %d and a timeout", n, err, heartbeats)
		}
		if err := <-written; err != nil {
			t.Errorf("the write during the alarm failed: %v", err)
		}
	})
}
