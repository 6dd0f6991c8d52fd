package message

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/participants"
)

// publisher is one open participant.
type publisher struct {
	// Set once by Open.
	broker broker
	link   *link

	pending pending
	// running has a goroutine for each session.publish. Close waits for them, and holds closing so
	// that none is added meanwhile.
	running sync.WaitGroup
	closing sync.RWMutex
}

var _ interface {
	participants.Describer
	participants.FitnessChecker
	participants.Redirector
	participants.RunCommitter
} = (*publisher)(nil)

// Prepare implements participants.Participant.
func (*publisher) Prepare(context.Context, participants.Branch) (participants.Vote, error) {
	return participants.Vote{}, errors.New("broker participants have no prepare phase")
}

// Commit implements participants.Participant. It publishes the branch's messages in order, and
// returns nil once the broker has acknowledged them all. A message whose publish failed is published
// again by the next call, with the same id.
func (p *publisher) Commit(ctx context.Context, b participants.Branch) error {
	_, err := p.CommitRun(ctx, []participants.Branch{b})
	return err
}

// CommitRun implements [participants.RunCommitter].
func (p *publisher) CommitRun(ctx context.Context, run []participants.Branch) (int, error) {
	var messages []*outgoing
	var ends []int // for each branch, where its messages end
	for i, b := range run {
		own, err := p.messagesOf(b)
		if err != nil && i == 0 {
			return 0, &participants.Undeliverable{Err: fmt.Errorf("publish %s: %w", b.Name(), err)}
		}
		// A branch that needs a round trip of its own would delay the report of those before it.
		if err != nil || i > 0 && !sameLane(messages[len(messages)-1], own[0]) {
			break
		}
		messages = append(messages, own...)
		ends = append(ends, len(messages))
	}
	n, err := p.publish(ctx, messages)
	acknowledged, _ := slices.BinarySearch(ends, n+1)
	if acknowledged == 0 {
		return 0, fmt.Errorf("publish %s to %s: %w", run[0].Name(), messages[n].Destination, err)
	}
	p.pending.forget(messages[:ends[acknowledged-1]])
	return acknowledged, nil
}

// messagesOf returns the messages of a committed branch as they are to be published. There is at
// least one.
func (p *publisher) messagesOf(b participants.Branch) ([]*outgoing, error) {
	messages, _, err := decodePayload(b.Payload)
	if err != nil {
		return nil, err
	}
	if len(messages) == 0 {
		return nil, errors.New("the branch has no messages")
	}
	moved, err := redirectsOf(b)
	if err != nil {
		return nil, err
	}
	for i, m := range messages {
		m.stamp(b, i, p.broker.common().MaxMessage)
		if to, ok := moved.Destinations[i]; ok {
			m.Destination = to
		}
	}
	return messages, nil
}

// sameLane reports whether a pipeliner keeps two messages in order.
func sameLane(a, b *outgoing) bool {
	return a.Key != "" && a.Key == b.Key && a.Destination == b.Destination
}

// publish returns how many of the messages are acknowledged, and the error of the next one.
func (p *publisher) publish(ctx context.Context, messages []*outgoing) (int, error) {
	for n := 0; n < len(messages); {
		// Nothing is started behind a flight of an earlier call. That flight may be about to fail
		// because of a message before it, and would then be overtaken.
		flights := []*flight{p.pending.find(messages[n])}
		if flights[0] == nil {
			var err error
			if flights, err = p.start(ctx, messages[n:]); err != nil {
				return n, err
			}
		}
		for _, f := range flights {
			if err := p.await(ctx, f); err != nil {
				return n, err
			}
			n++
		}
	}
	return len(messages), nil
}

// start begins to publish the first message, and as many more as the session can keep in order.
func (p *publisher) start(ctx context.Context, messages []*outgoing) ([]*flight, error) {
	c, err := p.link.session(ctx)
	if err != nil {
		return nil, err
	}
	p.closing.RLock()
	defer p.closing.RUnlock()
	if c.lifetime.Err() != nil {
		return nil, errConnectionLost
	}
	if err := errors.Join(c.stalled(), ctx.Err()); err != nil {
		return nil, err
	}
	pipeline, ok := c.session.(pipeliner)
	if !ok {
		f, done := p.pending.add(messages[0])
		p.running.Go(func() { done(c.publish(c.lifetime, messages[0])) })
		return []*flight{f}, nil
	}
	var flights []*flight
	var run []startedMessage
	for i, m := range messages {
		if i > 0 && (!sameLane(messages[0], m) || p.pending.find(m) != nil) {
			break
		}
		f, done := p.pending.add(m)
		flights, run = append(flights, f), append(run, startedMessage{m, done})
	}
	pipeline.startPublish(run)
	return flights, nil
}

// await waits for a flight. If the call ends first, the flight continues.
func (p *publisher) await(ctx context.Context, f *flight) error {
	select {
	case <-f.done:
	case <-ctx.Done():
	}
	if f.ended() {
		return f.err
	}
	if c, _ := p.link.current(); c != nil { // without a connection, the flight is about to fail
		if reason := c.stalled(); reason != nil {
			return reason
		}
	}
	return fmt.Errorf("the broker did not acknowledge the message: %w", ctx.Err())
}

// Abort implements participants.Participant.
func (*publisher) Abort(context.Context, participants.Branch) error { return nil }

// Recover implements participants.Participant. Nothing is prepared at a broker; an error means
// that it can't be reached.
func (p *publisher) Recover(ctx context.Context, _ string) ([]participants.Branch, error) {
	_, err := p.link.session(ctx)
	return nil, err
}

// Recovers implements participants.Participant.
func (*publisher) Recovers() bool { return false }

// Close implements participants.Participant.
func (p *publisher) Close() error {
	p.link.close()
	p.closing.Lock()
	defer p.closing.Unlock()
	p.running.Wait()
	return nil
}
