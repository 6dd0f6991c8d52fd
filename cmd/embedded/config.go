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
	"github.com/decree-tx/decree/participants"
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
	// is a temporary directory that Close removes, which allows only Services and the sim driver.
	Dir string
	// Temporary allows every driver without a Dir, for tests and disposable data. The next run commits the same
	// idempotency keys again, and the branches that this one leaves prepared keep their locks.
	Temporary bool
	// LostVotes accepts that some services' files in Dir are permanently lost. Start's error gives the value to add.
	// Such a service gets a new file, and the commits that it was still owed become damage.
	LostVotes []string
	// Logger receives the logs of the nodes and services. By default, only a failure that stops one of
	// them is logged, with the standard log package.
	Logger hclog.Logger
}

// Validate returns an error that lists every problem in c, or nil if there are none. It connects to nothing.
func (c Config) Validate() error {
	_, err := c.registrations()
	return err
}

var errNeedsDir = errors.New("without Config.Dir the cluster forgets its idempotency keys and decisions when it stops, " +
	"so a retry would commit twice: set Config.Dir, or set Config.Temporary if the data is disposable, as in a test")

// allows reports whether a driver may be used for something other than Services.
func (c Config) allows(driver string) bool { return c.Dir != "" || c.Temporary || driver == "sim" }

// refusedDriver replaces a driver that the Config does not allow, so that PutParticipant cannot register it either.
type refusedDriver struct{ participants.Driver }

// Check implements [participants.Driver].
func (refusedDriver) Check([]byte) error { return errNeedsDir }

func (c Config) registrations() (all []*decreev1.Participant, err error) {
	if strings.TrimSpace(c.Participants) != "" {
		all, err = registrations.Parse("the text in Config.Participants", []byte(c.Participants))
	}
	if err != nil && !strings.Contains(c.Participants, ":") {
		err = fmt.Errorf("%w; if that is a path, pass the file's contents instead", err)
	}
	problems := []error{err}
	if c.Temporary && c.Dir != "" {
		problems = append(problems, errors.New("both Config.Dir and Config.Temporary are set; remove one"))
	}
	for _, p := range all {
		if !c.allows(p.GetDriver()) {
			problems = append(problems, fmt.Errorf("participant %s: %w", p.GetName(), errNeedsDir))
		}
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
