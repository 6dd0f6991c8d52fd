package message

// When kgo fails a record, it fails all that it holds for that partition, but it reports this later
// and accepts new records meanwhile, which would overtake the failed ones. It also fails every
// record of a batch when the broker objects to one. So the session keeps a queue for each partition
// and gives kgo one batch of it at a time. Partitions do not wait for each other.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// topicAge is how long it can take to notice that a topic has more partitions. A topic in use is
	// looked up again after half of it, and the messages for an idle one wait for the lookup.
	topicAge = time.Minute
	// maxBatchBytes is what a broker with default settings accepts.
	maxBatchBytes = 1 << 20
)

type kafkaTopic struct {
	name       string
	partitions []*kafkaPartition // empty until the first lookup has succeeded
	confirmed  time.Time         // when a lookup last succeeded
	waiting    []startedMessage  // for a lookup, because confirmed is older than topicAge
	nextLookup time.Time
	lookingUp  bool
	byKey      kgo.TopicPartitioner // kept because creating one seeds a random generator
}

type kafkaPartition struct {
	number int32
	leader int32            // negative if there is none
	queue  []startedMessage // begins with the batch that kgo has; drain runs while it is not empty
	// limit is the most messages in the next batch. It is 0 for a single message, which finds out
	// whether kgo can write to the partition at all: kgo fails records one by one while it cannot.
	limit int
}

func (s *kafkaSession) publish(_ context.Context, m *outgoing) error {
	result := make(chan error, 1)
	s.startPublish([]startedMessage{{m, func(err error) { result <- err }}})
	return <-result
}

// startPublish holds mu for the whole run, so that a lookup that finds more partitions cannot split
// it. Every done function is called with mu held.
func (s *kafkaSession) startPublish(run []startedMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		for _, m := range run {
			m.done(errConnectionLost)
		}
		return
	}
	name := run[0].Destination
	t := s.topics[name]
	if t == nil {
		t = &kafkaTopic{name: name, byKey: kgo.StickyKeyPartitioner(nil).ForTopic(name)}
		s.topics[name] = t
	}
	outdated := time.Since(t.confirmed) >= topicAge
	if !t.lookingUp && (outdated || time.Now().After(t.nextLookup)) {
		t.lookingUp = true
		known := len(t.partitions)
		s.running.Go(func() { s.lookUp(t, known) })
	}
	if outdated {
		t.waiting = append(t.waiting, run...)
		return
	}
	for _, m := range run {
		s.enqueue(t, m)
	}
}

