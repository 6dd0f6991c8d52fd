package tx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// deliveryBatch is the API's limit for one page or one bulk action.
const deliveryBatch = 1000

// NewDeliveryCommand returns the "delivery" command.
func NewDeliveryCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:        "delivery",
		SuggestFor: []string{"deliveries"},
		Short:      "inspect, retry, resend and resolve failing commits and aborts",
	}
	env.Conn.Register(cmd)
	cmd.AddCommand(deliveryListCommand(env), deliveryShowCommand(env), deliveryRetryCommand(env), deliveryResendCommand(env),
		deliveryRedirectCommand(env), deliveryResolveCommand(env))
	return cli.AsGroup(cmd)
}

var deliveryStates = map[string]decreev1.DeliveryState{
	"retrying":  decreev1.DeliveryState_DELIVERY_STATE_RETRYING,
	"set-aside": decreev1.DeliveryState_DELIVERY_STATE_SET_ASIDE,
	"damaged":   decreev1.DeliveryState_DELIVERY_STATE_DAMAGED,
}

func deliveryStateText(state decreev1.DeliveryState) string {
	for name, s := range deliveryStates {
		if s == state {
			return name
		}
	}
	return "not failing"
}

// deliveryFilter holds the flags that select deliveries.
type deliveryFilter struct{ participant, state, errorText string }

func (f *deliveryFilter) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.participant, "participant", "", "only deliveries to the participant with this `name`")
	flags.StringVar(&f.state, "state", "", "only deliveries in this `state`: retrying, set-aside or damaged")
	flags.StringVar(&f.errorText, "error", "", "only deliveries whose last error contains this `text`")
	_ = cmd.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(slices.Sorted(maps.Keys(deliveryStates)), cobra.ShellCompDirectiveNoFileComp))
}

// list returns the deliveries that match. If filters match nothing, it warns about the failing deliveries
// that they hide.
func (f *deliveryFilter) list(ctx context.Context, env *cli.Env, c *client.Client) ([]*decreev1.Delivery, error) {
	state, known := deliveryStates[f.state]
	if !known && f.state != "" {
		return nil, cli.Usagef("--state %q: must be retrying, set-aside or damaged", f.state)
	}
	req := &decreev1.ListDeliveriesRequest{Participant: f.participant, State: state, ErrorContains: f.errorText, PageSize: deliveryBatch}
	found, err := readDeliveries(ctx, env, c, req, math.MaxInt)
	if err != nil || len(found) > 0 || !f.isSet() {
		return found, err
	}
	// The list is complete without this hint, so an error here does not fail the command.
	if others, _ := readDeliveries(ctx, env, c, &decreev1.ListDeliveriesRequest{PageSize: 1}, 1); len(others) > 0 {
		env.Warn("other deliveries are failing; run decree delivery list without filters to see them")
	}
	return nil, nil
}

func (f *deliveryFilter) isSet() bool { return *f != deliveryFilter{} }

// readDeliveries reads pages until the last one, or until it has enough deliveries. The flag
// --patience bounds each call.
func readDeliveries(ctx context.Context, env *cli.Env, c *client.Client, req *decreev1.ListDeliveriesRequest, enough int) (all []*decreev1.Delivery, err error) {
	for {
		page, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.ListDeliveriesResponse, error) {
			return c.Deliveries(ctx, req)
		})
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetDeliveries()...)
		if req.PageToken = page.GetNextPageToken(); req.GetPageToken() == "" || len(all) >= enough {
			return all, nil
		}
	}
}

func deliveryName(txid string, branch uint32) string { return fmt.Sprintf("%s/%d", txid, branch) }

func parseDelivery(name string) (*decreev1.DeliveryRef, error) {
	txid, number, _ := strings.Cut(name, "/")
	number, version, versioned := strings.Cut(number, "@")
	if versioned && version == "" {
		return nil, cli.Usagef("invalid delivery %q: the version after @ is missing; decree delivery show prints it", name)
	}
	branch, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return nil, cli.Usagef("invalid delivery %q: use TXID/BRANCH, as printed by decree delivery list", name)
	}
	return &decreev1.DeliveryRef{Txid: txid, Branch: uint32(branch), Version: version}, nil
}

