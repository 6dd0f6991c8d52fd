package message

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants"
)

const (
	// maxChannels bounds the channels of a connection, each of which is a process in the broker.
	// It is also the number of routing keys that can have unconfirmed messages at once.
	maxChannels = 128
	// maxIdleRoutes bounds what a session remembers if routing keys are rarely used twice.
	maxIdleRoutes = 1024
)

// rabbitSession is a connection with a pool of channels.
//
// RabbitMQ rejects a forbidden or oversized message by closing its channel, and the other
// unconfirmed messages on that channel may or may not have been stored. Messages therefore share a
// channel only if they have the same route and RabbitMQ has accepted one as large on that route.
// Any other message is a trial and has a channel to itself.
type rabbitSession struct {
	// Set once by newRabbitSession.
	config    *Config
	conn      *amqp.Connection
	socket    *blockableSocket
	exchange  string
	mandatory bool
	leases    semaphore // of the channels in use
	lost      chan struct{}

	mu sync.Mutex
	// Guarded by mu.
	idle   []*rabbitChannel
	routes map[routeKey]*route
}

// routeKey holds the parts of a message on which RabbitMQ's permission checks depend.
type routeKey struct{ routingKey, userID string }

type route struct {
	// Set once by enter.
	unconfirmed semaphore // of maxUnconfirmed
	trial       semaphore // of one, so that a stuck route cannot take all channels
	opening     semaphore // of one, held while shared is looked up or leased

	checked atomic.Bool // see checkQueue

	// Guarded by rabbitSession.mu.
	users    int
	accepted int            // the size of the largest body that did not close its channel, or -1
	shared   *rabbitChannel // nil while no message is using it
}

type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return errConnectionLost // The context is the session's.
	}
}

func (s semaphore) release() { <-s }

func newRabbitSession(conn *amqp.Connection, socket *blockableSocket, c *RabbitMQConfig) *rabbitSession {
	s := &rabbitSession{
		config: &c.Config, conn: conn, socket: socket, exchange: c.Exchange, mandatory: c.Mandatory == nil || *c.Mandatory,
		leases: make(semaphore, min(maxChannels, int(conn.Config.ChannelMax))),
		lost:   make(chan struct{}),
		routes: map[routeKey]*route{},
	}
	// The library closes this channel when the connection ends.
	blocks := conn.NotifyBlocked(make(chan amqp.Blocking, 1))
	go func() {
		defer close(s.lost)
		for b := range blocks {
			if b.Active {
				socket.alarm.Store(&b.Reason)
			} else {
				socket.alarm.Store(nil)
			}
		}
	}()
	return s
}

func (s *rabbitSession) waitingFor() error {
	if alarm := s.socket.alarm.Load(); alarm != nil {
		return fmt.Errorf("RabbitMQ has blocked publishing because of a resource alarm (%s): free that resource on the broker", *alarm)
	}
	return nil
}

// publish has no time limit, because RabbitMQ confirms every message or closes its channel.
func (s *rabbitSession) publish(ctx context.Context, m *outgoing) error {
	out, err := rabbitPublishing(m, s.conn.Config.FrameSize)
	if err != nil {
		return &participants.Undeliverable{Err: err}
	}
	key := routeKey{m.Destination, out.UserId}
	r := s.enter(key)
	defer s.leave(key, r)
	if err := s.checkQueue(ctx, r, m.Destination); err != nil {
		return err
	}
	if s.needsTrial(r, out) {
		if err := r.trial.acquire(ctx); err != nil {
			return err
		}
		// The trial before this one may have settled the question.
		if s.needsTrial(r, out) {
			defer r.trial.release()
			c, err := s.lease(ctx)
			if err != nil {
				return err
			}
			return s.publishOn(c, r, m.Destination, out)
		}
		r.trial.release()
	}
	if err := r.unconfirmed.acquire(ctx); err != nil {
		return err
	}
	defer r.unconfirmed.release()
	c, err := s.share(ctx, r)
	if err != nil {
		return err
	}
	return s.publishOn(c, r, m.Destination, out)
}

func (s *rabbitSession) enter(key routeKey) *route {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.routes[key]
	if r == nil {
		r = &route{unconfirmed: make(semaphore, maxUnconfirmed), trial: make(semaphore, 1), opening: make(semaphore, 1), accepted: -1}
		s.routes[key] = r
	}
	r.users++
	return r
}

func (s *rabbitSession) leave(key routeKey, r *route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.users--; r.users == 0 && len(s.routes) > maxIdleRoutes {
		delete(s.routes, key)
	}
}

func (s *rabbitSession) needsTrial(r *route, out amqp.Publishing) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(out.Body) > r.accepted
}

// lease returns a channel that no other message is using.
func (s *rabbitSession) lease(ctx context.Context) (c *rabbitChannel, err error) {
	if err := s.leases.acquire(ctx); err != nil {
		return nil, err
	}
	s.mu.Lock()
	if last := len(s.idle) - 1; last >= 0 {
		c, s.idle = s.idle[last], s.idle[:last]
	}
	s.mu.Unlock()
	if c == nil {
		if c, err = openRabbitChannel(s.conn); err != nil {
			s.leases.release()
			return nil, err
		}
	}
	c.users = 1
	return c, nil
}

// share returns the channel that the messages of a route have in common.
func (s *rabbitSession) share(ctx context.Context, r *route) (*rabbitChannel, error) {
	if err := r.opening.acquire(ctx); err != nil {
		return nil, err
	}
	defer r.opening.release()
	s.mu.Lock()
	if c := r.shared; c != nil {
		c.users++
		s.mu.Unlock()
		return c, nil
	}
	s.mu.Unlock()
	c, err := s.lease(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.shared = c
	return c, err
}

// publishOn publishes on a channel from lease or share, records whether the channel survived, and
// gives it back. A closed channel stays the route's until its last user has left, so the messages
// that were already past needsTrial fail without reaching the broker.
func (s *rabbitSession) publishOn(c *rabbitChannel, r *route, routingKey string, out amqp.Publishing) error {
	err := c.publish(s.exchange, routingKey, s.mandatory, out)
	if errors.Is(err, errUnroutable) {
		r.checked.Store(false)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	open := !c.amqp.IsClosed()
	if open {
		r.accepted = max(r.accepted, len(out.Body))
	} else if c == r.shared {
		r.accepted = -1 // A permission or a limit has changed.
	}
	if c.users--; c.users == 0 {
		if c == r.shared {
			r.shared = nil
		}
		if open {
			s.idle = append(s.idle, c)
		}
		s.leases.release()
	}
	return err
}

func (s *rabbitSession) ended() <-chan struct{} { return s.lost }

func (s *rabbitSession) close() {
	// A blocked socket ignores deadlines.
	force := time.AfterFunc(time.Second, func() { s.socket.Close() })
	defer force.Stop()
	s.conn.Close()
	<-s.lost
}
