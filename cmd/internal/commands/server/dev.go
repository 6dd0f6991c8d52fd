package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/registrations"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// devFlags holds the flags of "decree dev".
type devFlags struct {
	file      string
	dir       string
	port      int
	logLevel  string
	tls       bool
	temporary bool

	participants []*decreev1.Participant // read from file
}

// lifetime treats --port 0 like --temporary, because test fixtures start the cluster that way.
func (f devFlags) lifetime() participants.Lifetime {
	switch {
	case f.dir != "":
		return participants.Permanent
	case f.temporary || f.port == 0:
		return participants.Temporary
	}
	return participants.Trial
}

func devCommand(env *cli.Env) *cobra.Command {
	var flags devFlags
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "run a local three-node cluster for development and tests",
		Long: `Runs a three-node cluster in this process, with three participants. bank-a and bank-b are
durable key-value stores, and courier is a simulated service. It prints example commands to
run in another terminal. One process gives no high availability, so use it for development.

With --file, it registers the participants in that file instead of the samples. The format is
that of decree participant apply. The command prints its output only when all of them are
registered, and exits with an error if one is refused.

Without --data-dir, the cluster forgets its idempotency keys when it stops. The next run then
refuses to register a database in which this one has committed, unless either has --temporary.

Press Ctrl-C to stop. Transactions in progress get one second to finish and are then aborted.
Every reachable participant receives the decisions, so that no locks remain. A second Ctrl-C
exits immediately.`,
		Example: `  decree dev
  decree dev -f participants.yaml --port 0 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if flags.port != 0 && (flags.port < 1 || flags.port > maxBasePort) {
				return cli.Usagef("--port %d: must be between 1 and %d, or 0 for any free ports", flags.port, maxBasePort)
			}
			if flags.port == 0 && flags.dir != "" {
				return cli.Usagef("--port 0 cannot be used with --data-dir, because a persistent cluster needs fixed ports")
			}
			if flags.temporary && flags.dir != "" {
				return cli.Usagef("--temporary cannot be used with --data-dir, which keeps the cluster's data")
			}
			if hclog.LevelFromString(flags.logLevel) == hclog.NoLevel {
				return cli.Usagef("--log-level %q: must be trace, debug, info, warn, error or off", flags.logLevel)
			}
			if cmd.Flags().Changed("file") {
				if flags.file == "" {
					return cli.Usagef("--file is empty: name a file of participants, or omit the flag to get the samples")
				}
				if flags.participants, err = registrations.Load(flags.file, env.ReadFile); err != nil {
					return cli.UsageError(err)
				}
			}
			return dev(cmd.Context(), env, flags)
		},
	}
	cmd.Flags().StringVarP(&flags.file, "file", "f", "", "register the participants in this `file` instead of the samples; - for stdin")
	cmd.Flags().StringVar(&flags.dir, "data-dir", "", "keep data in this `directory` (default: a temporary one, removed at the end)")
	cmd.Flags().BoolVar(&flags.temporary, "temporary", false, "let the idempotency keys of earlier runs commit again in your databases; --port 0 implies it")
	cmd.Flags().IntVar(&flags.port, "port", 7100, "serve gRPC at `port`+1 to +3, HTTP at +101 to +103, Raft at +201 to +203, metrics at +401 to +403; 0 for any free ports")
	cmd.Flags().BoolVar(&flags.tls, "tls", false, "use mutual TLS between nodes and clients, with generated certificates")
	cmd.Flags().StringVar(&flags.logLevel, "log-level", "off", "trace, debug, info, warn, error or off")
	return cmd
}

// maxBasePort keeps the ports that are derived from the base port in range.
const maxBasePort = 65000

func dev(ctx context.Context, env *cli.Env, flags devFlags) (err error) {
	dir, cleanup, err := daemon.LocalDir(flags.dir, "decree-dev-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cleanup()) }()
	if flags.file == "" {
		flags.participants = devParticipants(dir)
	}

	security, err := devCertificates(flags, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, security.Close()) }()

	logger, levels := cli.NewLogger(env.Stderr, flags.logLevel, "text")
	cluster, err := daemon.StartLocal(ctx, daemon.LocalConfig{Dir: dir, BasePort: flags.port, Adjust: security.configure}, daemon.Options{
		Drivers:  drivers.All(),
		Logger:   logger,
		Levels:   levels,
		Version:  cli.ReadBuildInfo().String(),
		Exit:     env.Fatal,
		Lifetime: flags.lifetime(),
	})
	if err == nil {
		defer func() { err = errors.Join(err, cluster.Close()) }()
		err = announce(ctx, env, cluster, flags, dir, security)
	}
	if err != nil {
		if ctx.Err() != nil {
			return nil // The user stopped it during startup.
		}
		return err
	}
	<-ctx.Done()
	if !env.Out.IsJSON() {
		env.Out.Linef("stopping")
	}
	if err := cluster.Finish((*coordinator.Coordinator).Finish); err != nil {
		fmt.Fprintf(env.Stderr, "decree: some transactions could not be finished: %s\n", cli.Escape(err.Error()))
	}
	return nil
}

// devSecurity holds the credentials of nodes and users. Without TLS, it has only a token.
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

// configure gives a node its certificate and the access file.
func (s devSecurity) configure(cfg *config.Server) error {
	files, err := s.Node(cfg.NodeID)
	cfg.TLSCA, cfg.TLSCert, cfg.TLSKey, cfg.AccessFile = files.CA, files.Certificate, files.Key, s.accessFile
	return err
}

// announce registers the participants and prints instructions for using the cluster.
func announce(ctx context.Context, env *cli.Env, cluster *daemon.Local, flags devFlags, dir string, security devSecurity) error {
	nodes, endpoints := cluster.Nodes(), cluster.Endpoints()
	c, err := client.New(client.Config{Endpoints: endpoints, Security: security.Operator()})
	if err != nil {
		return err
	}
	defer c.Close()
	for _, participant := range flags.participants {
		bounded, cancel := context.WithTimeout(ctx, cli.DefaultRequestTimeout)
		registered, err := c.PutParticipant(bounded, participant)
		cancel()
		if err != nil {
			return fmt.Errorf("register %s: %w", participant.GetName(), err)
		}
		env.WarnAll(registered.GetWarnings())
	}
	if security.token == "" {
		if security.token, err = cluster.SessionToken(); err != nil {
			return err
		}
	}
	if env.Out.IsJSON() {
		env.Out.Object(devReport(nodes, flags.participants, dir, security))
	} else {
		env.Out.Print([]byte(introduction(nodes, endpoints, flags, dir, security)))
	}
	return nil
}

// devReport returns the JSON form of announce's output.
func devReport(nodes []config.Server, registered []*decreev1.Participant, dir string, security devSecurity) any {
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
		Token        string   `json:"token,omitempty"` // an operator's bearer token for the first node
	}{Participants: []string{}, Token: security.token, Data: dir, CA: security.Operator().CA, Certificate: security.Operator().Certificate, Key: security.Operator().Key}
	for _, n := range nodes {
		report.Nodes = append(report.Nodes, node{n.NodeID, n.GRPCAddr, n.HTTPAddr})
	}
	for _, participant := range registered {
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

func introduction(nodes []config.Server, endpoints []string, flags devFlags, dir string, security devSecurity) string {
	scheme, curl := "http", "curl -s"
	if nodes[0].Secured() {
		scheme, curl = "https", fmt.Sprintf(`curl -s --cacert "$%s" --cert "$%s" --key "$%s"`, cli.CAEnv, cli.CertEnv, cli.KeyEnv)
	}
	var b strings.Builder
	b.WriteString("Three nodes are running:\n\n")
	for _, n := range nodes {
		fmt.Fprintf(&b, "  %s  gRPC %s  HTTP %s://%s\n", n.NodeID, n.GRPCAddr, scheme, n.HTTPAddr)
	}
	listed, examples := "bank-a and bank-b (kv), courier (sim)", devExamples
	if flags.file != "" {
		var names []string
		for _, p := range flags.participants {
			names = append(names, fmt.Sprintf("%s (%s)", p.GetName(), p.GetDriver()))
		}
		listed, examples = cmp.Or(strings.Join(names, ", "), "none"), devFileExamples
	}
	fmt.Fprintf(&b, "\nParticipants: %s. Data in %s\n", cli.Escape(listed), cli.Escape(dir))
	fmt.Fprintf(&b, "\nIn a browser: %s://%s/#token=%s\n", scheme, nodes[0].HTTPAddr, security.token)
	if nodes[0].Secured() {
		b.WriteString("The browser will warn about the certificate, which was generated for this run. You can continue.\n")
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
		"HTTP1", scheme+"://"+nodes[0].HTTPAddr, "HTTP2", scheme+"://"+nodes[1].HTTPAddr,
	).Replace(examples))
	b.WriteString("\nStop with Ctrl-C.\n")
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
`

// devFileExamples are commands that work with any participants.
const devFileExamples = `  DECREE participant list
  DECREE tx list
  DECREE status
`
