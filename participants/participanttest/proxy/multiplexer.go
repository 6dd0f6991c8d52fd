package proxy

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest"
)

// Multiplexer starts a proxy in front of a MariaDB or MySQL socket that alternates each client's
// commands between two sessions. It supports only accounts without a password. It returns the
// proxy's socket, which is removed when the test ends.
func Multiplexer(t testing.TB, server string) (socket string) {
	t.Helper()
	return participanttest.NewProxyFunc(t, "unix", server, func(_ context.Context, client, first net.Conn) {
		second, err := net.Dial("unix", server)
		if err != nil {
			return
		}
		defer second.Close()
		_ = multiplex(client, [2]net.Conn{first, second}) // It ends with the connection.
	}).Addr()
}

// multiplex serves one client. The client waits for each response before it sends another command,
// so responses cannot interleave.
func multiplex(client net.Conn, sessions [2]net.Conn) error {
	// The login has no password, so the same packet works for both sessions.
	if err := pass(client, sessions[0]); err != nil {
		return err
	}
	if err := pass(io.Discard, sessions[1]); err != nil {
		return err
	}
	if err := pass(io.MultiWriter(sessions[0], sessions[1]), client); err != nil {
		return err
	}
	if err := pass(io.Discard, sessions[1]); err != nil {
		return err
	}
	for _, s := range sessions {
		go io.Copy(client, s) // it ends with the connection
	}
	for i := 0; ; i++ {
		if err := pass(sessions[i%len(sessions)], client); err != nil {
			return err
		}
	}
}

// pass forwards one packet, which has a three-byte length, a sequence number and a payload.
func pass(to io.Writer, from io.Reader) error {
	packet := make([]byte, 4)
	if _, err := io.ReadFull(from, packet); err != nil {
		return err
	}
	header := len(packet)
	packet = append(packet, make([]byte, int(packet[0])|int(packet[1])<<8|int(packet[2])<<16)...)
	if _, err := io.ReadFull(from, packet[header:]); err != nil {
		return err
	}
	_, err := to.Write(packet)
	return err
}