func deliveryKind(d *decreev1.Delivery) string {
	if d.GetDecision() == decreev1.Outcome_OUTCOME_COMMITTED {
		return "commit"
	}
	return "abort"
}

const deliveryListHelp = `Lists the commits and aborts that have not succeeded. Each is in one of three states:

  retrying    It failed recently, or its participant is down or has asked for a pause.
  set-aside   It keeps failing although its participant is up. decree retries it slowly.
  damaged     The branch ended against the decision or with an unknown outcome.

The column WAIT REASON says why a delivery is not being sent at the moment, for example backoff,
pause or key-order. It is "response" while an attempt is in flight, and "database" for a message
or notification that waits until its transaction's databases have the commit. It is
"application" at an xa participant, whose branches only the application can finish.`

func deliveryListCommand(env *cli.Env) *cobra.Command {
	var filter deliveryFilter
	var quiet bool
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "list deliveries that have not succeeded",
		Long:    deliveryListHelp,
		Example: "  decree delivery list --participant payments --state set-aside",
		Args:    cobra.NoArgs,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
			all, err := filter.list(ctx, env, c)
			if err == nil && len(all) == 0 {
				warnOfUnregistered(ctx, env, c, filter.participant)
			}
			switch {
			case err != nil:
				return err
			case env.Out.IsJSON():
				env.Out.Message(&decreev1.ListDeliveriesResponse{Deliveries: all})
			case quiet:
				for _, d := range all {
					env.Out.Linef("%s", deliveryName(d.GetTxid(), d.GetBranch()))
				}
			case len(all) == 0 && filter.isSet():
				env.Out.Linef("No deliveries match these filters.")
			case len(all) == 0:
				env.Out.Linef("No failing deliveries were found.")
			default:
				showDeliveries(env, all)
			}
			return nil
		}),
	}
	filter.register(cmd)
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only TXID/BRANCH")
	return cmd
}

func showDeliveries(env *cli.Env, all []*decreev1.Delivery) {
	var rows [][]string
	for _, d := range all {
		rows = append(rows, []string{
			deliveryName(d.GetTxid(), d.GetBranch()), d.GetParticipant(), deliveryKind(d), deliveryStateText(d.GetState()),
			d.GetWaitReason(), fmt.Sprint(d.GetAttempts()), troubles.Cause(d.GetLastError()),
		})
	}
	env.Out.Table([]string{"DELIVERY", "PARTICIPANT", "DECISION", "STATE", "WAIT REASON", "ATTEMPTS", "LAST ERROR"}, rows)
	var shown []string
	for _, d := range all {
		if advice := deliveryAdvice(d, "TXID/BRANCH"); advice != "" && !slices.Contains(shown, advice) {
			shown = append(shown, advice)
			fmt.Fprintf(env.Stderr, "\n%s\n", advice)
		}
	}
}

func deliveryShowCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "show TXID/BRANCH",
		Short:   "show a delivery's request and last answer",
		Long:    "Shows what a delivery sends and how its last attempt failed. It sends nothing to the participant.",
		Example: "  decree delivery show 0197c0de-.../1",
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			ref, err := parseDelivery(args[0])
			if err != nil {
				return err
			}
			found, err := c.Delivery(ctx, ref.GetTxid(), ref.GetBranch())
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				env.Out.Message(found)
				return nil
			}
			d, attempts, next := found.GetDelivery(), "", ""
			if d.GetAttempts() > 0 || d.GetWaitReason() != "" { // Otherwise the leader no longer knows the number.
				attempts = fmt.Sprint(d.GetAttempts())
			}
			if d.GetNextAttempt() != nil {
				next = cli.FormatTime(d.GetNextAttempt().AsTime())
			}
			env.Out.Fields("delivery", deliveryName(d.GetTxid(), d.GetBranch()), "participant", d.GetParticipant(), "decision", deliveryKind(d),
				"state", deliveryStateText(d.GetState()), "wait reason", d.GetWaitReason(), "attempts", attempts,
				"next attempt", next, "last error", d.GetLastError(), "version", d.GetVersion())
			showRequest(env, found)
			if advice := deliveryAdvice(d, cli.Escape(deliveryName(d.GetTxid(), d.GetBranch()))); advice != "" {
				fmt.Fprintf(env.Stderr, "\n%s\n", advice)
			}
			return nil
		}),
	}
}

