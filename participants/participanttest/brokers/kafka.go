package brokers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// The login for a Kafka cluster's SecureAddresses. It works with PLAIN and both SCRAM mechanisms,
// and OAUTHBEARER accepts unsigned tokens. The user has no permissions until [KafkaCluster.Allow].
const (
	KafkaUser     = "decree"
	KafkaPassword = "hunter2"
)

// smallJVM makes a server start quickly and use little memory.
var smallJVM = []string{"-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"}

// KafkaOptions describes a Kafka cluster. The zero value is one broker with a plain-text listener.
type KafkaOptions struct {
	Brokers int
	// Certificate and Key, in PEM, add a listener to each broker that requires TLS and SASL.
	Certificate, Key []byte
	// Advertise returns the address at which clients reach a plain-text listener.
	Advertise func(address string) string
}

// KafkaCluster is a real Kafka cluster in KRaft mode. Its topics have a replica on every broker.
type KafkaCluster struct {
	// Brokers is indexed by node ID.
	Brokers []*Server
	// Addresses are the advertised plain-text listeners, at which clients may do anything.
	Addresses       []string
	SecureAddresses []string

	t     testing.TB
	admin *kgo.Client
}

// Kafka starts a cluster, which takes some seconds for each broker. Several brokers get a controller
// in a process of its own, so that the cluster notices the loss of any number of them.
func Kafka(t testing.TB, o KafkaOptions) *KafkaCluster {
	t.Helper()
	program, brokers := find(t, "kafka-java", "kafka-4.1"), cmp.Or(o.Brokers, 1)
	k := &KafkaCluster{t: t}
	controller, controllerID := ports.ForTest(t), brokers
	if brokers == 1 {
		controllerID = 0
	}
	nodes, failures := make([]*Server, controllerID+1), make([]error, controllerID+1)
	var formatted sync.WaitGroup
	for id := range nodes {
		dir := t.TempDir()
		s := &Server{t: t, Address: controller}
		var roles, listeners []string
		settings := fmt.Sprintf(kafkaSettings, id, filepath.Join(dir, "data"), controllerID, controller)
		if id == controllerID {
			roles, listeners = []string{"controller"}, []string{"CONTROLLER://" + controller}
		}
		if id < brokers {
			s.Address = ports.ForTest(t)
			own, more := k.addBroker(s, dir, o)
			roles, listeners, settings = append(roles, "broker"), append(listeners, own...), settings+more
		}
		config := write(t, dir, "server.properties",
			fmt.Sprintf("%sprocess.roles=%s\nlisteners=%s\n", settings, strings.Join(roles, ","), strings.Join(listeners, ",")))
		s.command = func() *exec.Cmd {
			arguments := append([]string{"-c", guardScript, "guard", program}, smallJVM...)
			return exec.Command("/bin/sh", append(arguments, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "kafka.Kafka", config)...)
		}
		nodes[id] = s
		formatted.Go(func() { failures[id] = formatKafka(program, config) })
	}
	formatted.Wait()
	if err := errors.Join(failures...); err != nil {
		t.Fatal(err)
	}
	for id := controllerID; id >= 0; id-- {
		nodes[id].begin()
	}
	k.admin = k.Client(t)
	poll.NoError(t, "the brokers to register", func() error {
		answer, err := k.metadata()
		if err == nil && len(answer.Brokers) < brokers {
			return fmt.Errorf("%d have registered", len(answer.Brokers))
		}
		return err
	})
	return k
}

const kafkaSettings = `node.id=%d
log.dirs=%s
controller.quorum.voters=%d@%s
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
broker.heartbeat.interval.ms=500
log.cleaner.dedupe.buffer.size=2097152
`

const kafkaSecuritySettings = `ssl.keystore.type=PEM
ssl.keystore.location=%s
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
listener.name.sasl_ssl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_%s="%s";
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
`

// addBroker returns the listeners and the settings that make a node a broker.
func (k *KafkaCluster) addBroker(s *Server, dir string, o KafkaOptions) (listeners []string, settings string) {
	address := s.Address
	if o.Advertise != nil {
		address = o.Advertise(address)
	}
	k.Brokers, k.Addresses = append(k.Brokers, s), append(k.Addresses, address)
	listeners, settings = []string{"PLAINTEXT://" + s.Address}, "advertised.listeners=PLAINTEXT://"+address
	if o.Certificate == nil {
		return listeners, settings + "\n"
	}
	secure := ports.ForTest(k.t)
	k.SecureAddresses = append(k.SecureAddresses, secure)
	keystore := write(k.t, dir, "keystore.pem", string(o.Key)+string(o.Certificate))
	return append(listeners, "SASL_SSL://"+secure),
		settings + ",SASL_SSL://" + secure + "\n" + fmt.Sprintf(kafkaSecuritySettings, keystore, KafkaUser, KafkaPassword)
}

// formatKafka initializes a node's data directory.
func formatKafka(program, config string) error {
	const clusterID = "ZGVjcmVlLXRlc3QtMDAwMQ" // any 16 bytes in base64
	login := fmt.Sprintf("=[name=%s,password=%s]", KafkaUser, KafkaPassword)
	output, err := exec.Command(program, append(smallJVM, "kafka.tools.StorageTool", "format", "--cluster-id", clusterID, "--config", config,
		"--add-scram", "SCRAM-SHA-256"+login, "--add-scram", "SCRAM-SHA-512"+login)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("format Kafka's storage: %w\n%s", err, output)
	}
	return nil
}

