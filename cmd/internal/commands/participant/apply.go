package participant

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/registrations"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

func participantApplyCommand(env *cli.Env) *cobra.Command {
	var file string
	var prune, dry bool
	var checker cli.ParticipantChecker
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "apply -f FILE",
		Short: "create or update participants from a file",
		Long: `Registers the participants in a YAML or JSON file, and updates those whose configuration
differs. The file maps each participant's name to its driver and that driver's settings:

  orders:
    driver: postgres
    dsn: env:ORDERS_DSN
    catalogue:
      order: {sql: "INSERT INTO orders (item) VALUES ($1)", params: [item]}
  billing: {driver: mysql, dsn: "env:BILLING_DSN", raw_sql: true}

The command validates the whole file before it changes anything, and prints each change once it
is made. It names the settings that differ, without their values. If the cluster rejects a
participant, the earlier changes remain. Fix the file and apply it again. The request timeout
applies to each participant.

If a database has lost decree's marker tables, for example because a test suite reset its
schema, the command restores them. The leader may then pause the database, because commits can
have been erased too; decree status says how to resume it. With more than 32 unchanged databases,
the command relies on the leader's checks of the last 15 minutes for the idle ones, unless you
add --live.`,
		Example: `  decree participant apply -f participants.yaml --dry-run
  decree participant apply -f participants.yaml --prune --reason "payments is retired"`,
		Args: cobra.NoArgs,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
			wanted, err := registrations.Load(file, env.ReadFile)
			if err != nil {
				return cli.UsageError(err)
			}
			var registered []*decreev1.Participant
			err = env.WithTimeout(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (err error) {
				registered, err = c.Participants(ctx)
				return err
			})
			if err != nil {
				return err
			}
			steps := plan(wanted, registered, prune)
			checks := checkDatabases(ctx, c, checker, steps, min(checkTimeout, env.Conn.RequestTimeout))
			if note := checks.AgeNote(); note != "" {
				env.Warn(note)
			}
			for _, s := range steps {
				env.WarnAll(s.warnings)
			}
			if dry {
				return showSteps(env, steps)
			}
			return applyAll(ctx, env, c, steps, cmd.Flag("reason").Value.String())
		}),
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "`file` to read, or - for stdin")
	cmd.Flags().BoolVar(&prune, "prune", false, "remove participants that are not in the file")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "print the plan without changing anything")
	checker.Register(cmd)
	if err := cmd.MarkFlagRequired("file"); err != nil {
		panic(err)
	}
	return cli.WithReason(cmd)
}

// applyStep is what apply does with one participant.
type applyStep struct {
	verb string // add, change, keep, restore, remove or stay
	name string
	to   *decreev1.Participant // nil for remove and stay
	// changes names the settings that differ, for the verb change.
	changes []string
	// warnings say what is wrong with a database that is kept.
	warnings []string
}

// plan compares the participants in a file with the registered ones.
func plan(wanted, registered []*decreev1.Participant, prune bool) (steps []applyStep) {
	has := make(map[string]*decreev1.Participant, len(registered))
	for _, r := range registered {
		has[r.GetName()] = r
	}
	for _, w := range wanted {
		r := has[w.GetName()]
		delete(has, w.GetName())
		step := applyStep{verb: "change", name: w.GetName(), to: w}
		switch {
		case r == nil:
			step.verb = "add"
		case r.GetDriver() != w.GetDriver():
			step.changes = []string{"changes the driver from " + r.GetDriver() + " to " + w.GetDriver()}
		default:
			if step.changes = changedSettings("", concealed(r), concealed(w)); len(step.changes) == 0 {
				step.verb = "keep"
			}
		}
		steps = append(steps, step)
	}
	verb := "stay"
	if prune {
		verb = "remove"
	}
	for _, name := range slices.Sorted(maps.Keys(has)) {
		steps = append(steps, applyStep{verb: verb, name: name})
	}
	return steps
}

// concealed returns a configuration as the cluster shows it, with masks for the values of headers.
func concealed(p *decreev1.Participant) *structpb.Struct {
	config, _ := structpb.NewStruct(drivers.All().Conceal(p.GetDriver(), p.GetConfig().AsMap())) // It came from a Struct.
	return config
}

// changedSettings names each setting that differs, by its path after prefix. It never includes a value,
// because a header or a URL may contain a secret and plans are often printed in CI logs.
func changedSettings(prefix string, from, to *structpb.Struct) (changes []string) {
	names := slices.Concat(slices.Collect(maps.Keys(from.GetFields())), slices.Collect(maps.Keys(to.GetFields())))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch before, after := from.GetFields()[name], to.GetFields()[name]; {
		case before == nil:
			changes = append(changes, "adds "+prefix+name)
		case after == nil:
			changes = append(changes, "removes "+prefix+name)
		case before.GetStructValue() != nil && after.GetStructValue() != nil:
			changes = append(changes, changedSettings(prefix+name+".", before.GetStructValue(), after.GetStructValue())...)
		case !proto.Equal(before, after):
			changes = append(changes, "changes "+prefix+name)
		}
	}
	return changes
}

