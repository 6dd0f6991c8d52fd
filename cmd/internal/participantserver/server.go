// Package participantserver runs a participant as a process of its own, for the commands that
// serve one.
package participantserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/operator"
	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/transport/certs"
)

// Flags are the flags of the commands that serve a participant.
type Flags struct {
	listen, logLevel, operatorAddr string
	operatorPublic                 bool
	files                          certs.Files
	insecure                       bool
}

// Register adds the flags to cmd.
func (s *Flags) Register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&s.listen, "listen", "127.0.0.1:7401", "serve gRPC at `host:port`")
	cmd.Flags().StringVar(&s.logLevel, "log-level", "info", "log level: trace, debug, info, warn, error or off")
	cmd.Flags().StringVar(&s.operatorAddr, "operator-addr", "", "serve health checks, profiles (net/http/pprof) and log levels at this loopback `host:port`; empty disables them")
	cmd.Flags().StringVar(&s.files.CA, "ca", "", "PEM `file` with the cluster's CA certificates; only the cluster's nodes may connect")
	cmd.Flags().StringVar(&s.files.Certificate, "cert", "", "PEM `file` with the participant's certificate (see decree cert issue participant)")
	cmd.Flags().StringVar(&s.files.Key, "key", "", "PEM `file` with the participant's private key")
	cmd.Flags().BoolVar(&s.insecure, "insecure", false, "allow a non-loopback address without TLS or authentication")
	cmd.Flags().BoolVar(&s.operatorPublic, "operator-public", false, "allow a non-loopback --operator-addr; profiles can expose memory contents")
}

func (s *Flags) check() error {
	if hclog.LevelFromString(s.logLevel) == hclog.NoLevel {
		return cli.Usagef("--log-level %q: expected trace, debug, info, warn, error or off", s.logLevel)
	}
	if s.operatorAddr != "" {
		if err := operator.Check(s.operatorAddr, s.operatorPublic); err != nil {
			return cli.Usagef("--operator-addr %w", err)
		}
	}
	switch some, all := s.files != (certs.Files{}), s.files.CA != "" && s.files.Certificate != "" && s.files.Key != ""; {
	case some && !all:
		return cli.Usagef("--ca, --cert and --key must be set together")
	case !some && !s.insecure && !config.Loopback(s.listen):
		return cli.Usagef("--listen %s: without TLS, anyone who can reach this address could prepare, commit and abort: set --ca, --cert and --key (create them with decree cert), or pass --insecure", s.listen)
	}
	return nil
}

// credentials returns the options that enable TLS and accept only nodes.
func (s *Flags) credentials(ctx context.Context, log hclog.Logger) ([]grpc.ServerOption, error) {
	if s.files == (certs.Files{}) {
		return nil, nil
	}
	source, err := certs.Open(s.files, log)
	if err != nil {
		return nil, cli.UsageError(err)
	}
	go source.Watch(ctx)
	return []grpc.ServerOption{grpc.Creds(credentials.NewTLS(source.ServerForNodes("h2")))}, nil
}

// Server is what Run has set up for a participant.
type Server struct {
	Log      hclog.Logger
	Listener net.Listener
	Options  []grpc.ServerOption
}

// Serve serves the participant that open returns over gRPC. It blocks until ctx ends.
func Serve(ctx context.Context, env *cli.Env, flags Flags, open func(context.Context, hclog.Logger) (participants.Participant, error)) error {
	return Run(ctx, env, flags, func(ctx context.Context, s Server) error {
		participant, err := open(ctx, s.Log)
		if err != nil {
			return errors.Join(err, s.Listener.Close())
		}
		s.Log.Info("participant is serving", "grpc", s.Listener.Addr())
		err = grpcparticipant.Serve(ctx, s.Listener, participant, s.Options...)
		s.Log.Info("stopping participant")
		return errors.Join(err, participant.Close())
	})
}

// Run sets up logging, TLS and the listener of a participant's process, and then calls run, which
// must close the listener.
func Run(ctx context.Context, env *cli.Env, flags Flags, run func(context.Context, Server) error) error {
	if err := flags.check(); err != nil {
		return err
	}
	log, levels := cli.NewLogger(env.Stderr, flags.logLevel, "text")
	log = log.Named("participant")
	if flags.operatorAddr != "" {
		operators, err := operator.Listen(flags.operatorAddr, operator.Config{Levels: levels})
		if err != nil {
			return err
		}
		defer operators.Close()
	}
	secured, err := flags.credentials(ctx, log)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", flags.listen)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("--listen: %w: another process is listening on %s", daemon.ErrPortInUse, flags.listen)
	case err != nil:
		return cli.UsageError(fmt.Errorf("--listen: %w", err))
	}
	return run(ctx, Server{log, l, secured})
}
