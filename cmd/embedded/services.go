package embedded

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch"
)

// serviceTarget is the address with which every service is registered. The real one must stay out of the
// log: after a restart, the leader would deliver decisions to whichever service has that port by then.
// Names in .invalid never resolve (RFC 6761).
const serviceTarget = "embedded.invalid:1"

// serviceDriver is the gRPC driver, except that it replaces serviceTarget with the service's current address.
type serviceDriver struct {
	grpcparticipant.Driver
	allowsRemote bool     // set once
	running      sync.Map // from a name to its runningService
}

type runningService struct {
	address  string
	identity string // of the file with its votes
}

// service returns the service with this name, or the zero value if it is not running.
func (d *serviceDriver) service(name string) runningService {
	value, _ := d.running.Load(name)
	s, _ := value.(runningService)
	return s
}

func isService(config []byte) bool {
	var cfg grpcparticipant.Config
	return json.Unmarshal(config, &cfg) == nil && cfg.Target == serviceTarget
}

// Check implements [participants.Driver].
func (d *serviceDriver) Check(config []byte) error {
	if !d.allowsRemote && !isService(config) {
		return errNeedsDir
	}
	return d.Driver.Check(config)
}

// Probe implements [participants.Prober]. A service that moves to its own server takes its file along, and so keeps
// its identity.
func (d *serviceDriver) Probe(_ context.Context, r participants.Registration, _ hclog.Logger) (string, error) {
	if !isService(r.Config) {
		return r.Identity, nil
	}
	return cmp.Or(d.service(r.Name).identity, r.Identity), nil
}

// Open implements [participants.Driver].
func (d *serviceDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if isService(r.Config) {
		s := d.service(r.Name)
		switch {
		case s.address == "":
			return nil, fmt.Errorf("%s was a service in an earlier run: add it to Config.Services again, or remove it with DeleteParticipant", r.Name)
		case r.Identity != "" && r.Identity != s.identity: // Start is about to fail, or to replace the registration.
			return nil, fmt.Errorf("%s was registered with another file of votes", r.Name)
		}
		r.Config = fmt.Appendf(nil, `{"target": %q}`, s.address)
	}
	return d.Driver.Open(ctx, r, log)
}

// serve runs a service on a free port until stop is called. It calls onFailure if the server stops earlier.
func (d *serviceDriver) serve(dir, name string, service branch.Foreign, log hclog.Logger, onFailure func(error)) (stop func() error, err error) {
	db, identity, err := openVotes(dir, name)
	if err != nil {
		return nil, err
	}
	server, err := branch.NewForeign(db, service, branch.Config{Log: log.Named(name)})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() {
		defer close(served)
		// gRPC returns ErrServerStopped if stop is called before the server has started.
		if err := server.Serve(ctx, listener); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			err = fmt.Errorf("service %s: %w", name, err)
			onFailure(err)
			served <- err
		}
	}()
	d.running.Store(name, runningService{listener.Addr().String(), identity})
	return func() error {
		cancel()
		err := <-served
		return errors.Join(err, db.Close())
	}, nil
}

// serviceSet starts and stops the services of a Config. Only Start and Close use it.
type serviceSet struct {
	cfg       Config
	dir       string
	logger    hclog.Logger
	onFailure func(error)
	driver    serviceDriver
	stops     []func() error
}

// start serves the services that are not running yet. Unless create is set, it skips those without a file, because only
// their registrations show whether they are new or have lost it.
func (s *serviceSet) start(create bool) error {
	for name, service := range s.cfg.Services {
		info, err := os.Stat(votesPath(s.dir, name))
		missing := errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0
		if missing && !create || s.driver.service(name).address != "" {
			continue
		}
		stop, err := s.driver.serve(s.dir, name, service, s.logger, s.onFailure)
		if err != nil {
			return fmt.Errorf("service %s: %w", name, err)
		}
		s.stops = append(s.stops, stop)
	}
	return nil
}

// findLost returns the services that have lost their files, or an error for each loss that is not accepted.
func (s *serviceSet) findLost(registered map[string]*decreev1.Participant) (lost map[string]bool, problems error) {
	lost = map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(s.cfg.Services)) {
		var err error
		lost[name], err = checkVotes(registered[name], s.dir, s.driver.service(name).identity, s.cfg.LostVotes)
		problems = errors.Join(problems, err)
	}
	return lost, problems
}

func (s *serviceSet) stop() (err error) {
	for _, stop := range s.stops {
		err = errors.Join(err, stop())
	}
	return err
}