// checkTimeout bounds the check of each database, so that one that is down does not
// hold up changes to other participants.
const checkTimeout = 5 * time.Second

// checkDatabases has the leader follow the DSN of each unchanged database. It changes "keep" to "restore"
// for those that have lost their marker tables. Any other problem becomes a warning.
func checkDatabases(ctx context.Context, c *client.Client, checker cli.ParticipantChecker, steps []applyStep, timeout time.Duration) cli.Checks {
	var names []string
	all := drivers.All()
	for _, s := range steps {
		if _, isSQL := all[s.to.GetDriver()].(participants.SQLDriver); s.verb == "keep" && isSQL {
			names = append(names, s.name)
		}
	}
	checks := checker.Check(ctx, c, names, timeout)
	for i, s := range steps {
		found := checks[s.name] // A database that cannot be checked is kept as it is.
		if troubles.MissingTables(found.GetError()) != "" {
			steps[i].verb = "restore"
		} else if found.GetError() != "" {
			steps[i].warnings = []string{s.name + " is not usable: " + found.GetError()}
		}
		for _, f := range found.GetFindings() {
			if !f.GetAccepted() {
				steps[i].warnings = append(steps[i].warnings, s.name+": "+participants.Finding{Name: f.GetName(), Detail: f.GetDetail()}.Refusal())
			}
		}
		for _, warning := range found.GetWarnings() {
			if strings.HasPrefix(warning, participants.DSNWarning) {
				steps[i].warnings = append(steps[i].warnings, s.name+": "+warning)
			}
		}
	}
	return checks
}

// restore registers a database again, which recreates its marker tables.
//
// MariaDB and MySQL keep their identity in those tables, so the cluster sees a different
// resource and refuses it while transactions wait. Those are usually aborts of transactions
// that failed because the tables were missing, and the replacement completes them. Giving
// up on a pending commit is left to the operator.
func restore(ctx context.Context, c *client.Client, p *decreev1.Participant, reason string) (*decreev1.Participant, error) {
	stored, refused := c.PutParticipant(ctx, p)
	if !errors.Is(refused, client.ErrParticipantInUse) {
		return stored, refused
	}
	committing := client.Filter{Participant: p.GetName(), States: []decreev1.State{decreev1.State_STATE_COMMITTING}}
	for _, err := range c.List(ctx, committing) {
		return nil, errors.Join(refused, err)
	}
	return c.ReplaceParticipant(client.Because(ctx, cmp.Or(reason, "the marker tables were missing")), p)
}

// applyAll stops at the first step that fails, and prints only the steps before it.
func applyAll(ctx context.Context, env *cli.Env, c *client.Client, steps []applyStep, reason string) error {
	shown := 0 // JSON is one object, so it is printed at the end
	for i, s := range steps {
		err := env.WithTimeout(ctx, env.Conn.RequestTimeout, func(ctx context.Context) error { return apply(ctx, env, c, s, reason) })
		if err != nil {
			return cmp.Or(showSteps(env, steps[shown:i]), fmt.Errorf("%s %s: %w", s.verb, s.name, err))
		}
		if s.verb != "keep" && s.verb != "stay" {
			env.MarkChanged()
		}
		if !env.Out.IsJSON() {
			showStep(env, s)
			shown++
		}
	}
	return showSteps(env, steps[shown:])
}

func apply(ctx context.Context, env *cli.Env, c *client.Client, s applyStep, reason string) error {
	switch s.verb {
	case "add", "change":
		stored, err := c.PutParticipant(ctx, s.to)
		env.WarnAll(stored.GetWarnings())
		return err
	case "restore":
		stored, err := restore(ctx, c, s.to, reason)
		env.WarnAll(stored.GetWarnings())
		return err
	case "remove":
		return c.DeleteParticipant(ctx, s.name)
	default:
		return nil
	}
}

func showSteps(env *cli.Env, steps []applyStep) error {
	if env.Out.IsJSON() {
		done := make(map[string]string, len(steps))
		for _, s := range steps {
			done[s.name] = s.verb
		}
		text, err := json.Marshal(done)
		env.Out.Linef("%s", text)
		return err
	}
	for _, s := range steps {
		showStep(env, s)
	}
	return nil
}

func showStep(env *cli.Env, s applyStep) {
	note := ""
	if s.verb == "stay" {
		note = " is not in the file: --prune removes it"
	} else if s.verb == "restore" {
		note = ": its marker tables are missing"
	} else if len(s.changes) > 0 {
		note = " (" + cli.Escape(strings.Join(s.changes, ", ")) + ")"
	}
	env.Out.Linef("%-7s %s%s", s.verb, s.name, note)
}
