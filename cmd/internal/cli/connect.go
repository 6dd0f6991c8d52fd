package cli

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/operatortoken"
)

const (
	// EndpointsEnv lists the addresses of the nodes.
	EndpointsEnv = "DECREE_ENDPOINTS"
	// OperatorEnv is the address of a node's operator port.
	OperatorEnv = "DECREE_OPERATOR"
	// DefaultEndpoints are the addresses of "decree dev" and scripts/cluster.sh.
	DefaultEndpoints = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
	// DefaultRequestTimeout is the default time limit. It is much longer than a failover.
	DefaultRequestTimeout = 30 * time.Second
	// NodeTimeout is the least time that a node is given to answer, so that a busy node is not reported
	// as down.
	NodeTimeout = time.Second
)

// The environment variables that hold the caller's credentials.
const (
	CAEnv        = "DECREE_CA"
	CertEnv      = "DECREE_CERT"
	KeyEnv       = "DECREE_KEY"
	TokenEnv     = "DECREE_TOKEN"
	TokenFileEnv = "DECREE_TOKEN_FILE"
)

// ClientVariables are the environment variables that client commands read.
var ClientVariables = []string{ContextEnv, EndpointsEnv, CAEnv, CertEnv, KeyEnv, TokenEnv, TokenFileEnv, OperatorEnv, operatortoken.Env}

// ConnectionFlags hold the address of the cluster, the caller's credentials and the time limit.
type ConnectionFlags struct {
	Endpoints      []string
	RequestTimeout time.Duration
	Security       client.Security
	timeoutGiven   bool // the command line sets RequestTimeout
	contextChoice
}

// Register adds all connection flags to cmd and its subcommands.
func (d *ConnectionFlags) Register(cmd *cobra.Command) {
	flags := cmd.PersistentFlags()
	flags.DurationVar(&d.RequestTimeout, "patience", DefaultRequestTimeout, "how long to wait for the cluster, including retries")
	d.registerContext(flags)
	_ = cmd.RegisterFlagCompletionFunc(contextFlag, CompleteContext)
	d.RegisterSaved(cmd)
}

// RegisterSaved adds only the flags that a context can save.
func (d *ConnectionFlags) RegisterSaved(cmd *cobra.Command) {
	def := strings.Split(cmp.Or(os.Getenv(EndpointsEnv), DefaultEndpoints), ",")
	cmd.PersistentFlags().StringSliceVar(&d.Endpoints, "endpoints", def, "`addresses` of some or all of the nodes, as host:port or URLs (env "+EndpointsEnv+")")
	d.registerSecurity(cmd)
}

// registerSecurity adds the flags for the caller's credentials. The token flag has no default, so
// that the help never prints a token. A file or variable is safer than that flag, because every
// user of the machine can see command lines.
func (d *ConnectionFlags) registerSecurity(cmd *cobra.Command) {
	flags, s := cmd.PersistentFlags(), &d.Security
	flags.StringVar(&s.CA, "ca", fileVariable(CAEnv), "PEM `file` or text with the cluster's CA certificates; enables TLS (env "+CAEnv+")")
	flags.StringVar(&s.Certificate, "cert", fileVariable(CertEnv), "PEM `file` or text with your client certificate (env "+CertEnv+")")
	flags.StringVar(&s.Key, "key", fileVariable(KeyEnv), "PEM `file` or text with the client certificate's private key (env "+KeyEnv+")")
	flags.StringVar(&s.Token, "token", "", "bearer `token` to use instead of a certificate; prefer --token-file or the variable (env "+TokenEnv+")")
	flags.StringVar(&s.TokenFile, "token-file", fileVariable(TokenFileEnv), "`file` that contains the bearer token (env "+TokenFileEnv+")")
	for _, name := range []string{"ca", "cert", "key"} {
		if f := flags.Lookup(name); certs.IsPEM(f.DefValue) {
			f.DefValue = "" // The help must not print a private key.
		}
	}
}

// fileVariable returns the path in an environment variable. An invalid path is returned unchanged,
// and fails when the file is opened.
func fileVariable(name string) string {
	text := strings.TrimRight(os.Getenv(name), "\r\n") // left by a file with Windows line endings
	path, err := config.Path(text)
	if err != nil {
		return text
	}
	return path
}

