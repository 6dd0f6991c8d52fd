package message

import (
	"time"

	"github.com/decree-tx/decree/participants"
)

// AgeKafkaTopic makes a connected participant's knowledge of a topic older.
func AgeKafkaTopic(p participants.Participant, topic string, by time.Duration) {
	c, _ := p.(*publisher).link.current()
	s := c.session.(*kafkaSession)
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.topics[topic]
	t.confirmed, t.nextLookup = t.confirmed.Add(-by), t.nextLookup.Add(-by)
}