func showRequest(env *cli.Env, found *decreev1.GetDeliveryResponse) {
	if found.GetRequest() == "" {
		return
	}
	env.Out.Linef("\nRequest:")
	for line := range strings.Lines(found.GetRequest()) {
		env.Out.Print([]byte("  " + cli.Escape(strings.TrimSuffix(line, "\n")) + "\n"))
	}
}

// bulkAction holds the flags that retry, resend, redirect and resolve share.
type bulkAction struct {
	deliveryFilter
	all      bool
	reason   string
	from, to string // of a redirect
}

func (b *bulkAction) register(cmd *cobra.Command) {
	b.deliveryFilter.register(cmd)
	cmd.Flags().BoolVar(&b.all, "all", false, "select every delivery that decree delivery list shows")
	cmd.Flags().StringVar(&b.reason, "reason", "", "reason to record in the audit log")
}

// selected returns the deliveries that the arguments name or the filters find. listed is nil for
// arguments.
func (b *bulkAction) selected(ctx context.Context, env *cli.Env, c *client.Client, args []string) (refs []*decreev1.DeliveryRef, listed []*decreev1.Delivery, err error) {
	if filtered := b.all || b.isSet(); filtered == (len(args) > 0) {
		return nil, nil, cli.Usagef("either name deliveries as TXID/BRANCH, or select them with --participant, --state, --error or --all")
	}
	for _, arg := range args {
		ref, err := parseDelivery(arg)
		if err != nil {
			return nil, nil, err
		}
		refs = append(refs, ref)
	}
	if len(args) == 0 {
		if listed, err = b.list(ctx, env, c); err == nil && len(listed) == 0 {
			err = requireKnown(ctx, env, c, b.participant)
		}
	}
	for _, d := range listed {
		refs = append(refs, &decreev1.DeliveryRef{Txid: d.GetTxid(), Branch: d.GetBranch(), Version: d.GetVersion()})
	}
	return refs, listed, err
}

// apply runs an action in batches and reports the result. It returns the deliveries that were skipped.
func (b *bulkAction) apply(ctx context.Context, env *cli.Env, c *client.Client, action decreev1.DeliveryAction, refs []*decreev1.DeliveryRef, done string) (skipped []*decreev1.SkippedDelivery, err error) {
	total := &decreev1.UpdateDeliveriesResponse{}
	for batch := range slices.Chunk(refs, deliveryBatch) {
		answer, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.UpdateDeliveriesResponse, error) {
			return b.update(client.Because(ctx, b.reason), c, action, batch)
		})
		if err != nil {
			return nil, fmt.Errorf("stopped after %d of %d deliveries: %w", total.GetUpdated(), len(refs), err)
		}
		if answer.GetUpdated() > 0 {
			env.MarkChanged()
		}
		total.Updated += answer.GetUpdated()
		total.Skipped = append(total.Skipped, answer.GetSkipped()...)
	}
	if !env.Out.IsJSON() {
		for _, s := range total.GetSkipped() {
			env.Out.Linef("skipped %s: %s", deliveryName(s.GetTxid(), s.GetBranch()), s.GetError())
		}
	}
	return total.GetSkipped(), env.ReportChange(total, "%s %d of %d deliveries", done, total.GetUpdated(), len(refs))
}

func (b *bulkAction) update(ctx context.Context, c *client.Client, action decreev1.DeliveryAction, batch []*decreev1.DeliveryRef) (*decreev1.UpdateDeliveriesResponse, error) {
	if action == decreev1.DeliveryAction_DELIVERY_ACTION_REDIRECT {
		return c.RedirectDeliveries(ctx, b.from, b.to, batch)
	}
	return c.UpdateDeliveries(ctx, action, batch)
}

