package clustertest

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// pipeCapacity is how many bytes a connection buffers before writes block, roughly like a socket.
const pipeCapacity = 256 << 10

// conn is one end of a connection, with one pipe for each direction.
type conn struct {
	in, out  *pipe
	from, to addr

	readDeadline, writeDeadline deadline

	untrack func() // set once by Host.track; nil until then
	once    sync.Once
}

// connect makes a connection between two hosts and returns its ends.
func connect(n *Network, from, to string) (near, far *conn) {
	forward, back := newPipe(n, from, to), newPipe(n, to, from)
	return newConn(back, forward, from, to), newConn(forward, back, to, from)
}

func newConn(in, out *pipe, from, to string) *conn {
	return &conn{
		in: in, out: out, from: addr(from), to: addr(to),
		readDeadline: newDeadline(), writeDeadline: newDeadline(),
	}
}

func (c *conn) Read(p []byte) (int, error)  { return c.in.read(p, &c.readDeadline) }
func (c *conn) Write(p []byte) (int, error) { return c.out.write(p, &c.writeDeadline) }

// Close closes both directions. The peer reads the remaining data and then EOF, once the link is up. The
// peer's later writes fail.
func (c *conn) Close() error {
	c.once.Do(func() {
		c.out.closeWrite()
		c.in.closeRead()
		c.SetDeadline(time.Time{}) // stops the timers
		if c.untrack != nil {
			c.untrack()
		}
	})
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.from }
func (c *conn) RemoteAddr() net.Addr { return c.to }

