package message

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants"
)

const minInSyncSetting = "min.insync.replicas"

// checkReplicas returns an error if messages must wait because one of a topic's several replicas can acknowledge
// them alone. If the setting cannot be read, they wait only while a leader is the last replica in sync.
func (s *kafkaSession) checkReplicas(topic string, partitions []kmsg.MetadataResponseTopicPartition) error {
	i := slices.IndexFunc(partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return len(p.Replicas) > 1 })
	if i < 0 {
		return s.config.holdFor(topic)
	}
	setting := s.minInSync(topic)
	alone := slices.ContainsFunc(partitions, func(p kmsg.MetadataResponseTopicPartition) bool {
		return len(p.Replicas) > 1 && len(p.ISR) == 1 && p.Leader >= 0
	})
	f := participants.Finding{Name: oneReplica + ":" + topic}
	switch {
	case setting == "1":
		f.Detail = fmt.Sprintf("topic %s can acknowledge a message that only one of its %d replicas has, which is lost with that broker: "+
			"run kafka-configs.sh --bootstrap-server %s --alter --topic %[1]s --add-config %[4]s=2", topic, len(partitions[i].Replicas), s.config.Servers[0], minInSyncSetting)
	case setting == "" && alone:
		f.Detail = fmt.Sprintf("a partition of topic %s has only one replica in sync, and decree cannot read whether %s allows that: "+
			"start the brokers that are down, and grant DescribeConfigs on the topic", topic, minInSyncSetting)
	default:
		return s.config.holdFor(topic)
	}
	return s.config.holdFor(topic, f)
}

// minInSync returns a topic's min.insync.replicas, or "" if the user may not read it or no broker reports it.
func (s *kafkaSession) minInSync(topic string) string {
	ctx, cancel := context.WithTimeout(s.ctx, askTimeout)
	defer cancel()
	answer, err := s.askAny(ctx, func() kmsg.Request {
		request := kmsg.NewPtrDescribeConfigsRequest()
		request.Resources = []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{minInSyncSetting},
		}}
		return request
	})
	if err != nil {
		return ""
	}
	for _, resource := range answer.(*kmsg.DescribeConfigsResponse).Resources {
		for _, c := range resource.Configs {
			if resource.ErrorCode == 0 && c.Name == minInSyncSetting && c.Value != nil {
				return *c.Value
			}
		}
	}
	return ""
}
