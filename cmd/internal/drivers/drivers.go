// Package drivers lists the participant drivers that are compiled into the binary.
package drivers

import (
	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/mysql"
	"github.com/decree-tx/decree/participants/postgres"
	"github.com/decree-tx/decree/participants/remote"
	"github.com/decree-tx/decree/participants/service"
	"github.com/decree-tx/decree/participants/sim"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/xa"
)

// The names of the gRPC and HTTP drivers.
const (
	GRPC = "grpc"
	HTTP = "http"
)

// All returns every participant driver, for a process that runs several nodes or none.
func All() participants.Drivers { return ForNode("", "") }

// ForNode returns every participant driver for a node that has its own process. The drivers only
// connect to services in the given networks.
func ForNode(node string, networks remote.Networks) participants.Drivers {
	budgets, dsns := &sqldriver.Budgets{}, &sqldriver.WorkingDSNs{}
	return participants.Drivers{
		GRPC:       grpcparticipant.Driver{Networks: networks},
		HTTP:       httpparticipant.Driver{Networks: networks},
		"kafka":    message.Kafka(networks),
		"kv":       &kv.Driver{Node: node},
		"mysql":    mysql.Driver{Budgets: budgets, WorkingDSNs: dsns},
		"nats":     message.NATS(networks),
		"postgres": postgres.Driver{Budgets: budgets, WorkingDSNs: dsns},
		"rabbitmq": message.RabbitMQ(networks),
		"service":  service.Driver{Networks: networks},
		"sim":      &sim.Driver{Node: node},
		"xa":       xa.Driver{},
	}
}
