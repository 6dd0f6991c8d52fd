package faults

import "net"

// Route leads the connections that a process opens to a proxy. For is the address behind that proxy, and To
// is the address that they reach. The two are equal unless the route is wrong.
type Route struct{ From, For, To string }

func (r Route) usual() Route { return Route{r.From, r.For, r.For} }

// Redirect sends new connections along wrong routes, as a stale DNS record or a reused IP address does.
// Existing connections continue. The undo closes the connections that took the wrong routes.
func (l *Links) Redirect(routes ...Route) Undo {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range routes {
		l.redirects[r.usual()] = r
	}
	return undoOnce(func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, r := range routes {
			delete(l.redirects, r.usual())
			l.disconnect(r)
		}
		return nil
	})
}

// Misroute is like Redirect, but also closes the existing connections, so that the processes dial again.
func (l *Links) Misroute(routes ...Route) Undo {
	undo := l.Redirect(routes...)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range routes {
		l.disconnect(r.usual())
	}
	return undo
}

// Arrived returns how many connections have reached the end of these routes since ResetArrived.
func (l *Links) Arrived(routes ...Route) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range routes {
		n += l.arrived[r]
	}
	return n
}

// ResetArrived sets all counts of Arrived to zero.
func (l *Links) ResetArrived() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.arrived)
}

// disconnect requires l.mu.
func (l *Links) disconnect(r Route) {
	for c, taken := range l.routed {
		if taken == r {
			c.Close()
		}
	}
}

// dialFor opens the far side of a connection that a proxy has accepted. Call forget when it has ended.
func (l *Links) dialFor(near net.Conn, from, address string) (net.Conn, error) {
	route := Route{from, address, address}
	l.mu.Lock()
	if wrong, ok := l.redirects[route]; ok {
		route = wrong
	}
	l.routed[near] = route
	l.mu.Unlock()
	far, err := new(net.Dialer).DialContext(l.ctx, "tcp", route.To)
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.arrived[route]++
	}
	return far, err
}

func (l *Links) forget(near net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.routed, near)
}
