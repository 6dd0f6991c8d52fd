package embedded

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/transport/branch"
)

// serviceTarget is the address with which every service is registered. The real one must stay out of the
// log: after a restart, the leader would deliver decisions to whichever service has that port by then.
// Names in .invalid never resolve (RFC 6761).
const serviceTarget = "embedded.invalid:1"

// lockTimeout is how long Start waits for another process to release a service's file.
const lockTimeout = time.Second

// serviceDriver is the gRPC driver, except that it replaces serviceTarget with the service's current address.
type serviceDriver struct {
	grpcparticipant.Driver
	addresses map[string]string // by name; read-only once the nodes have started
}

// Open implements [participants.Driver].
func (d serviceDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	var cfg grpcparticipant.Config
	if json.Unmarshal(r.Config, &cfg) == nil && cfg.Target == serviceTarget {
		address, ok := d.addresses[r.Name]
		if !ok {
			return nil, fmt.Errorf("%s was a service in an earlier run: add it to Config.Services again, or remove it with DeleteParticipant", r.Name)
		}
		r.Config = fmt.Appendf(nil, `{"target": %q}`, address)
	}
	return d.Driver.Open(ctx, r, log)
}

// serve runs a service on a free port until stop is called. It calls onFailure if the server stops earlier.
func serve(dir, name string, service branch.Foreign, log hclog.Logger, onFailure func(error)) (address string, stop func() error, err error) {
	db, err := bbolt.Open(filepath.Join(dir, "service-"+name+".db"), 0o600, &bbolt.Options{Timeout: lockTimeout})
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = fmt.Errorf("%s is in use by another cluster; close that one, or use another directory", dir)
	}
	if err != nil {
		return "", nil, err
	}
	if err := syncDir(dir); err != nil {
		return "", nil, errors.Join(err, db.Close())
	}
	server, err := branch.NewForeign(db, service, branch.Config{Log: log.Named(name)})
	if err != nil {
		return "", nil, errors.Join(err, db.Close())
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, errors.Join(err, db.Close())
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
	return listener.Addr().String(), func() error {
		cancel()
		err := <-served
		return errors.Join(err, db.Close())
	}, nil
}

// syncDir makes the name of a new file durable. bbolt syncs only its contents.
func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
