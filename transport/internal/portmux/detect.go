package portmux

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// detect finds a connection's protocol.
//
// What is not HTTP/2 is HTTP, and HTTP/2 in plain text is gRPC. With TLS, both use HTTP/2. gRPC
// clients usually offer only h2 in the handshake, and HTTP clients offer http/1.1 as well. A client
// that looks like the port's usual kind gets that server at once. For any other, such as a proxy,
// the first request decides.
func (m *Mux) detect(c *Conn, usual Protocol) (Protocol, error) {
	if err := c.SetDeadline(time.Now().Add(m.cfg.HandshakeTimeout)); err != nil {
		return "", err
	}
	var likely Protocol
	if m.cfg.TLS != nil {
		var err error
		if likely, err = c.handshake(m.cfg.TLS); err != nil {
			return "", err
		}
	}
	if m.cfg.OnlyGRPC {
		return GRPC, nil
	}
	// A client that has negotiated h2 may wait for the server to send first.
	if m.cfg.Separate || likely == usual && c.TLS.NegotiatedProtocol == http2.NextProtoTLS {
		return usual, nil
	}
	switch isHTTP2, err := c.peekPreface(); {
	case !isHTTP2:
		return HTTP, err
	case c.TLS == nil:
		return GRPC, nil
	case likely == usual:
		return usual, nil
	}
	if err := c.SetDeadline(time.Now().Add(m.cfg.IdleTimeout)); err != nil {
		return "", err
	}
	return c.peekRequest()
}

// handshake starts TLS, and returns the protocol that the client's offer suggests.
func (c *Conn) handshake(cfg *tls.Config) (Protocol, error) {
	likely := GRPC
	secured := tls.Server(c.Conn, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Contains(hello.SupportedProtos, "http/1.1") {
			likely = HTTP
		}
		if cfg.GetConfigForClient != nil {
			return cfg.GetConfigForClient(hello)
		}
		return cfg, nil
	}})
	if err := secured.Handshake(); err != nil {
		if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
			sendLast(c.Conn, plainAnswer)
		} else if !errors.Is(err, os.ErrDeadlineExceeded) {
			// With TLS 1.3 the client may have sent its request. Only the alert proves that it did not run.
			sendLast(c.Conn, "")
		}
		return "", fmt.Errorf("TLS handshake: %w", err)
	}
	c.Conn, c.TLS = secured, new(secured.ConnectionState())
	return likely, nil
}

// peekPreface reports whether the connection starts with the HTTP/2 preface. It stops at the first
// difference, because a whole HTTP/1 request can be shorter than the preface.
func (c *Conn) peekPreface() (bool, error) {
	buffer := make([]byte, len(http2.ClientPreface))
	for len(c.peeked) < len(buffer) {
		n, err := io.ReadAtLeast(c.Conn, buffer[len(c.peeked):], 1)
		c.peeked = buffer[:len(c.peeked)+n]
		if err != nil || !strings.HasPrefix(http2.ClientPreface, string(c.peeked)) {
			return false, err
		}
	}
	return true, nil
}

const (
	// maxPeeked is enough for the largest headers that the servers accept, and for the 64 KiB of
	// data that HTTP/2 lets a client send at first.
	maxPeeked = 192 << 10
	// These are the initial values of two HTTP/2 settings (RFC 9113, section 6.5.2).
	initialFrameSize = 16 << 10
	initialTableSize = 4 << 10
)

// peekRequest detects the protocol from the content type of the first HTTP/2 request.
//
// gRPC clients send no request until they have the server's settings, so peekRequest sends its
// own. It removes their acknowledgement, which the real server would not expect.
func (c *Conn) peekRequest() (Protocol, error) {
	peeked := bytes.NewBuffer(c.peeked)
	frames := http2.NewFramer(c.Conn, io.TeeReader(io.LimitReader(c.Conn, maxPeeked), peeked))
	frames.SetMaxReadFrameSize(initialFrameSize)
	frames.ReadMetaHeaders, frames.MaxHeaderListSize = hpack.NewDecoder(initialTableSize, nil), maxPeeked
	// A server may announce this setting only in its first frame (RFC 9218), and neither one needs priorities.
	if err := frames.WriteSettings(http2.Setting{ID: http2.SettingNoRFC7540Priorities, Val: 1}); err != nil {
		return "", fmt.Errorf("send HTTP/2 settings: %w", err)
	}
	var protocol Protocol
	for acknowledged := false; protocol == "" || !acknowledged; {
		before := peeked.Len()
		frame, err := frames.ReadFrame()
		if err != nil {
			return "", fmt.Errorf("read the first HTTP/2 request: %w", err)
		}
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if frame.IsAck() {
				acknowledged = true
				peeked.Truncate(before)
			}
		case *http2.PingFrame: // An idle client may check its connection.
			peeked.Truncate(before)
			if err := frames.WritePing(true, frame.Data); err != nil {
				return "", fmt.Errorf("answer an HTTP/2 ping: %w", err)
			}
		case *http2.MetaHeadersFrame:
			if protocol == "" {
				protocol = protocolOf(frame.Fields)
			}
		}
	}
	c.peeked = peeked.Bytes()
	return protocol, nil
}

func protocolOf(headers []hpack.HeaderField) Protocol {
	for _, h := range headers {
		if h.Name == "content-type" && strings.HasPrefix(h.Value, "application/grpc") {
			return GRPC
		}
	}
	return HTTP
}

const (
	// plainAnswer is the response to plain text on a TLS port. gRPC clients report that they
	// received HTTP/1.1, and the SDK recognizes that error.
	plainAnswer = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n" +
		"This port speaks TLS. Connect with the cluster's CA certificate (--ca, DECREE_CA).\n"
	// drainTimeout and drainBytes limit how long sendLast takes and how much it reads.
	drainTimeout = time.Second
	drainBytes   = 4 << 20
)

// sendLast sends text, and reads on until the client stops. Closing a connection with unread data
// resets it, and the client can then lose what it has not read yet.
func sendLast(conn net.Conn, text string) {
	conn.SetDeadline(time.Now().Add(drainTimeout))
	if text != "" {
		conn.Write([]byte(text))
	}
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		half.CloseWrite()
	}
	io.Copy(io.Discard, io.LimitReader(conn, drainBytes))
}
