package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// devNodes is the smallest cluster size that survives the failure of one node.
const devNodes = 3

// devFlags holds the flags of "decree dev".
type devFlags struct {
	dir      string
	port     int
	logLevel string
	tls      bool
}

func devCommand(env *cli.Env) *cobra.Command {
	var flags devFlags
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "run a local three-node cluster with sample participants",
		Long: `Runs a three-node cluster in this process, with three participants. bank-a and bank-b are
durable key-value stores, and courier is a simulated service. It prints example commands to
run in another terminal.

Press Ctrl-C to stop. Transactions in progress get one second to finish and are then aborted.
Every reachable participant receives the decisions, so that no locks remain. A second Ctrl-C
exits immediately.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if flags.port != 0 && (flags.port < 1 || flags.port > maxBasePort) {
				return cli.Usagef("--port %d: must be between 1 and %d, or 0 for any free ports", flags.port, maxBasePort)
			}
			if flags.port == 0 && flags.dir != "" {
				return cli.Usagef("--port 0 cannot be used with --data-dir, because a persistent cluster needs fixed ports")
			}
			if hclog.LevelFromString(flags.logLevel) == hclog.NoLevel {
				return cli.Usagef("--log-level %q: must be trace, debug, info, warn, error or off", flags.logLevel)
			}
			return dev(cmd.Context(), env, flags)
		},
	}
	cmd.Flags().StringVar(&flags.dir, "data-dir", "", "keep data in this `directory` (default: a temporary one, removed at the end)")
	cmd.Flags().IntVar(&flags.port, "port", 7100, "serve gRPC at `port`+1 to +3, HTTP at +101 to +103, Raft at +201 to +203, metrics at +401 to +403; 0 for any free ports")
	cmd.Flags().BoolVar(&flags.tls, "tls", false, "use mutual TLS between nodes and clients, with generated certificates")
	cmd.Flags().StringVar(&flags.logLevel, "log-level", "off", "trace, debug, info, warn, error or off")
	return cmd
}

// maxBasePort keeps the ports that are derived from the base port in range.
const maxBasePort = 65000

func dev(ctx context.Context, env *cli.Env, flags devFlags) (err error) {
	dir, cleanup, err := devDirectory(flags.dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cleanup()) }()

	security, err := devCertificates(flags, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, security.Close()) }()

	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	daemons, err := openDev(ctx, env, flags, dir, security)
	if err != nil {
		if ctx.Err() != nil {
			return nil // The user stopped it during startup.
		}
		return err
	}
	ended := make(chan error, len(daemons))
	for _, d := range daemons {
		go func() { ended <- d.Run(running) }()
	}
	err = announce(ctx, env, daemons, dir, security)
	if err == nil {
		<-ctx.Done()
		if !env.Out.IsJSON() {
			env.Out.Linef("stopping")
		}
		finishDev(env, daemons)
	} else if ctx.Err() != nil {
		err = nil
	}
	stop()
	for range daemons {
		err = errors.Join(err, <-ended)
	}
	return err
}

// devFinishTimeout bounds how long dev delivers to participants that answer slowly.
const devFinishTimeout = 5 * time.Second

// finishDev ends the transactions in progress. The whole cluster stops with this process, so no
// other node could finish them.
func finishDev(env *cli.Env, daemons []*daemon.Daemon) {
	ctx, cancel := context.WithTimeout(context.Background(), devFinishTimeout)
	defer cancel()
	if err := daemon.Finish(ctx, daemons); err != nil {
		fmt.Fprintf(env.Stderr, "decree: some transactions could not be finished: %s\n", cli.Escape(err.Error()))
	}
}

// devDirectory returns the data directory and a function that removes it if it is temporary.
func devDirectory(asked string) (dir string, cleanup func() error, err error) {
	if asked == "" {
		dir, err = os.MkdirTemp("", "decree-dev-")
		return dir, func() error { return os.RemoveAll(dir) }, err
	}
	if dir, err = filepath.Abs(asked); err != nil {
		return "", nil, err
	}
	return dir, func() error { return nil }, os.MkdirAll(dir, 0o755)
}

// devSecurity holds the credentials of nodes and users. It is empty without TLS.
type devSecurity struct {
	*testcerts.Certificates
	accessFile string
	token      string // for a browser, which has no certificate
}

// devCertificates makes new certificates, and a token, at each start.
func devCertificates(flags devFlags, dir string) (s devSecurity, err error) {
	if !flags.tls {
		return s, nil
	}
	own := filepath.Join(dir, "dev-tls")
	if err := os.RemoveAll(own); err != nil {
		return s, err
	}
	if s.Certificates, err = testcerts.New(own, testcerts.LongLife); err != nil {
		return s, err
	}
	var line string
	s.accessFile = filepath.Join(own, "access")
	s.token, line = access.NewToken(certs.Identity{Role: certs.Operator, Name: "browser"})
	if err := os.WriteFile(s.accessFile, []byte(line+"\n"), 0o600); err != nil {
		return s, errors.Join(err, s.Close())
	}
	return s, nil
}

// openDev opens all nodes at the same time: on a first start each waits for the others.
func openDev(ctx context.Context, env *cli.Env, flags devFlags, dir string, security devSecurity) ([]*daemon.Daemon, error) {
	configs, err := devConfigs(flags, dir, security)
	if err != nil {
		return nil, err
	}
	logger, levels := cli.NewLogger(env.Stderr, flags.logLevel, "text")
	options := daemon.Options{
		Drivers: drivers.All(), // shared, so that embedded participants are the same for all nodes
		Logger:  logger,
		Levels:  levels,
		Version: cli.ReadBuildInfo().String(),
		Exit:    env.Fatal,
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	daemons := make([]*daemon.Daemon, len(configs))
	failures := make([]error, len(configs))
	var opening sync.WaitGroup
	for i, cfg := range configs {
		opening.Go(func() {
			if daemons[i], failures[i] = daemon.Open(ctx, cfg, options); failures[i] != nil {
				cancel() // the others would wait for this one
			}
		})
	}
	opening.Wait()
	if err := firstCause(failures); err != nil {
		for _, d := range daemons {
			if d != nil {
				d.Abandon()
			}
		}
		return nil, err
	}
	return daemons, nil
}

// firstCause returns the startup errors, omitting those of nodes that were cancelled because
// another node failed.
func firstCause(failures []error) error {
	var causes []error
	for _, err := range failures {
		if err != nil && !errors.Is(err, context.Canceled) {
			causes = append(causes, err)
		}
	}
	if len(causes) > 0 {
		return errors.Join(causes...)
	}
	return errors.Join(failures...)
}

func devConfigs(flags devFlags, dir string, security devSecurity) ([]config.Server, error) {
	address := func(block, node int) string {
		if flags.port == 0 {
			return "127.0.0.1:0"
		}
		return fmt.Sprintf("127.0.0.1:%d", flags.port+block+node)
	}
	raft := make([]string, devNodes)
	for i := range raft {
		raft[i] = address(200, i+1)
	}
	if flags.port == 0 {
		// Peers must know one another's addresses before any of them listens.
		var err error
		if raft, err = ports.Free(devNodes); err != nil {
			return nil, err
		}
	}
	var peers config.Peers
	for i := range devNodes {
		peers = append(peers, config.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: raft[i]})
	}
	var configs []config.Server
	for i, peer := range peers {
		cfg := config.Default()
		cfg.NodeID = peer.ID
		cfg.DataDir = filepath.Join(dir, peer.ID)
		cfg.Peers = peers
		cfg.RaftAddr = peer.Addr
		cfg.GRPCAddr = address(0, i+1)
		cfg.HTTPAddr = address(100, i+1)
		cfg.OperatorAddr = address(400, i+1)
		files, err := security.Node(peer.ID)
		if err != nil {
			return nil, err
		}
		cfg.TLSCA, cfg.TLSCert, cfg.TLSKey = files.CA, files.Certificate, files.Key
		cfg.AccessFile = security.accessFile
		configs = append(configs, cfg)
	}
	return configs, nil
}

// announce registers the participants and prints instructions for using the cluster.
func announce(ctx context.Context, env *cli.Env, daemons []*daemon.Daemon, dir string, security devSecurity) error {
	var endpoints []string
	for _, d := range daemons {
		endpoints = append(endpoints, d.GRPC.String())
	}
	c, err := client.New(client.Config{Endpoints: endpoints, Security: security.Operator()})
	if err != nil {
		return err
	}
	defer c.Close()
	bounded, cancel := context.WithTimeout(ctx, cli.DefaultRequestTimeout)
	defer cancel()
	for _, participant := range devParticipants(dir) {
		registered, err := c.PutParticipant(bounded, participant)
		if err != nil {
			return fmt.Errorf("register %s: %w", participant.GetName(), err)
		}
		env.WarnAll(registered.GetWarnings())
	}
	if env.Out.IsJSON() {
		env.Out.Object(devReport(daemons, dir, security))
	} else {
		env.Out.Print([]byte(introduction(daemons, endpoints, dir, security)))
	}
	return nil
}

// devReport returns the JSON form of announce's output.
func devReport(daemons []*daemon.Daemon, dir string, security devSecurity) any {
	type node struct {
		ID   string `json:"id"`
		GRPC string `json:"grpc"`
		HTTP string `json:"http"`
	}
	report := struct {
		Nodes        []node   `json:"nodes"`
		Participants []string `json:"participants"`
		Data         string   `json:"data"`
		CA           string   `json:"ca,omitempty"` // this and the next two fields are the client's TLS files
		Certificate  string   `json:"certificate,omitempty"`
		Key          string   `json:"key,omitempty"`
		Token        string   `json:"token,omitempty"` // for signing in to the web UI
	}{Token: security.token, Data: dir, CA: security.Operator().CA, Certificate: security.Operator().Certificate, Key: security.Operator().Key}
	for i, d := range daemons {
		report.Nodes = append(report.Nodes, node{fmt.Sprintf("n%d", i+1), d.GRPC.String(), d.HTTP.String()})
	}
	for _, participant := range devParticipants(dir) {
		report.Participants = append(report.Participants, participant.GetName())
	}
	return report
}

func devParticipants(dir string) []*decreev1.Participant {
	bank := func(name string) *decreev1.Participant {
		path := structpb.NewStringValue(filepath.Join(dir, name+".db"))
		return &decreev1.Participant{Name: name, Driver: "kv", Config: &structpb.Struct{Fields: map[string]*structpb.Value{"path": path}}}
	}
	delay := structpb.NewStringValue("100ms")
	courier := &structpb.Struct{Fields: map[string]*structpb.Value{"delay_max": delay}}
	return []*decreev1.Participant{
		bank("bank-a"), bank("bank-b"), {Name: "courier", Driver: "sim", Config: courier},
	}
}

func introduction(daemons []*daemon.Daemon, endpoints []string, dir string, security devSecurity) string {
	scheme, curl := "http", "curl -s"
	if security.token != "" {
		scheme, curl = "https", fmt.Sprintf(`curl -s --cacert "$%s" --cert "$%s" --key "$%s"`, cli.CAEnv, cli.CertEnv, cli.KeyEnv)
	}
	var b strings.Builder
	b.WriteString("Three nodes are running:\n\n")
	for i, d := range daemons {
		fmt.Fprintf(&b, "  n%d  gRPC %s  HTTP %s://%s\n", i+1, d.GRPC, scheme, d.HTTP)
	}
	fmt.Fprintf(&b, "\nParticipants: bank-a and bank-b (kv), courier (sim). Data in %s\n", cli.Escape(dir))
	fmt.Fprintf(&b, "\nIn a browser: %s://%s\n", scheme, daemons[0].HTTP)
	if security.token != "" {
		b.WriteString("The browser will warn about the certificate, which was generated for this run. You can continue.\n" +
			"Sign in with this token: " + security.token + "\n")
	}
	b.WriteString("\nIn another terminal:\n\n")
	if all := strings.Join(endpoints, ","); all != cli.DefaultEndpoints {
		fmt.Fprintf(&b, "  export %s=%s\n", cli.EndpointsEnv, all)
	}
	for _, variable := range security.OperatorEnv() {
		fmt.Fprintf(&b, "  export %s\n", cli.Escape(variable))
	}
	b.WriteString(strings.NewReplacer(
		"DECREE", cli.Escape(os.Args[0]), "CURL", curl,
		"HTTP1", scheme+"://"+daemons[0].HTTP.String(), "HTTP2", scheme+"://"+daemons[1].HTTP.String(),
	).Replace(devExamples))
	return b.String()
}

// devExamples are commands that fund an account, make a transfer, attempt an overdraft, and do the
// same over HTTP on any node. The words in capitals are placeholders.
const devExamples = `  DECREE tx submit --branch bank-a='{"ops":[{"op":"add","key":"alice","amount":100}]}'
  DECREE tx submit --branch bank-a='{"ops":[{"op":"add","key":"alice","amount":-30,"min":0}]}' \
                   --branch bank-b='{"ops":[{"op":"add","key":"bob","amount":30}]}'
  DECREE tx submit --branch bank-a='{"ops":[{"op":"add","key":"alice","amount":-500,"min":0}]}' \
                   --branch bank-b='{"ops":[{"op":"add","key":"bob","amount":500}]}'
  DECREE tx list
  DECREE status
  DECREE cluster status
  DECREE cluster transfer-leader

  CURL HTTP1/v1/transactions -d '{"branches":[
    {"participant":"bank-a","json":{"ops":[{"op":"add","key":"alice","amount":-10,"min":0}]}},
    {"participant":"courier","json":{"parcel":"to bob"}}]}'
  CURL HTTP2/v1/transactions

Stop with Ctrl-C.
`
