package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/doctor"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

const doctorHelp = `Checks a node's setup. Run it on the node's machine, before or after the node starts. It accepts
the same flags, environment variables and configuration file as decree server.

  config        errors in the settings and the access file, as reported by decree config check
  data          the data directory's owner, and whether it is writable
  file system   that the log is not on a memory, network or container file system
  space         free space, compared with --disk-headroom and --disk-reserve
  fsync         the latency of small synced writes
  certificate   the key, issuer, identity, hosts and expiry date
  open files    the limit on open files and connections
  node, port    whether the node is running, and whether its ports are free or responding
  peer          which node responds at each peer's Raft address
  clock         the offset from each peer's clock, its error bound, and clock stability
  api, version  the node, cluster and version at each gRPC address
  participant   whether each participant is reachable and correctly set up, including a
                database's settings and user privileges

Each line shows what was measured and, if there is a problem, how to fix it. The exit code is 1
if a check fails, and 0 if there are only warnings. The command writes one temporary file in
the data directory, and creates a database's marker tables if they are missing.`

func doctorCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "doctor",
		Short:   "check a node's setup and report what to fix",
		Long:    doctorHelp,
		Example: "  decree doctor --config /etc/decree.yaml\n  sudo -u decree decree doctor --config /etc/decree.yaml -o json",
		Args:    cobra.NoArgs,
	}
	cmd.Flags().SortFlags = false
	config.Register(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, problems := checkSettings(cmd)
		rejected, unreadable := daemon.Check(cfg)
		target := doctor.Target{
			Config: cfg, Problems: slices.Concat(problems, rejected, unreadable), Drivers: drivers.All(), Version: cli.ReadBuildInfo().String(),
			Network: networkOf(cfg),
			Connect: func(endpoints []string) (*client.Client, error) {
				return client.New(client.Config{Endpoints: endpoints, Security: doctorSecurity(cfg)})
			},
			Logger: hclog.NewNullLogger(),
		}
		var report doctorReport
		defer env.Progress("examining")()
		doctor.Run(cmd.Context(), target, func(f doctor.Finding) {
			report.add(f)
			if !env.Out.IsJSON() {
				showFinding(env, f)
			}
		})
		return finishReport(env, report)
	}
	return cmd
}

// networkOf returns the network over which the node reaches its peers' Raft addresses, or nil for
// plain TCP. It also returns nil if the certificates are unusable, which a separate check reports.
func networkOf(cfg config.Server) cluster.Network {
	if !cfg.Secured() {
		return nil
	}
	files := certs.Files{CA: cfg.TLSCA, Certificate: cfg.TLSCert, Key: cfg.TLSKey}
	source, err := certs.OpenNode(files, hclog.NewNullLogger())
	if err != nil {
		return nil
	}
	return certs.Network{Source: source}
}

// doctorSecurity returns the credentials for doctor's API calls. It takes them from the environment
// like other commands, and falls back to the node's own certificate.
func doctorSecurity(cfg config.Server) client.Security {
	var named cli.ConnectionFlags
	named.Register(&cobra.Command{})
	if s := named.Credentials(); s != (client.Security{}) {
		return s
	}
	return client.Security{CA: cfg.TLSCA, Certificate: cfg.TLSCert, Key: cfg.TLSKey}
}

// doctorReport is doctor's JSON output.
type doctorReport struct {
	OK     bool             `json:"ok"`
	Checks []doctor.Finding `json:"checks"`
	counts map[doctor.Result]int
}

func (e *doctorReport) add(f doctor.Finding) {
	if e.counts == nil {
		e.counts = map[doctor.Result]int{}
	}
	e.counts[f.Result]++
	e.Checks = append(e.Checks, f)
}

var errCheckFailed = errors.New("a check failed")

func finishReport(env *cli.Env, e doctorReport) error {
	e.OK = e.counts[doctor.Fail] == 0
	if env.Out.IsJSON() {
		env.Out.Object(e)
	} else {
		var counts []string
		for _, r := range []doctor.Result{doctor.Fail, doctor.Warn, doctor.Skip, doctor.OK} {
			if n := e.counts[r]; n > 0 {
				counts = append(counts, fmt.Sprintf("%d %s", n, r))
			}
		}
		env.Out.Linef("%s", strings.Join(counts, ", "))
	}
	if !e.OK {
		return cli.AlreadyShown(errCheckFailed)
	}
	return nil
}

// The columns have fixed widths, because findings are shown as they come.
const (
	resultWidth = 4
	checkWidth  = 12
)

func showFinding(env *cli.Env, f doctor.Finding) {
	head := env.Out.Paint(cli.ColourOf("result", string(f.Result)), fmt.Sprintf("%-*s", resultWidth, f.Result))
	text := f.Measured
	if f.Subject != "" {
		text = f.Subject + ": " + text
	}
	indent := strings.Repeat(" ", resultWidth+checkWidth+2*len(cli.ColumnGap))
	line := head + cli.ColumnGap + fmt.Sprintf("%-*s", checkWidth, f.Check) + cli.ColumnGap + cli.EscapeLines(text, indent) + "\n"
	if f.Remedy != "" {
		line += indent + "-> " + cli.EscapeLines(f.Remedy, indent+"   ") + "\n"
	}
	env.Out.Print([]byte(line))
}