func deliveryRetryCommand(env *cli.Env) *cobra.Command {
	var b bulkAction
	cmd := &cobra.Command{
		Use:   "retry [TXID/BRANCH...]",
		Short: "retry deliveries now",
		Long: `Retries deliveries now, even if their participant has asked for a pause. The command does not
wait for the attempts; check the result with decree delivery list. Damaged branches are skipped;
see decree delivery resend for those.

A request to a service keeps its idempotency key, unless the service has rejected its content
(400, 402, 413, 414 or 422) and no attempt under that key can have had an effect. The service may
have stored its refusal, so the retry then uses a new key.`,
		Example: `  decree delivery retry --participant payments --error "HTTP 404"`,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			refs, _, err := b.selected(ctx, env, c, args)
			if err != nil {
				return err
			}
			skipped, err := b.apply(ctx, env, c, decreev1.DeliveryAction_DELIVERY_ACTION_RETRY, refs, "scheduled a retry of")
			if err != nil || len(args) == 0 {
				return err
			}
			return requireExisting(ctx, env, c, skipped)
		}),
	}
	b.register(cmd)
	return cmd
}

const deliveryRedirectHelp = `Publishes waiting messages to another destination at the same participant, and retries them now.
They keep their IDs, keys, bodies and order. Branches that are not messages are skipped.

The list includes messages that only wait behind a failing one with the same key, and these may
have a correct destination. Only messages that are addressed to --from are changed.`

func deliveryRedirectCommand(env *cli.Env) *cobra.Command {
	var b bulkAction
	cmd := &cobra.Command{
		Use:     "redirect [TXID/BRANCH...]",
		Short:   "publish waiting messages to another destination",
		Long:    deliveryRedirectHelp,
		Example: "  decree delivery redirect --participant events --from ordres.paid --to orders.paid",
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			switch {
			case b.to == "":
				return cli.Usagef("--to is required: name the new destination")
			case b.from == "" && len(args) == 0:
				return cli.Usagef("--from is required unless you name deliveries as TXID/BRANCH")
			}
			refs, _, err := b.selected(ctx, env, c, args)
			if err != nil {
				return err
			}
			skipped, err := b.apply(ctx, env, c, decreev1.DeliveryAction_DELIVERY_ACTION_REDIRECT, refs, "applied the redirect to")
			if err != nil || len(args) == 0 {
				return err
			}
			return requireExisting(ctx, env, c, skipped)
		}),
	}
	b.register(cmd)
	cmd.Flags().StringVar(&b.from, "from", "", "only messages with this `destination`; required unless deliveries are named")
	cmd.Flags().StringVar(&b.to, "to", "", "the new `destination`")
	return cmd
}

const deliveryResolveHelp = `Records the outcome of many branches by hand, as decree tx resolve does for one. decree stops
delivering to them and discards their requests. You cannot undo this.

With --as decided, each branch is recorded as having ended the way its transaction was decided.
An outcome that differs from the decision marks the transaction as damaged. The command asks once,
and changes only the deliveries that it found before asking.

To discard messages that cannot be delivered, use --as decided. Their transactions finish without
damage, and later messages with the same keys are published.

` + versionHelp

var resolveActions = map[string]decreev1.DeliveryAction{
	"decided":   decreev1.DeliveryAction_DELIVERY_ACTION_RESOLVE_AS_DECIDED,
	"committed": decreev1.DeliveryAction_DELIVERY_ACTION_RESOLVE_AS_COMMITTED,
	"aborted":   decreev1.DeliveryAction_DELIVERY_ACTION_RESOLVE_AS_ABORTED,
}

