package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// AsGroup turns a command into one that only holds subcommands, and returns it. Without arguments
// it prints its help, and it rejects an unknown subcommand.
func AsGroup(group *cobra.Command) *cobra.Command {
	group.SuggestionsMinimumDistance = 2 // cobra's default for the root command
	group.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		return unknownCommand(cmd, args[0])
	}
	group.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	return group
}

func unknownCommand(group *cobra.Command, word string) error {
	message := fmt.Sprintf("unknown command %q for %q", word, group.CommandPath())
	if near := suggestions(group, word); len(near) > 0 {
		message += fmt.Sprintf("; did you mean %s?", strings.Join(near, " or "))
	}
	return fmt.Errorf("%s (%s --help lists the commands)", message, group.CommandPath())
}

// suggestions returns suggestions for an unknown subcommand of group: commands that list word in
// SuggestFor, commands with that name in another group, or commands with a similar spelling.
func suggestions(group *cobra.Command, word string) []string {
	var known []string
	for _, cmd := range group.Commands() {
		if slices.Contains(cmd.SuggestFor, word) {
			known = append(known, cmd.CommandPath())
		}
	}
	if len(known) > 0 {
		return known
	}
	if known = find(group.Root(), func(cmd *cobra.Command) bool { return cmd.Name() == word }); len(known) > 0 {
		return known
	}
	if near := group.SuggestionsFor(word); len(near) > 0 && len(word) > shortWord {
		return near
	}
	return find(group, func(cmd *cobra.Command) bool { return slices.Contains(cmd.SuggestFor, word) })
}

// shortWord is the length at which a word resembles too many commands for useful suggestions.
const shortWord = 2

// find returns the paths of the commands below cmd for which wanted returns true.
func find(cmd *cobra.Command, wanted func(*cobra.Command) bool) (paths []string) {
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() && wanted(sub) {
			paths = append(paths, sub.CommandPath())
		}
		paths = append(paths, find(sub, wanted)...)
	}
	return paths
}
