// Command decree contains the coordinator node, the sample participants and the operator's tools.
//
// The commands are in cmd/internal/commands. The tools that test decree itself are in cmd/decree-lab.
package main

import (
	"os"
	"slices"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/threads"
)

// serving lists the long-running commands.
var serving = []string{"server", "dev", "participant kv", "participant sim", "participant trivial"}

// serves reports whether args start with one of the commands in serving.
func serves(args []string) bool {
	line := strings.Join(args, " ") + " "
	return slices.ContainsFunc(serving, func(command string) bool { return strings.HasPrefix(line, command+" ") })
}

func main() {
	if serves(os.Args[1:]) {
		threads.WakeFewer()
	}
	cli.Main(commands.Run)
}
