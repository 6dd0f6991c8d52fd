package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func (p *program) participantApplyCommand() *cobra.Command {
	var file string
	var prune, dry bool
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "make the cluster's participants those of a file",
		Long: `Registers what a YAML or JSON file says, changes what is registered otherwise, and
leaves alone what is the same. The file has each participant under its name, with
its driver and the fields of that driver's configuration:

  orders:
    driver: postgres
    dsn: env:ORDERS_DSN
    catalogue:
      order: {sql: "INSERT INTO orders (item) VALUES ($1)", params: [item]}
  bank: {driver: grpc, target: "10.0.0.9:7401"}

It checks the whole file and prints what it will do with each, before it changes anything.
Where the cluster then refuses one, those before it are done: mend it and say it again.`,
		Example: `  decree participant apply -f participants.yaml --dry-run
  decree participant apply -f participants.yaml --prune --reason "billing is retired"`,
		Args: cobra.NoArgs,
		RunE: p.connected(func(ctx context.Context, c *client.Client, _ []string) error {
			wanted, err := p.participantsFile(file)
			if err != nil {
				return err
			}
			registered, err := c.Participants(ctx)
			if err != nil {
				return err
			}
			steps := plan(wanted, registered, prune)
			if err := p.showSteps(steps); err != nil || dry {
				return err
			}
			for _, s := range steps {
				if err := p.apply(ctx, c, s); err != nil {
					return fmt.Errorf("%s %s: %w", s.verb, s.name, err)
				}
			}
			return nil
		}),
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, or - for stdin")
	cmd.Flags().BoolVar(&prune, "prune", false, "remove participants that the file does not have")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "change nothing, and print what would be done")
	if err := cmd.MarkFlagRequired("file"); err != nil {
		panic(err)
	}
	return withReason(cmd)
}

// participantsFile reads a file of participants. The error names every mistake.
func (p *program) participantsFile(path string) ([]*decreev1.Participant, error) {
	document, err := p.readYAML(path)
	if err != nil {
		return nil, usagef("%s: %w", path, err)
	}
	byName, ok := document.(map[string]any)
	if !ok {
		return nil, usagef("%s: want participants by their names, such as bank: {driver: kv, path: data/bank.db}", path)
	}
	var all []*decreev1.Participant
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		participant, err := participantFrom(name, byName[name])
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %s: %w", path, name, err))
		}
		all = append(all, participant)
	}
	if len(problems) > 0 {
		return nil, &usageError{errors.Join(problems...)}
	}
	return all, nil
}

// placeInJSON is where a driver finds a mistake in what it is given, which is no place in the file.
var placeInJSON = regexp.MustCompile(`line 1, column \d+: `)

// participantFrom makes a registration of a driver's name and its configuration's fields.
func participantFrom(name string, value any) (*decreev1.Participant, error) {
	fields, ok := value.(map[string]any)
	if !ok {
		return nil, errors.New("want a driver and its configuration, such as {driver: kv, path: data/mail.db}")
	}
	driver, ok := fields["driver"].(string)
	if !ok {
		return nil, errors.New("driver: missing")
	}
	delete(fields, "driver")
	text, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	if err := drivers().Check(participants.Registration{Name: name, Driver: driver, Config: text}); err != nil {
		return nil, errors.New(strings.ReplaceAll(placeInJSON.ReplaceAllString(err.Error(), ""), "\n", "; "))
	}
	config := &structpb.Struct{}
	if err := transport.ReadJSON(text, config); err != nil {
		return nil, err
	}
	return &decreev1.Participant{Name: name, Driver: driver, Config: config}, nil
}

// applyStep is what apply does with one participant.
type applyStep struct {
	verb string // add, change, keep, remove or stay
	name string
	to   *decreev1.Participant // nil for remove and stay
}

// plan compares what a file wants with what is registered.
func plan(wanted, registered []*decreev1.Participant, prune bool) (steps []applyStep) {
	has := make(map[string]*decreev1.Participant, len(registered))
	for _, r := range registered {
		has[r.GetName()] = r
	}
	for _, w := range wanted {
		r := has[w.GetName()]
		delete(has, w.GetName())
		verb := "change"
		switch {
		case r == nil:
			verb = "add"
		case r.GetDriver() == w.GetDriver() && proto.Equal(r.GetConfig(), w.GetConfig()):
			verb = "keep"
		}
		steps = append(steps, applyStep{verb, w.GetName(), w})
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

func (p *program) apply(ctx context.Context, c *client.Client, s applyStep) error {
	switch s.verb {
	case "add", "change":
		stored, err := c.PutParticipant(ctx, s.to)
		p.warnAll(stored.GetWarnings())
		return err
	case "remove":
		return c.DeleteParticipant(ctx, s.name)
	default:
		return nil
	}
}

func (p *program) showSteps(steps []applyStep) error {
	if p.out.format == formatJSON {
		done := make(map[string]string, len(steps))
		for _, s := range steps {
			done[s.name] = s.verb
		}
		text, err := json.Marshal(done)
		p.out.linef("%s", text)
		return err
	}
	for _, s := range steps {
		note := ""
		if s.verb == "stay" {
			note = " is not in the file: --prune removes it"
		}
		p.out.linef("%-7s %s%s", s.verb, s.name, note)
	}
	return nil
}
