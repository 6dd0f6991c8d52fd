package bench

import (
	"context"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/bench/trivial"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/participantserver"
	"github.com/decree-tx/decree/participants"
)

// NewTrivialCommand returns the hidden command "participant trivial", which serves the benchmark's
// participant.
func NewTrivialCommand(env *cli.Env) *cobra.Command {
	var flags participantserver.Flags
	cmd := &cobra.Command{
		Use:    "trivial",
		Short:  "serve a stateless participant that always votes to commit",
		Hidden: true, // the bench starts it
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return participantserver.Serve(cmd.Context(), env, flags, func(context.Context, hclog.Logger) (participants.Participant, error) {
				return trivial.Participant{}, nil
			})
		},
	}
	flags.Register(cmd)
	return cmd
}
