package daemon

import (
	"bytes"
	"encoding/binary"
	"net"
	"os"
	"syscall"
)

// These are from sock_diag(7).
const (
	sockDiagByFamily = 20
	tcpListen        = 10
)

type socketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                uint64
}

type diagRequest struct {
	Header                      syscall.NlMsghdr
	Family, Protocol, Extras, _ uint8
	States                      uint32
	ID                          socketID
}

type diagResponse struct {
	Family, State, Timer, Retransmits         uint8
	ID                                        socketID
	Expires, ReadQueue, SendQueue, UID, Inode uint32
}

// socketOwner returns the user ID of the TCP socket at local that is connected to remote, or that listens
// if remote is nil. The error matches os.ErrNotExist if no process has such a socket.
func socketOwner(local, remote *net.TCPAddr) (uid int, err error) {
	q := diagRequest{Family: syscall.AF_INET6, Protocol: syscall.IPPROTO_TCP, ID: socketID{Cookie: ^uint64(0)}}
	q.Header = syscall.NlMsghdr{Len: uint32(binary.Size(q)), Type: sockDiagByFamily, Flags: syscall.NLM_F_REQUEST}
	form := net.IP.To16
	if local.IP.To4() != nil {
		q.Family, form = syscall.AF_INET, net.IP.To4
	}
	copy(q.ID.Local[:], form(local.IP))
	binary.BigEndian.PutUint16(q.ID.LocalPort[:], uint16(local.Port))
	if remote != nil {
		copy(q.ID.Remote[:], form(remote.IP))
		binary.BigEndian.PutUint16(q.ID.RemotePort[:], uint16(remote.Port))
	}
	found, err := askKernel(q)
	if err != nil {
		return 0, err
	}
	// A closed socket has no inode and appears to be root's. Without a match, the kernel returns the port's listener.
	if found.Inode == 0 || (found.State == tcpListen) != (remote == nil) {
		return 0, os.ErrNotExist
	}
	return int(found.UID), nil
}

func askKernel(q diagRequest) (found diagResponse, err error) {
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_RAW|syscall.SOCK_CLOEXEC, syscall.NETLINK_INET_DIAG)
	if err != nil {
		return found, err
	}
	defer syscall.Close(fd)
	request, _ := binary.Append(nil, binary.NativeEndian, q) // q has a fixed size.
	if err := syscall.Sendto(fd, request, 0, &syscall.SockaddrNetlink{Family: syscall.AF_NETLINK}); err != nil {
		return found, err
	}
	// The kernel has answered by now, and only privileged processes can send to this socket.
	buffer := make([]byte, 4096)
	n, _, err := syscall.Recvfrom(fd, buffer, syscall.MSG_DONTWAIT)
	if err != nil {
		return found, err
	}
	messages, err := syscall.ParseNetlinkMessage(buffer[:n])
	switch {
	case err != nil || len(messages) == 0 || len(messages[0].Data) < 4:
		return found, syscall.EBADMSG
	case messages[0].Header.Type == syscall.NLMSG_ERROR:
		return found, syscall.Errno(-int32(binary.NativeEndian.Uint32(messages[0].Data)))
	}
	err = binary.Read(bytes.NewReader(messages[0].Data), binary.NativeEndian, &found)
	return found, err
}
