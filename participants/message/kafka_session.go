package message

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/loopback"
)

const (
	// kafkaPause is the longest pause between retries, the shortest between health checks, and how
	// long a lookup waits for one broker before it also asks the next.
	kafkaPause = 250 * time.Millisecond
	// kafkaRetries is low so that the broker's error soon reaches the operator. The coordinator
	// then retries. The limit does not apply to a record that the broker may have stored: kgo
	// repeats that with the same sequence number until it knows.
	kafkaRetries = 4
	// pingInterval is how often the brokers are checked while no connection breaks.
	pingInterval = 10 * time.Second
	// maxKafkaAnswer bounds a response, which may come from something other than Kafka.
	maxKafkaAnswer = 16 << 20
)

// kafkaSession is a producer for a cluster of which at least one broker answers.
type kafkaSession struct {
	// Set once by connect.
	config    *KafkaConfig
	refusedID bool // the session is not idempotent, because the broker refused a producer ID
	client    *kgo.Client
	ctx       context.Context // of the client and all goroutines
	end       context.CancelFunc
	running   sync.WaitGroup // close waits for it
	broken    chan struct{}  // signals to watch that a connection was closed
	failures  sync.Map       // by node ID, the error of the last attempt to connect, if it failed
	// handover is held for reading while a batch is passed to the client. See [gatedConn].
	handover sync.RWMutex

	mu     sync.Mutex
	topics map[string]*kafkaTopic // guarded by mu, like everything in them
}

var _ pipeliner = (*kafkaSession)(nil)

func (c *KafkaConfig) connect(ctx context.Context) (session, error) {
	s, err := c.newSession(ctx, c.Idempotent == nil || *c.Idempotent)
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		// The user may not write to any topic yet, or Kafka is older than 2.8, where that permission
		// does not include a producer ID.
		hclog.FromContext(ctx).Warn("Kafka refused a producer ID, so retries can store duplicates; allow the user to write to its topics, and before Kafka 2.8 grant IdempotentWrite on the cluster")
		if s, err = c.newSession(ctx, false); err == nil {
			s.refusedID = true
		}
	}
	if err != nil {
		return nil, err
	}
	s.running.Go(s.watch)
	return s, nil
}

func (c *KafkaConfig) newSession(ctx context.Context, idempotent bool) (_ *kafkaSession, err error) {
	s := &kafkaSession{config: c, broken: make(chan struct{}, 1), topics: map[string]*kafkaTopic{}}
	s.ctx, s.end = context.WithCancel(ctx)
	options := []kgo.Opt{
		kgo.WithContext(s.ctx), kgo.WithHooks(s), kgo.ClientID("decree"), kgo.DisableClientMetrics(),
		kgo.SeedBrokers(c.Servers...), kgo.Dialer(s.dial), kgo.SASL(c.login(s.ctx)...),
		kgo.RequestTimeoutOverhead(connectTimeout), kgo.BrokerMaxReadBytes(maxKafkaAnswer), kgo.FetchMaxBytes(maxKafkaAnswer),
		kgo.MetadataMinAge(kafkaPause), kgo.MetadataMaxAge(topicAge),
		kgo.RetryBackoffFn(func(failures int) time.Duration { return min(time.Duration(failures)*kafkaPause/5, kafkaPause) }),
		kgo.RequiredAcks(kgo.AllISRAcks()), kgo.RecordRetries(kafkaRetries),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		// Not every compatible broker accepts compression. A topic can set compression.type.
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		// The session forms the batches, so the client only has to wait until it has all of one.
		kgo.ProducerLinger(time.Millisecond),
		// The coordinator bounds what waits, and only the broker may call a message too large.
		kgo.MaxBufferedRecords(math.MaxInt32), kgo.ProducerBatchMaxBytes(maxMaxMessage + maxBatchBytes),
	}
	if !idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	if s.client, err = kgo.NewClient(options...); err != nil {
		s.end()
		return nil, fmt.Errorf("create the Kafka client: %w", err)
	}
	if _, err = s.metadata(); err == nil {
		if _, _, err = s.client.ProducerID(s.ctx); err != nil {
			err = fmt.Errorf("get a producer ID from Kafka: %w", err)
		}
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// mayHaveProducerID reports whether the broker would now accept an idempotent producer.
func (s *kafkaSession) mayHaveProducerID() bool {
	ctx, cancel := context.WithTimeout(s.ctx, connectTimeout)
	defer cancel()
	answer, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(ctx, s.client)
	return err == nil && answer.ErrorCode == 0
}

// dial applies the node's rules to every address, including those that brokers advertise.
func (s *kafkaSession) dial(_ context.Context, _, address string) (net.Conn, error) {
	if host, _, err := net.SplitHostPort(address); err == nil && s.config.Insecure == nil && s.config.insecure() && !loopback.Only(host) {
		return nil, errors.New(`unlike the registered servers, it is not a loopback address: register with "insecure": false for TLS, or true for plain text`)
	}
	conn, err := s.config.dial(s.ctx, address)
	if err != nil {
		return nil, err
	}
	return gatedConn{conn, &s.handover}, nil
}

// gatedConn sends nothing while a batch is being passed to the client, one record at a time.
// Otherwise a broker could reject the first records and then accept the rest.
type gatedConn struct {
	net.Conn
	handover *sync.RWMutex
}

func (c gatedConn) Write(b []byte) (int, error) {
	c.handover.Lock()
	//lint:ignore SA2001 Taking the lock waits for the readers, and the write must not hold it.
	c.handover.Unlock()
	return c.Conn.Write(b)
}

// OnBrokerConnect implements [kgo.HookBrokerConnect]. The error of a record that ran out of
// retries does not include this cause.
func (s *kafkaSession) OnBrokerConnect(b kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	if err == nil {
		s.failures.Delete(b.NodeID)
		return
	}
	s.failures.Store(b.NodeID, fmt.Errorf("connect to Kafka at %s: %w", hostPort(b.Host, b.Port), s.config.explainLogin(err)))
}

// OnBrokerDisconnect implements [kgo.HookBrokerDisconnect].
func (s *kafkaSession) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) { async.Signal(s.broken) }

func hostPort(host string, port int32) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port)))
}