// Client returns a client with all permissions, which is closed when t ends.
func (k *KafkaCluster) Client(t testing.TB, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(k.Addresses...))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func (k *KafkaCluster) metadata(topics ...string) (*kmsg.MetadataResponse, error) {
	request := kmsg.NewPtrMetadataRequest()
	for _, topic := range topics {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	return request.RequestWith(k.t.Context(), k.admin)
}

// AwaitPartitions waits until a topic has the given number of partitions, each with a leader and
// exactly inSync replicas in sync. It returns the leaders' node IDs, by partition.
func (k *KafkaCluster) AwaitPartitions(t testing.TB, topic string, partitions, inSync int) (leaders []int32) {
	t.Helper()
	leaders = make([]int32, partitions)
	poll.NoError(t, fmt.Sprintf("%d partitions of %s with %d replicas in sync", partitions, topic, inSync), func() error {
		answer, err := k.metadata(topic)
		if err != nil {
			return err
		}
		if n := len(answer.Topics[0].Partitions); n != partitions {
			return fmt.Errorf("it has %d partitions", n)
		}
		for _, p := range answer.Topics[0].Partitions {
			if p.Leader < 0 || len(p.ISR) != inSync {
				return fmt.Errorf("partition %d has the leader %d and the in-sync replicas %v", p.Partition, p.Leader, p.ISR)
			}
			leaders[p.Partition] = p.Leader
		}
		// A leader is announced before it serves. Without enough replicas, it may not report its offsets.
		if inSync == len(k.Brokers) {
			_, err = k.EndOffsets(topic, partitions)
		}
		return err
	})
	return leaders
}

// EndOffsets returns the high watermarks of a topic, by partition. It fails during an election.
func (k *KafkaCluster) EndOffsets(topic string, partitions int) ([]int64, error) {
	const latest = -1
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic}}
	for p := range int32(partitions) {
		request.Topics[0].Partitions = append(request.Topics[0].Partitions,
			kmsg.ListOffsetsRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, Timestamp: latest})
	}
	answer, err := request.RequestWith(k.t.Context(), k.admin)
	if err != nil {
		return nil, err
	}
	ends := make([]int64, partitions)
	for _, topic := range answer.Topics {
		for _, p := range topic.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, fmt.Errorf("partition %d: %w", p.Partition, err)
			}
			ends[p.Partition] = p.Offset
		}
	}
	return ends, nil
}

// Records returns all records of a topic. Those of one partition are in order.
func (k *KafkaCluster) Records(t testing.TB, topic string, partitions int) (all []*kgo.Record) {
	t.Helper()
	var total int64
	poll.NoError(t, "the end offsets of "+topic, func() error {
		ends, err := k.EndOffsets(topic, partitions)
		for _, end := range ends {
			total += end
		}
		return err
	})
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	for client := k.Client(t, kgo.ConsumeTopics(topic)); int64(len(all)) < total; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("read %s after %d of %d records: %v", topic, len(all), total, err)
		}
		all = append(all, fetches.Records()...)
	}
	return all
}

// CreateTopic creates a topic that needs a majority of its replicas in sync, and waits until it is
// ready. Each setting has the form NAME=VALUE.
func (k *KafkaCluster) CreateTopic(t testing.TB, topic string, partitions int, settings ...string) {
	t.Helper()
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: int32(partitions), ReplicationFactor: int16(len(k.Brokers))}}
	for _, setting := range append(settings, "min.insync.replicas="+strconv.Itoa(len(k.Brokers)/2+1)) {
		name, value, _ := strings.Cut(setting, "=")
		request.Topics[0].Configs = append(request.Topics[0].Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	if answer, err := request.RequestWith(t.Context(), k.admin); err != nil || answer.Topics[0].ErrorCode != 0 {
		t.Fatalf("create the topic %s: %v, %+v", topic, err, answer)
	}
	k.AwaitPartitions(t, topic, partitions, len(k.Brokers))
}

// GrowTopic raises the number of a topic's partitions, and waits until they are ready.
func (k *KafkaCluster) GrowTopic(t testing.TB, topic string, partitions int) {
	t.Helper()
	request := kmsg.NewPtrCreatePartitionsRequest()
	request.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: int32(partitions)}}
	if answer, err := request.RequestWith(t.Context(), k.admin); err != nil || answer.Topics[0].ErrorCode != 0 {
		t.Fatalf("add partitions to %s: %v, %+v", topic, err, answer)
	}
	k.AwaitPartitions(t, topic, partitions, len(k.Brokers))
}

// DeleteTopic deletes a topic.
func (k *KafkaCluster) DeleteTopic(t testing.TB, topic string) {
	t.Helper()
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}
	if answer, err := request.RequestWith(t.Context(), k.admin); err != nil || answer.Topics[0].ErrorCode != 0 {
		t.Fatalf("delete the topic %s: %v, %+v", topic, err, answer)
	}
}

// Allow lets KafkaUser write to a topic. The brokers learn of it shortly afterwards.
func (k *KafkaCluster) Allow(t testing.TB, topic string) {
	t.Helper()
	request := kmsg.NewPtrCreateACLsRequest()
	request.Creations = []kmsg.CreateACLsRequestCreation{{
		ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: topic, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal: "User:" + KafkaUser, Host: "*", Operation: kmsg.ACLOperationWrite, PermissionType: kmsg.ACLPermissionTypeAllow,
	}}
	if answer, err := request.RequestWith(t.Context(), k.admin); err != nil || answer.Results[0].ErrorCode != 0 {
		t.Fatalf("allow writes to %s: %v, %+v", topic, err, answer)
	}
}
