package message

// A broker can acknowledge a message that it will lose, depending on how the stream, topic or queue is set up. Only
// a message names its destination, so each session examines a destination before it publishes there, and holds
// the message while there is a finding. Transactions continue, as they do while the broker is down.
//
// If the broker does not let the user examine a destination, its messages are published.

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/participants"
)

// The findings. A colon and the name of the stream, topic or queue follow each.
const (
	memoryStream   = "memory-stream"
	noConsumer     = "no-consumer"
	oneReplica     = "min-insync-replicas"
	transientQueue = "transient-queue"
)

// keepFinding is how long a finding is reported after the last message to its destination. It is longer than the
// pause between retries, so it ends early only if an operator has discarded or redirected the messages.
const keepFinding = 2 * time.Minute

// findings holds what the sessions of a participant have found. The zero value is ready to use.
type findings struct {
	mu     sync.Mutex
	byName map[string]seenFinding // guarded by mu
}

type seenFinding struct {
	participants.Finding
	destination string
	at          time.Time
}

// holdFor records all that is wrong with a destination, and returns an error if its messages must wait.
func (c *Config) holdFor(destination string, found ...participants.Finding) error {
	c.found.mu.Lock()
	defer c.found.mu.Unlock()
	if c.found.byName == nil {
		c.found.byName = map[string]seenFinding{}
	}
	maps.DeleteFunc(c.found.byName, func(_ string, f seenFinding) bool { return f.destination == destination })
	for _, f := range found {
		f.Latent = true
		c.found.byName[f.Name] = seenFinding{f, destination, time.Now()}
	}
	if err := c.Accept.Refuse(found); err != nil {
		return &participants.Undeliverable{Err: err}
	}
	return nil
}

// CheckFitness implements [participants.FitnessChecker]. It reports the destinations of recent messages, and does
// not contact the broker.
func (p *publisher) CheckFitness(context.Context) (all []participants.Finding, _ error) {
	found := &p.broker.common().found
	found.mu.Lock()
	defer found.mu.Unlock()
	maps.DeleteFunc(found.byName, func(_ string, f seenFinding) bool { return time.Since(f.at) > keepFinding })
	for _, name := range slices.Sorted(maps.Keys(found.byName)) {
		all = append(all, found.byName[name].Finding)
	}
	return all, nil
}