// Credentials returns the credentials that the flags and the environment select.
func (d *ConnectionFlags) Credentials() client.Security {
	s := d.Security
	if s.Token == "" && s.TokenFile == "" && !d.ContextFromFlag {
		s.Token = os.Getenv(TokenEnv)
	}
	return s
}

// ClientFunc is the body of a command that talks to a cluster.
type ClientFunc func(ctx context.Context, c *client.Client, args []string) error

// WithClient turns run into a cobra RunE function that gets a client and must finish within
// --patience.
func (e *Env) WithClient(run ClientFunc) func(*cobra.Command, []string) error {
	return e.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
		return e.WithTimeout(ctx, e.Conn.RequestTimeout, func(ctx context.Context) error { return run(ctx, c, args) })
	})
}

// WithClientNoTimeout is WithClient for a command that prompts, streams or makes many changes. It must
// limit each wait for the cluster with Request, WithTimeout or Stream.
func (e *Env) WithClientNoTimeout(run ClientFunc) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := e.Connect()
		if err != nil {
			return err
		}
		err = run(cmd.Context(), c, args)
		if errors.Is(err, client.ErrUnknownParticipant) {
			e.Advice = nearParticipant(cmd.Context(), c, err)
		}
		return errors.Join(err, c.Close())
	}
}

// namedParticipant extracts the name from the message of ErrUnknownParticipant.
var namedParticipant = regexp.MustCompile(`^.*unknown participant:? "?([\w.-]+)"?(?: \(|$)`)

// nearParticipant returns a "did you mean" hint for an unknown participant. It returns "" if no
// name is similar or the caller may not list participants.
func nearParticipant(ctx context.Context, c *client.Client, unknown error) string {
	typed := namedParticipant.FindStringSubmatch(unknown.Error())
	if typed == nil {
		return ""
	}
	if near, known := SuggestParticipant(ctx, c, typed[1]); !known && near != "" {
		return "did you mean " + near + "? decree participant list shows the registered participants"
	}
	return ""
}

// SuggestParticipant returns the registered participant whose name is closest to typed, and whether
// typed itself is registered. If the list cannot be read, it reports the name as registered.
func SuggestParticipant(ctx context.Context, c *client.Client, typed string) (near string, known bool) {
	ctx, cancel := context.WithTimeout(ctx, NodeTimeout)
	defer cancel()
	registered, err := c.Participants(ctx)
	if err != nil {
		return "", true
	}
	var names []string
	for _, r := range registered {
		names = append(names, r.GetName())
	}
	return input.Near(typed, names), slices.Contains(names, typed)
}

// SplitAddresses splits a list of addresses at spaces, commas, semicolons and quotes.
func SplitAddresses(endpoints []string) []string {
	return strings.FieldsFunc(strings.Join(endpoints, ","), func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(`,;"'`, r) })
}

// Connect returns a client for the selected cluster without contacting it. The caller must close
// the client. Errors are usage errors.
func (e *Env) Connect() (*client.Client, error) {
	if e.Conn.wrong != nil {
		return nil, UsageError(e.Conn.wrong)
	}
	e.Conn.Endpoints = SplitAddresses(e.Conn.Endpoints)
	c, err := client.New(client.Config{Endpoints: e.Conn.Endpoints, Security: e.Conn.Credentials()})
	if err != nil && e.Conn.ContextName != "" && e.Advice == "" {
		e.Advice = "these connection settings come from the context " + e.Conn.ContextName + " (decree context show " + e.Conn.ContextName + ")"
	}
	if err != nil {
		return nil, UsageError(err)
	}
	return c, nil
}

// WithReason adds the --reason flag, which is recorded in the audit trail, and returns cmd. Call it
// after setting cmd.RunE.
func WithReason(cmd *cobra.Command) *cobra.Command {
	var reason string
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log (see decree audit)")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cmd.SetContext(client.Because(cmd.Context(), reason))
		return run(cmd, args)
	}
	return cmd
}

// ReadCertificate returns the certificate in a PEM file or in PEM text, or nil if there is none.
func ReadCertificate(pathOrText string) *x509.Certificate {
	content := []byte(pathOrText)
	if !certs.IsPEM(pathOrText) {
		content, _ = os.ReadFile(pathOrText) // An unreadable file has no certificate.
	}
	block, _ := pem.Decode(input.Lines(content))
	if block == nil {
		return nil
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	return leaf
}
