package embedded

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/registrations"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch"
)

// Services maps participant names to values with the methods Prepare, Commit and Abort. The methods are
// called concurrently for different transactions, and can be called again after an error or a crash.
// Package [branch] has the rules, and [branch.NewForeign] serves the same value from its own process.
type Services map[string]branch.Foreign

// A Config describes a cluster. The zero value is a temporary cluster without participants.
type Config struct {
	// Services are the participants that run in this process.
	Services Services
	// Participants registers databases, brokers and remote services. It is the YAML or JSON text of a file
	// for "decree participant apply", such as:
	//
	//	orders: {driver: postgres, dsn: "env:ORDERS_DSN", raw_sql: true}
	Participants string
	// Dir is where the cluster keeps its decisions, keys and registrations, and the services' votes. A
	// later Start with the same directory finishes the transactions that this run leaves open. The default
	// is a temporary directory that Close removes, which is only for data that you can afford to lose.
	Dir string
	// Logger receives the logs of the nodes and services. By default, only a failure that stops one of
	// them is logged, with the standard log package.
	Logger hclog.Logger
}

// Validate returns an error that lists every problem in c, or nil if there are none. It connects to nothing.
func (c Config) Validate() error {
	_, err := c.registrations()
	return err
}

func (c Config) registrations() (all []*decreev1.Participant, err error) {
	if strings.TrimSpace(c.Participants) != "" {
		all, err = registrations.Parse("the text in Config.Participants", []byte(c.Participants))
	}
	if err != nil && !strings.Contains(c.Participants, ":") {
		err = fmt.Errorf("%w; if that is a path, pass the file's contents instead", err)
	}
	problems := []error{err}
	for _, p := range all {
		if _, both := c.Services[p.GetName()]; both {
			problems = append(problems, fmt.Errorf("%q is in both Config.Services and Config.Participants; rename or remove one", p.GetName()))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(c.Services)) {
		if !access.ParticipantName.MatchString(name) { // The name becomes part of a path before the cluster sees it.
			problems = append(problems, fmt.Errorf("invalid service name %q: use up to 63 letters, digits, '.', '_' and '-', starting with a letter", name))
		}
		if c.Services[name] == nil {
			problems = append(problems, fmt.Errorf("service %q is nil; give a value with the methods Prepare, Commit and Abort", name))
		}
		settings := &structpb.Struct{Fields: map[string]*structpb.Value{"target": structpb.NewStringValue(serviceTarget)}}
		all = append(all, &decreev1.Participant{Name: name, Driver: drivers.GRPC, Config: settings})
	}
	return all, errors.Join(problems...)
}
