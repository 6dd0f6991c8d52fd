// Command decree-lab has the tools that test decree itself: the demo, the bank and chaos.
// It starts its nodes from the decree binary, so it tests the program that users run.
package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

func main() { cli.Main(run) }

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	env := cli.NewEnv(args, stdin, stdout, stderr)
	return env.Execute(ctx, newRoot(env))
}

func newRoot(env *cli.Env) *cobra.Command {
	root := &cobra.Command{
		Use:           "decree-lab",
		Short:         "test decree with real processes on this machine",
		Version:       cli.ReadBuildInfo().String(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.CompletionOptions.DisableDefaultCmd = true
	env.RegisterGlobalFlags(root)
	_ = root.Flags().MarkHidden("context") // Every command starts its own cluster.
	env.AddHint(databases.ErrMissing, "run scripts/test-databases.sh to install the missing databases")
	root.AddCommand(bankCommand(env), chaosCommand(env), demoCommand(env))
	cli.AddFlagAliases(root)
	return cli.AsGroup(root)
}

// binaryFlag is --binary, the program that runs a command's nodes and participants.
type binaryFlag struct {
	name    string // of the default program
	builder string // the command that builds the default program
	given   string
}

// decreeBinary returns a flag whose default is the release binary.
func decreeBinary() *binaryFlag { return &binaryFlag{name: "decree", builder: "make build"} }

func (f *binaryFlag) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.given, "binary", "", "run nodes and participants from this `file` (default: "+f.name+" beside this program, or else in PATH)")
}

// path returns the program's absolute path.
func (f *binaryFlag) path() (string, error) {
	if f.given != "" {
		return cli.FindProgram("binary", f.given)
	}
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	for _, program := range []string{filepath.Join(filepath.Dir(self), f.name), f.name} {
		if path, err := exec.LookPath(program); err == nil {
			return path, nil
		}
	}
	return "", cli.Usagef("%s is neither in %s nor in PATH; run %s, or set --binary", f.name, filepath.Dir(self), f.builder)
}
