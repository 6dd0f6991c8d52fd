package server

import (
	"net"
	"os"
)

// What an init system is told, in the words of sd_notify(3).
const (
	notifyOpening  = "STATUS=opening the log or waiting for the cluster"
	notifyServing  = "READY=1\nSTATUS=serves"
	notifyStopping = "STOPPING=1\nSTATUS=shutting down"
)

// notify tells the init system how the service is, where it asks for that: one datagram
// to the socket that NOTIFY_SOCKET names.
func notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket) // an @ before the name is package net's too
	if err != nil {
		return err
	}
	defer conn.Close() // a datagram is gone when Write returns
	_, err = conn.Write([]byte(state))
	return err
}