func (c *conn) SetDeadline(t time.Time) error {
	c.readDeadline.set(t)
	c.writeDeadline.set(t)
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.readDeadline.set(t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline.set(t)
	return nil
}

// pipe carries bytes in one direction, over one link.
type pipe struct {
	network  *Network
	from, to string

	mu           sync.Mutex
	changed      chan struct{} // guarded by mu: closed and replaced by each change
	buf          []byte        // guarded by mu
	arrivals     []arrival     // guarded by mu: when the bytes in buf become readable
	writerClosed bool          // guarded by mu
	readerClosed bool          // guarded by mu
	wasReset     bool          // guarded by mu
}

// arrival is the time at which a number of buffered bytes become readable.
type arrival struct {
	at    time.Time
	bytes int
}

func newPipe(n *Network, from, to string) *pipe {
	return &pipe{network: n, from: from, to: to, changed: make(chan struct{})}
}

// broadcast wakes the goroutines that are waiting for the pipe. p.mu must be held.
func (p *pipe) broadcast() {
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *pipe) read(b []byte, d *deadline) (int, error) {
	for {
		if d.isExpired() {
			return 0, os.ErrDeadlineExceeded
		}
		works, healed := p.network.link(p.from, p.to)
		n, next, changed, err := p.tryRead(b, works)
		if n > 0 || err != nil {
			return n, err
		}
		if !p.await(next, healed, changed, d) {
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// await waits until next (unless it is zero), or until the link or the pipe changes. It returns false if the
// deadline expires first.
func (p *pipe) await(next time.Time, healed, changed <-chan struct{}, d *deadline) bool {
	var arrived <-chan time.Time
	if !next.IsZero() {
		timer := time.NewTimer(time.Until(next))
		defer timer.Stop()
		arrived = timer.C
	}
	select {
	case <-arrived:
	case <-healed:
	case <-changed:
	case <-d.passed():
		return false
	}
	return true
}

// tryRead reads the bytes that have arrived, without blocking, if the link is up. If all buffered bytes are
// still in flight, next is when the first will arrive.
func (p *pipe) tryRead(b []byte, works bool) (n int, next time.Time, changed <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.wasReset:
		return 0, next, nil, syscall.ECONNRESET
	case p.readerClosed:
		return 0, next, nil, net.ErrClosed
	case works && len(p.buf) > 0:
		ready, next := p.arrived()
		if ready == 0 {
			return 0, next, p.changed, nil
		}
		n = copy(b, p.buf[:ready])
		p.remove(n)
		p.broadcast()
		return n, next, nil, nil
	case works && p.writerClosed:
		return 0, next, nil, io.EOF
	}
	return 0, next, p.changed, nil
}

// arrived returns how many bytes are readable, and when more will be. p.mu must be held.
func (p *pipe) arrived() (ready int, next time.Time) {
	if len(p.arrivals) == 0 {
		return len(p.buf), time.Time{}
	}
	now := time.Now()
	for _, a := range p.arrivals {
		if a.at.After(now) {
			return ready, a.at
		}
		ready += a.bytes
	}
	return ready, time.Time{}
}

// remove discards the first n bytes. p.mu must be held.
func (p *pipe) remove(n int) {
	if p.buf = p.buf[n:]; len(p.buf) == 0 {
		p.buf = nil
	}
	for n > 0 && len(p.arrivals) > 0 {
		first := &p.arrivals[0]
		taken := min(n, first.bytes)
		n -= taken
		if first.bytes -= taken; first.bytes == 0 {
			p.arrivals = p.arrivals[1:]
		}
	}
}

func (p *pipe) write(b []byte, d *deadline) (written int, err error) {
	for {
		if d.isExpired() {
			return written, os.ErrDeadlineExceeded
		}
		n, changed, err := p.tryWrite(b[written:])
		written += n
		if err != nil || written == len(b) {
			return written, err
		}
		select {
		case <-changed:
		case <-d.passed():
			return written, os.ErrDeadlineExceeded
		}
	}
}

// tryWrite buffers as many bytes as fit, without blocking.
func (p *pipe) tryWrite(b []byte) (n int, changed <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.wasReset:
		return 0, nil, syscall.ECONNRESET
	case p.writerClosed:
		return 0, nil, net.ErrClosed
	case p.readerClosed:
		return 0, nil, io.ErrClosedPipe
	}
	if n = min(len(b), pipeCapacity-len(p.buf)); n > 0 {
		p.buf = append(p.buf, b[:n]...)
		p.scheduleArrival(n)
		p.broadcast()
	}
	return n, p.changed, nil
}

// packetSize is how many bytes arrive at a time over a throttled link.
const packetSize = 4 << 10

// scheduleArrival sets the arrival time of the last n bytes, never before that of earlier bytes. p.mu must be
// held.
func (p *pipe) scheduleArrival(n int) {
	var last time.Time
	if len(p.arrivals) > 0 {
		last = p.arrivals[len(p.arrivals)-1].at
	}
	bandwidth := p.network.bandwidthOf(p.from, p.to)
	if p.network.delay == nil && bandwidth == 0 && last.IsZero() {
		return
	}
	at := time.Now()
	if p.network.delay != nil {
		at = at.Add(p.network.delay(p.from, p.to))
	}
	if at.Before(last) {
		at = last
	}
	for bandwidth > 0 && n > packetSize {
		at = at.Add(packetSize * time.Second / time.Duration(bandwidth))
		p.arrivals = append(p.arrivals, arrival{at, packetSize})
		n -= packetSize
	}
	if bandwidth > 0 {
		at = at.Add(time.Duration(n) * time.Second / time.Duration(bandwidth))
	}
	p.arrivals = append(p.arrivals, arrival{at, n})
}

// reset breaks the pipe and discards its data.
func (p *pipe) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wasReset, p.buf, p.arrivals = true, nil, nil
	p.broadcast()
}

func (p *pipe) closeWrite() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writerClosed = true
	p.broadcast()
}

func (p *pipe) closeRead() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.readerClosed, p.buf, p.arrivals = true, nil, nil
	p.broadcast()
}

// deadline is a read or write deadline that can be changed while a call waits on it.
type deadline struct {
	mu      sync.Mutex
	timer   *time.Timer   // guarded by mu; nil without a deadline
	expired chan struct{} // guarded by mu: closed when the deadline has passed
}

func newDeadline() deadline { return deadline{expired: make(chan struct{})} }

func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil && !d.timer.Stop() {
		<-d.expired // the timer has fired, so wait for it to close the channel
	}
	d.timer = nil
	select {
	case <-d.expired:
		d.expired = make(chan struct{})
	default:
	}
	if t.IsZero() {
		return
	}
	expired := d.expired
	if wait := time.Until(t); wait > 0 {
		d.timer = time.AfterFunc(wait, func() { close(expired) })
	} else {
		close(expired)
	}
}

// isExpired reports whether the deadline has passed. As net.Conn requires, even buffered data is then not
// read.
func (d *deadline) isExpired() bool {
	select {
	case <-d.passed():
		return true
	default:
		return false
	}
}

// passed returns a channel that is closed when the deadline has passed.
func (d *deadline) passed() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.expired
}
