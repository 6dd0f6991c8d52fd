package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/transport/client"
)

const healthHelp = `Checks each of the --endpoints and exits with 0 if all of them are serving. It is meant for the
health checks of containers and init systems, and needs neither curl nor credentials.

--self checks the local node, with or without TLS. It takes the address from DECREE_GRPC_ADDR
or the file in DECREE_CONFIG, and defaults to 127.0.0.1:7101. The node's certificate is not
verified, because the check sends no data.

A node that is shutting down still responds but reports that it is not serving, so that load
balancers stop using it. A node without a leader still counts as healthy. To check for a
leader, use /readyz in the HTTP API or "decree cluster status".`

// nodeHealth is the command's output for one node.
type nodeHealth struct {
	Endpoint string `json:"endpoint"`
	Serving  bool   `json:"serving"`
	Error    string `json:"error,omitempty"`
}

func healthCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "health",
		Short:   "check whether nodes are serving",
		Long:    healthHelp,
		Example: "  decree health --endpoints 127.0.0.1:7101 --request-timeout 2s\n  decree health --self",
		Args:    cobra.NoArgs,
	}
	var self bool
	askAll := env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		var errs []error
		for _, endpoint := range env.Conn.Endpoints {
			h := nodeHealth{Endpoint: endpoint}
			if err := c.Health(ctx, endpoint); err != nil {
				h.Error = err.Error()
				errs = append(errs, fmt.Errorf("%s: %w", endpoint, err))
			} else {
				h.Serving = true
			}
			showHealth(env, h)
		}
		return errors.Join(errs...)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if self {
			return env.WithTimeout(cmd.Context(), env.Conn.RequestTimeout, func(ctx context.Context) error { return askSelf(ctx, env) })
		}
		return askAll(cmd, args)
	}
	env.Conn.Register(cmd)
	cmd.Flags().BoolVar(&self, "self", false, "check the local node, using its environment variables, with or without TLS")
	for _, other := range []string{"endpoints", "ca", "cert", "key", "token", "token-file"} {
		cmd.MarkFlagsMutuallyExclusive("self", other)
	}
	return cmd
}

// askSelf checks the health of the node that this process's environment configures.
func askSelf(ctx context.Context, env *cli.Env) error {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Register(flags)
	cfg, _, _ := config.Explain(flags, os.Environ(), foreignVariables()) // The node reports configuration errors.
	// The dialer handles TLS, so gRPC is configured without it.
	conn, err := grpc.NewClient("passthrough:///"+cfg.GRPCAddr,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dialTLSOrPlain))
	if err != nil {
		return cli.UsageError(err)
	}
	defer conn.Close()
	answer, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	message := "the node reports " + answer.GetStatus().String()
	if err != nil {
		message = status.Convert(err).Message()
	}
	if answer.GetStatus() != healthv1.HealthCheckResponse_SERVING {
		env.Advice = "if the node listens on another address, set it in DECREE_GRPC_ADDR or in the file that DECREE_CONFIG names"
		return &client.Error{Reason: client.ErrUnavailable, Code: codes.Unavailable, Message: cfg.GRPCAddr + ": " + message}
	}
	showHealth(env, nodeHealth{Endpoint: cfg.GRPCAddr, Serving: true})
	return nil
}

// dialTLSOrPlain connects with TLS, and falls back to plaintext if the server does not support it. Like
// the kubelet, it does not verify the server, so use it only for requests that contain no secrets.
func dialTLSOrPlain(ctx context.Context, address string) (net.Conn, error) {
	secured := tls.Dialer{Config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"},
		InsecureSkipVerify: true,
	}}
	conn, err := secured.DialContext(ctx, "tcp", address)
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return (&net.Dialer{}).DialContext(ctx, "tcp", address)
	}
	return conn, err
}

func showHealth(env *cli.Env, h nodeHealth) {
	switch {
	case env.Out.IsJSON():
		env.Out.Object(h)
	case h.Serving:
		env.Out.Linef("%s is serving", cli.Escape(h.Endpoint))
	}
}