// lookUp finds a topic's partitions. A topic that does not exist never reaches kgo, whose retries
// would hold up the metadata of the others.
func (s *kafkaSession) lookUp(t *kafkaTopic, known int) {
	partitions, err := s.partitionsOf(t.name)
	var held error
	if err == nil {
		held = s.checkReplicas(t.name, partitions)
		err = held
	}
	if err == nil && known > 0 && len(partitions) != known {
		s.refreshClient(t.name, int32(len(partitions)-1))
	}
	if err == nil && s.refusedID && s.mayHaveProducerID() {
		s.end() // The next session is idempotent.
		err = errConnectionLost
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	waiting := t.waiting
	t.waiting, t.lookingUp = nil, false
	if held != nil {
		t.confirmed = time.Time{} // Further messages wait for a lookup.
	}
	if err != nil {
		t.nextLookup = time.Now().Add(kafkaPause)
		if len(t.partitions) == 0 {
			delete(s.topics, t.name)
		}
		for _, m := range waiting {
			m.done(err)
		}
		return
	}
	t.confirmed, t.nextLookup = time.Now(), time.Now().Add(topicAge/2)
	for n := len(t.partitions); n < len(partitions); n++ {
		t.partitions = append(t.partitions, &kafkaPartition{number: int32(n)})
	}
	for _, p := range partitions {
		if p.Partition >= 0 && int(p.Partition) < len(t.partitions) {
			t.partitions[p.Partition].leader = p.Leader
		}
	}
	for _, m := range waiting {
		s.enqueue(t, m)
	}
}

// refreshClient waits briefly until kgo knows a partition, because it fails the records for others.
func (s *kafkaSession) refreshClient(topic string, partition int32) {
	s.client.ForceMetadataRefresh()
	for deadline := time.Now().Add(connectTimeout); time.Now().Before(deadline) && async.Sleep(s.ctx, kafkaPause/10); {
		if leader, _, _ := s.client.PartitionLeader(topic, partition); leader >= 0 {
			return
		}
	}
}

func (s *kafkaSession) partitionsOf(topic string) ([]kmsg.MetadataResponseTopicPartition, error) {
	answer, err := s.metadata(topic)
	if err != nil {
		return nil, err
	}
	if len(answer.Topics) != 1 {
		return nil, fmt.Errorf("the broker returned metadata for %d topics, expected 1", len(answer.Topics))
	}
	if err := kerr.ErrorForCode(answer.Topics[0].ErrorCode); err != nil {
		return nil, s.config.undeliverable(topic, err)
	}
	if len(answer.Topics[0].Partitions) == 0 {
		return nil, s.config.undeliverable(topic, errors.New("the topic has no partitions yet"))
	}
	return answer.Topics[0].Partitions, nil
}

// enqueue adds a message to its partition. The caller holds mu.
func (s *kafkaSession) enqueue(t *kafkaTopic, m startedMessage) {
	p := t.choose(m.Key)
	if p.queue = append(p.queue, m); len(p.queue) == 1 {
		s.running.Go(func() { s.drain(t, p) })
	}
}

// choose returns the partition that Kafka's Java client uses for a key. Without a key, it returns
// one with a leader and the shortest queue, which avoids a broker that hangs.
func (t *kafkaTopic) choose(key string) *kafkaPartition {
	n := len(t.partitions)
	if key != "" {
		return t.partitions[t.byKey.Partition(&kgo.Record{Key: []byte(key)}, n)]
	}
	first := rand.IntN(n)
	best := t.partitions[first]
	for i := 1; i < n && (best.leader < 0 || len(best.queue) > 0); i++ {
		if p := t.partitions[(first+i)%n]; p.leader >= 0 && (best.leader < 0 || len(p.queue) < len(best.queue)) {
			best = p
		}
	}
	return best
}

// drain publishes a partition's queue until it is empty.
func (s *kafkaSession) drain(t *kafkaTopic, p *kafkaPartition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(p.queue) > 0 {
		batch := p.nextBatch(min(maxBatchBytes, s.config.MaxMessage))
		s.mu.Unlock()
		stored, err := s.produce(p.number, batch)
		s.mu.Lock()
		for _, m := range batch[:stored] {
			m.done(nil)
		}
		p.queue = slices.Delete(p.queue, 0, stored)
		switch {
		case err != nil:
			s.reject(t, p, len(batch)-stored, err)
		case p.limit == 0 || p.limit > math.MaxInt16:
			p.limit = math.MaxInt32
		default:
			p.limit *= 2
		}
	}
}

// nextBatch returns at least one message from the front of the queue.
func (p *kafkaPartition) nextBatch(maxBytes int) []startedMessage {
	n := 1
	for size := p.queue[0].size(); n < min(len(p.queue), p.limit); n++ {
		if size += p.queue[n].size(); size > maxBytes {
			break
		}
	}
	return p.queue[:n]
}

// produce returns how many messages, from the first, all in-sync replicas have, and the error of
// the next one.
func (s *kafkaSession) produce(partition int32, batch []startedMessage) (int, error) {
	records := make([]*kgo.Record, len(batch))
	for i, m := range batch {
		records[i] = m.record(partition)
	}
	results := make([]error, len(batch))
	var answered sync.WaitGroup
	answered.Add(len(batch))
	s.handover.RLock()
	for i, r := range records {
		s.client.TryProduce(s.ctx, r, func(_ *kgo.Record, err error) {
			results[i] = err
			answered.Done()
		})
	}
	s.handover.RUnlock()
	answered.Wait()
	for i, err := range results {
		if err != nil {
			return i, err
		}
	}
	return len(batch), nil
}

// reject handles the failure of the first n messages of a queue. The caller holds mu.
func (s *kafkaSession) reject(t *kafkaTopic, p *kafkaPartition, n int, err error) {
	if !blamesRecord(err) {
		err = s.partitionError(t, p, err)
		for _, m := range p.queue {
			m.done(err)
		}
		p.queue, p.limit, t.nextLookup = nil, 0, time.Time{}
		return
	}
	if n > 1 {
		// Smaller batches find the message that is to blame, or fit a topic with a low size limit.
		p.limit = n / 2
		return
	}
	culprit := p.queue[0]
	err = s.config.undeliverable(t.name, err)
	p.queue = slices.DeleteFunc(p.queue, func(m startedMessage) bool {
		fails := m.outgoing == culprit.outgoing || m.Key != "" && m.Key == culprit.Key
		if fails {
			m.done(err)
		}
		return fails
	})
}

// blamesRecord reports whether the broker may have rejected a batch for its size or for one record.
func blamesRecord(err error) bool {
	return slices.ContainsFunc([]error{
		kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.CorruptMessage, kerr.InvalidTimestamp, kerr.PolicyViolation,
	}, func(target error) bool { return errors.Is(err, target) })
}

// partitionError explains a failure that concerns all messages of a partition.
func (s *kafkaSession) partitionError(t *kafkaTopic, p *kafkaPartition, err error) error {
	if s.ctx.Err() != nil {
		return errConnectionLost
	}
	if errors.Is(err, kerr.UnknownTopicID) || errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
		// A client never recovers from a recreated topic or a refused producer ID. Purging the topic
		// would reuse sequence numbers, and a broker drops what it takes for a repeat.
		s.end()
	}
	if p.leader < 0 || errors.Is(err, kerr.LeaderNotAvailable) {
		err = errors.New("it has no leader: start the brokers that are down")
	} else if cause, ok := s.failures.Load(p.leader); ok {
		err = cause.(error)
	}
	return s.config.undeliverable(t.name, fmt.Errorf("partition %d: %w", p.number, err))
}