func deliveryResolveCommand(env *cli.Env) *cobra.Command {
	var b bulkAction
	var as string
	var yes bool
	cmd := &cobra.Command{
		Use:     "resolve [TXID/BRANCH...]",
		Short:   "resolve stuck or damaged branches in bulk",
		Long:    deliveryResolveHelp,
		Example: `  decree delivery resolve --participant payments --state set-aside --as decided --reason "done by hand, ticket 4711"`,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			action, known := resolveActions[as]
			switch {
			case !known:
				return cli.Usagef("--as %q: must be decided, committed or aborted", as)
			case strings.TrimSpace(b.reason) == "":
				return cli.Usagef("--reason is required: describe how you verified the outcome, for the audit log")
			}
			refs, listed, err := b.selected(ctx, env, c, args)
			if err != nil {
				return err
			}
			if !yes && len(refs) > 0 {
				if err := showSelected(ctx, env, c, refs, listed); err != nil {
					return err
				}
				fmt.Fprintf(env.Stderr, "Resolving as %s stops delivery, discards the requests and cannot be undone.\n", as)
				if err := env.Confirm(false, fmt.Sprintf("resolve %d", len(refs))); err != nil {
					return err
				}
			}
			skipped, err := b.apply(ctx, env, c, action, refs, "resolved")
			if err == nil && slices.ContainsFunc(skipped, (*decreev1.SkippedDelivery).GetChanged) {
				return errors.New("some deliveries have changed and were not resolved")
			}
			if err != nil || len(args) == 0 {
				return err
			}
			return requireExisting(ctx, env, c, skipped)
		}),
	}
	b.register(cmd)
	cmd.Flags().StringVar(&as, "as", "", "the branches' actual outcome: decided, committed or aborted")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	_ = cmd.RegisterFlagCompletionFunc("as", cobra.FixedCompletions(slices.Sorted(maps.Keys(resolveActions)), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

const versionHelp = `decree keeps retrying while you check a delivery. Name it as TXID/BRANCH@VERSION, with the version
that decree delivery show printed before your check. If it has changed since in a way that
matters, the command skips it and exits with 1. Without a version, the command notices only the
changes after its own start.`

// showSelected describes deliveries before a confirmation. It gives each named one the version that it shows,
// unless the operator has given one.
func showSelected(ctx context.Context, env *cli.Env, c *client.Client, refs []*decreev1.DeliveryRef, listed []*decreev1.Delivery) error {
	if listed != nil {
		summarizeDeliveries(env, listed)
		return nil
	}
	for _, ref := range refs {
		found, err := pinVersion(ctx, env, c, ref)
		if err != nil {
			return err
		}
		if d := found.GetDelivery(); d != nil {
			line := fmt.Sprintf("%s: %s to %s (%s) %s", deliveryName(d.GetTxid(), d.GetBranch()), deliveryKind(d), d.GetParticipant(), deliveryStateText(d.GetState()), d.GetLastError())
			fmt.Fprintln(env.Stderr, cli.Escape(strings.TrimSpace(line)))
		}
	}
	return nil
}

// pinVersion reads a delivery, and sets the version in ref if it has none. It returns nil if the branch has no
// delivery, because the action that follows explains that better.
func pinVersion(ctx context.Context, env *cli.Env, c *client.Client, ref *decreev1.DeliveryRef) (*decreev1.GetDeliveryResponse, error) {
	found, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.GetDeliveryResponse, error) {
		return c.Delivery(ctx, ref.GetTxid(), ref.GetBranch())
	})
	if refusal, ok := errors.AsType[*client.Error](err); ok && refusal.Code != codes.Unavailable && refusal.Code != codes.DeadlineExceeded && refusal.Code != codes.ResourceExhausted {
		return nil, nil
	}
	ref.Version = cmp.Or(ref.GetVersion(), found.GetDelivery().GetVersion())
	return found, err
}

// summarizeDeliveries counts deliveries by participant, decision and state, before a confirmation.
func summarizeDeliveries(env *cli.Env, all []*decreev1.Delivery) {
	counts := map[string]int{}
	for _, d := range all {
		state := deliveryStateText(d.GetState())
		if waitsForDatabase(d) {
			state = "waiting for a database"
		}
		counts[fmt.Sprintf("%s to %s (%s)", deliveryKind(d), cli.Escape(d.GetParticipant()), state)]++
	}
	for _, group := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(env.Stderr, "%6d  %s\n", counts[group], group)
	}
}
