package faults

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// errHungUp says that a connection's other end is closed already.
var errHungUp = errors.New("the dialler has hung up")

// dialler returns the name of the process at the other end of a loopback connection. It finds the
// socket's inode in the kernel's socket table, and looks for it among the open files of the
// supervised processes. It returns outside if none has it.
func (l *Links) dialler(c *net.TCPConn) (string, error) {
	inode, err := l.sockets.inode(c.RemoteAddr().(*net.TCPAddr), c.LocalAddr().(*net.TCPAddr), time.Now())
	if err != nil {
		return "", err
	}
	for _, p := range l.supervisor.Processes() {
		if p.Alive() && holds(p.PID(), "socket:["+inode+"]") {
			return p.Name(), nil
		}
	}
	return outside, nil
}

// socketTable is a copy of the kernel's list of IPv4 sockets. A busy machine has tens of thousands,
// so connections that arrive together share one read. With a read for each, a slow proxy falls
// behind, its clients time out and dial again, and the list grows without end.
type socketTable struct {
	path string // set once

	mu     sync.Mutex
	text   []byte    // guarded by mu
	readAt time.Time // guarded by mu: when the read of text began
}

// socketTablePath has a line for each socket, with its local address, its remote address, six other
// fields and its inode.
const socketTablePath = "/proc/net/tcp"

// inode finds a socket that was connected before the given time.
func (t *socketTable) inode(local, remote *net.TCPAddr, connected time.Time) (string, error) {
	text, err := t.readAfter(connected)
	if err != nil {
		return "", err
	}
	_, rest, _ := bytes.Cut(text, []byte(": "+kernelAddress(local)+" "+kernelAddress(remote)+" "))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	// A closed socket stays in the list for a while, with inode 0.
	if f := strings.Fields(string(line)); len(f) > 6 && f[6] != "0" {
		return f[6], nil
	}
	return "", errHungUp
}

func (t *socketTable) readAfter(since time.Time) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.readAt.After(since) {
		began := time.Now()
		text, err := os.ReadFile(t.path)
		if err != nil {
			return nil, err
		}
		t.text, t.readAt = text, began
	}
	return t.text, nil
}

// kernelAddress formats an address as in the socket table: the IP address in native byte order and
// the port, both in hexadecimal.
func kernelAddress(a *net.TCPAddr) string {
	return fmt.Sprintf("%08X:%04X", binary.NativeEndian.Uint32(a.IP.To4()), a.Port)
}

// holds reports whether one of a process's file descriptors links to file.
func holds(pid int, file string) bool {
	dir := "/proc/" + strconv.Itoa(pid) + "/fd"
	open, err := os.ReadDir(dir)
	if err != nil {
		return false // it has ended
	}
	for _, fd := range open {
		if target, err := os.Readlink(dir + "/" + fd.Name()); err == nil && target == file {
			return true
		}
	}
	return false
}
