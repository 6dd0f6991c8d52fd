package auth

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/certs"
)

const certHelp = `Creates a certificate authority (CA) and issues certificates for a cluster. If you already
have a CA, use it to sign certificates that have one URI among their subject alternative
names. The URI identifies the holder:

  decree:///<role>/<name>    such as decree:///node/n1 or decree:///client/web

Roles: client, participant, operator, reader, node. Commands and servers reload their
certificate files while they run, so you can replace the files without a restart.`

const (
	authorityFile = "ca"
	day           = 24 * time.Hour
	// authorityLifetime is long because replacing the CA affects every member. certificateLifetime
	// is short enough that operators practise renewal.
	authorityLifetime   = 10 * 365 * day
	certificateLifetime = 365 * day
)

func certCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:   "cert",
		Short: "create a certificate authority and issue certificates",
		Long:  certHelp,
	}
	group.AddCommand(certCACommand(env), certIssueCommand(env))
	return cli.AsGroup(group)
}

func certCACommand(env *cli.Env) *cobra.Command {
	var dir, name string
	var lifetime time.Duration
	cmd := &cobra.Command{
		Use:   "ca",
		Short: "create a certificate authority (ca.pem and ca.key)",
		Long: `Writes ca.pem, which every node and client needs, and ca.key, which signs certificates.
Anyone who has ca.key can impersonate any identity, so do not store it on the nodes.
Existing files are never overwritten.`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if lifetime <= 0 {
				return cli.Usagef("--lifetime %s: must be greater than zero", lifetime)
			}
			pair, err := certs.NewAuthority(name, lifetime)
			if err != nil {
				return err
			}
			err = writePair(env, pair, dir, authorityFile, nil, false)
			if errors.Is(err, fs.ErrExist) {
				env.Advice = "the existing CA was kept, and decree cert issue signs with it; use --dir to create another CA elsewhere"
			}
			return err
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "certs", "write to this `directory`")
	cmd.Flags().StringVar(&name, "name", "decree authority", "common name of the CA")
	cmd.Flags().DurationVar(&lifetime, "lifetime", authorityLifetime, "how long the CA certificate is valid")
	return cmd
}

func certIssueCommand(env *cli.Env) *cobra.Command {
	var dir, ca, key string
	var lifetime time.Duration
	var replace bool
	cmd := &cobra.Command{
		Use:   "issue ROLE NAME[=HOST,...] ...",
		Short: "issue certificates signed by the CA",
		Long: `Writes ROLE-NAME.pem and ROLE-NAME.key for each name. For a node or a participant, list the
host names and IP addresses that others use to connect to it; the default is localhost.
Other roles take no hosts. A participant's name must match its registered name.

Existing files are overwritten only with --replace. The new certificate then keeps the old
one's hosts unless you list others, and running processes reload it automatically.

` + certHelp[strings.Index(certHelp, "Roles:"):],
		Example: `  decree cert ca
  decree cert issue node n1=10.0.0.1,n1.example n2=10.0.0.2 n3=10.0.0.3
  decree cert issue operator ada
  decree cert issue client web
  decree cert issue node n1 n2 n3 --replace`,
		Args: cobra.MinimumNArgs(2),
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			var roles []string
			for _, r := range certs.Roles {
				roles = append(roles, string(r))
			}
			return roles[:len(roles)*max(0, 1-len(args))], cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(_ *cobra.Command, args []string) error {
			requests, err := certRequests(certs.Role(args[0]), args[1:], lifetime)
			if err != nil {
				return err
			}
			authority, err := certs.Read(cmp.Or(ca, filepath.Join(dir, authorityFile+".pem")), cmp.Or(key, filepath.Join(dir, authorityFile+".key")))
			if err != nil {
				return fmt.Errorf("cannot load the CA: %w (create one with decree cert ca)", err)
			}
			for i, r := range requests {
				name := string(r.Identity.Role) + "-" + r.Identity.Name
				if old := cli.ReadCertificate(filepath.Join(dir, name+".pem")); replace && old != nil && !strings.Contains(args[1+i], "=") {
					r.Hosts = hostsOf(old)
				}
				pair, err := certs.Issue(authority, r)
				if err != nil {
					return err
				}
				err = writePair(env, pair, dir, name, r.Hosts, replace)
				if errors.Is(err, fs.ErrExist) {
					env.Advice = "the existing files were kept; use --replace to overwrite them"
				}
				if err != nil {
					return err
				}
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "certs", "write to this `directory`")
	cmd.Flags().StringVar(&ca, "ca", "", "CA certificate `file` (default: ca.pem in --dir)")
	cmd.Flags().StringVar(&key, "ca-key", "", "CA private key `file` (default: ca.key in --dir)")
	cmd.Flags().DurationVar(&lifetime, "lifetime", certificateLifetime, "how long the certificates are valid")
	cmd.Flags().BoolVar(&replace, "replace", false, "overwrite existing certificates and keys")
	return cmd
}

// localHosts are the loopback names and addresses.
var localHosts = []string{"localhost", "127.0.0.1", "::1"}

func certRequests(role certs.Role, names []string, lifetime time.Duration) ([]certs.Request, error) {
	if lifetime <= 0 {
		return nil, cli.Usagef("--lifetime %s: must be greater than zero", lifetime)
	}
	var requests []certs.Request
	for _, argument := range names {
		name, list, given := strings.Cut(argument, "=")
		r := certs.Request{Identity: certs.Identity{Role: role, Name: name}, Lifetime: lifetime}
		if err := r.Identity.Validate(); err != nil {
			return nil, cli.UsageError(err)
		}
		serves := role == certs.Node || role == certs.Participant
		switch {
		case given && !serves:
			return nil, cli.Usagef("%s: a %s certificate cannot have hosts; only nodes and participants accept connections", argument, role)
		case given:
			r.Hosts = slices.DeleteFunc(strings.Split(list, ","), func(h string) bool { return strings.TrimSpace(h) == "" })
		case serves:
			r.Hosts = localHosts
		}
		requests = append(requests, r)
	}
	return requests, nil
}

func hostsOf(c *x509.Certificate) []string {
	hosts := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// replacePair writes a certificate and key to temporary files and renames them over the existing
// ones. Each file is replaced atomically.
func replacePair(pair certs.Pair, certificate, key string) error {
	const fresh = ".new"
	for _, left := range []string{certificate, key} { // Remove the leftovers of an interrupted run.
		if err := os.Remove(left + fresh); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := pair.Write(certificate+fresh, key+fresh); err != nil {
		return err
	}
	return errors.Join(os.Rename(key+fresh, key), os.Rename(certificate+fresh, certificate))
}

// writePair writes NAME.pem and NAME.key and reports the result.
func writePair(env *cli.Env, pair certs.Pair, dir, name string, hosts []string, replace bool) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	certificate, key := filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key")
	write := pair.Write
	if replace {
		write = func(certificate, key string) error { return replacePair(pair, certificate, key) }
	}
	if err := write(certificate, key); err != nil {
		return err
	}
	if env.Out.IsJSON() {
		env.Out.Object(struct {
			Certificate string   `json:"certificate"`
			Key         string   `json:"key"`
			Hosts       []string `json:"hosts,omitempty"`
		}{certificate, key, hosts})
		return nil
	}
	served := ""
	if len(hosts) > 0 {
		served = " (for " + strings.Join(hosts, ", ") + ")"
	}
	env.Out.Linef("%s and %s%s", certificate, key, served)
	return nil
}
