package commands

import (
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
)

// groups sorts the commands by task for the help.
var groups = []struct {
	id, title string
	commands  []string
}{
	{"run", "Server commands:", []string{"server", "dev"}},
	{"use", "Client commands:", []string{"tx", "participant", "context"}},
	{"operate", "Administration commands:", []string{"status", "delivery", "cluster", "config", "doctor", "cert", "token", "audit", "health", "log-level", "snapshot", "recover"}},
	{"try", "Benchmarks:", []string{"bench"}},
}

// groupCommands puts the commands below root into their groups.
func groupCommands(env *cli.Env, root *cobra.Command) {
	of := map[string]string{}
	for _, g := range groups {
		root.AddGroup(&cobra.Group{ID: g.id, Title: g.title})
		for _, name := range g.commands {
			of[name] = g.id
		}
	}
	for _, cmd := range root.Commands() {
		cmd.GroupID = of[cmd.Name()]
	}
	root.SetOut(env.Out.Writer) // cobra's completion command captures the writer when it is created.
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, cmd := range root.Commands() {
		switch cmd.Name() {
		case "help":
			cmd.Short = "show help about any command"
		case "completion":
			cmd.Short = "print a shell completion script"
			for _, shell := range cmd.Commands() {
				shell.Short = "print the completion script for " + shell.Name()
			}
		}
	}
}
