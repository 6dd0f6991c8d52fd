package server

import (
	"net"
	"os"
)

// The states that are reported to the init system, in sd_notify(3) format.
const (
	notifyOpening  = "STATUS=opening the log or waiting for the cluster"
	notifyServing  = "READY=1\nSTATUS=serves"
	notifyStopping = "STOPPING=1\nSTATUS=shutting down"
)

// notify sends the service's state to the init system as one datagram. It does nothing unless
// NOTIFY_SOCKET is set.
func notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket) // Package net handles the @ of an abstract socket.
	if err != nil {
		return err
	}
	defer conn.Close() // The datagram has been sent when Write returns.
	_, err = conn.Write([]byte(state))
	return err
}