// watch ends the session when no broker answers. A ping also teaches the client the addresses of
// the brokers that are not registered.
func (s *kafkaSession) watch() {
	defer s.end()
	for s.client.Ping(s.ctx) == nil || s.ctx.Err() == nil && s.client.Ping(s.ctx) == nil { // the first may find a stale connection
		async.Sleep(s.ctx, kafkaPause)
		select {
		case <-s.broken:
		case <-time.After(pingInterval):
		case <-s.ctx.Done():
		}
	}
}

func (s *kafkaSession) ended() <-chan struct{} { return s.ctx.Done() }

func (s *kafkaSession) close() {
	s.mu.Lock() // startPublish starts no goroutine after this
	s.end()
	s.mu.Unlock()
	s.client.Close()
	s.running.Wait()
}

func (s *kafkaSession) metadata(topics ...string) (*kmsg.MetadataResponse, error) {
	answer, err := s.askAny(s.ctx, func() kmsg.Request { return metadataRequest(topics...) })
	if err != nil {
		return nil, err
	}
	return answer.(*kmsg.MetadataResponse), nil
}

// askAny returns the first answer of any broker. It asks one more after each failure or pause,
// so that a broker that hangs delays it only briefly. ctx ends only the wait, because canceling a
// request would close its connection.
func (s *kafkaSession) askAny(ctx context.Context, request func() kmsg.Request) (kmsg.Response, error) {
	brokers := s.client.DiscoveredBrokers()
	rand.Shuffle(len(brokers), func(i, j int) { brokers[i], brokers[j] = brokers[j], brokers[i] })
	brokers = append(brokers, s.client.SeedBrokers()...)
	type result struct {
		answer kmsg.Response
		err    error
	}
	results := make(chan result, len(brokers))
	var problems []error
	for asked := 0; len(problems) < len(brokers); {
		if asked < len(brokers) {
			b := brokers[asked]
			asked++
			s.running.Go(func() {
				answer, err := b.Request(s.ctx, request())
				results <- result{answer, err}
			})
		}
		select {
		case r := <-results:
			if r.err == nil {
				return r.answer, nil
			}
			problems = append(problems, s.config.explainLogin(r.err))
		case <-time.After(kafkaPause):
		case <-ctx.Done():
			return nil, fmt.Errorf("no Kafka broker answered: %w", ctx.Err())
		}
	}
	return nil, fmt.Errorf("connect to Kafka: %w", errors.Join(problems...))
}

func metadataRequest(topics ...string) *kmsg.MetadataRequest {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{} // nil would mean all
	for _, name := range topics {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	return request
}

// checkServerSetup connects to every broker at its advertised address, because a message must go
// to the leader of its partition.
func (c *KafkaConfig) checkServerSetup(ctx context.Context, at session) error {
	s := at.(*kafkaSession)
	answer, err := s.metadata()
	if err != nil {
		return err
	}
	for _, b := range answer.Brokers {
		if _, err := s.client.Broker(int(b.NodeID)).Request(ctx, metadataRequest()); err != nil {
			return fmt.Errorf("this node cannot use the broker address %s (advertised.listeners): %w", hostPort(b.Host, b.Port), c.explainLogin(err))
		}
	}
	return nil
}
