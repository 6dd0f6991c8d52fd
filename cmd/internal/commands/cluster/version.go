package cluster

import (
	"context"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/client"
)

const versionHelp = `Shows this binary's version, the commit it was built from, the commit time, the Go version and
the platform.

If you specify nodes with --endpoints, --context or their environment variables, it also shows
the nodes' versions and warns if they differ. A cluster should run mixed versions only during
a rolling upgrade.`

// versionTimeout is short, because the binary's own version should not wait for nodes for
// long.
const versionTimeout = 3 * time.Second

func versionCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "show the version of this binary and of the nodes",
		Long:    versionHelp,
		Example: "  decree version\n  decree version --endpoints 10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101",
		Args:    cobra.NoArgs,
	}
	env.Conn.Register(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		asked := cmd.Flags().Changed("endpoints") || env.Conn.ContextFromFlag || os.Getenv(cli.EndpointsEnv) != "" || os.Getenv(cli.ContextEnv) != ""
		if !asked {
			return showVersion(env, cli.ReadBuildInfo(), nil)
		}
		if !cmd.Flags().Changed("patience") {
			env.Conn.RequestTimeout = versionTimeout
		}
		return env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			return showVersion(env, cli.ReadBuildInfo(), askAll(ctx, env, c))
		})(cmd, args)
	}
	return cmd
}

// nodeVersion is the version that one endpoint runs.
type nodeVersion struct {
	Endpoint string `json:"endpoint"`
	Node     string `json:"node,omitempty"`
	Version  string `json:"version,omitempty"`
	Error    string `json:"error,omitempty"`
}

func showVersion(env *cli.Env, b cli.BuildInfo, views []nodeView) error {
	var nodes []nodeVersion
	versions := map[string]bool{}
	for _, v := range views {
		n := nodeVersion{Endpoint: v.endpoint, Node: v.status.GetNode(), Version: v.status.GetVersion()}
		if v.err != nil {
			n.Error = strings.TrimPrefix(v.err.Error(), "decree: ")
		} else {
			versions[n.Version] = true
		}
		nodes = append(nodes, n)
	}
	mixed := len(versions) > 1
	if env.Out.IsJSON() {
		env.Out.Object(struct {
			cli.BuildInfo
			Nodes []nodeVersion `json:"nodes,omitempty"`
			Mixed bool          `json:"mixed,omitempty"`
		}{b, nodes, mixed})
	} else {
		versionLines(env, b, nodes, mixed)
	}
	if len(views) > 0 && len(versions) == 0 {
		return noneAnswered(views)
	}
	return nil
}

func versionLines(env *cli.Env, b cli.BuildInfo, nodes []nodeVersion, mixed bool) {
	env.Out.Linef("decree %s %s %s", b.String(), b.Go, b.Platform)
	if b.Revision != "" {
		env.Out.Linef("built from commit %s (%s)", b.Revision, b.Time)
	}
	if len(nodes) == 0 {
		return
	}
	var rows [][]string
	for _, n := range nodes {
		rows = append(rows, []string{n.Node, n.Endpoint, n.Version, n.Error})
	}
	env.Out.Linef("")
	env.Out.Table([]string{"NODE", "ENDPOINT", "VERSION", "ERROR"}, rows)
	if mixed {
		env.Warn("the nodes run different versions; finish the upgrade")
	}
}
