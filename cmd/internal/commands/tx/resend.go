package tx

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const deliveryResendHelp = `Queues damaged requests to services again. Each becomes an ordinary pending delivery, and its
damage is cleared unless it is damaged again. Read the request with decree delivery show, and
check the service's records first.

By default a request keeps its idempotency key. Use that if you do not know whether it took
effect. It is safe as long as the service remembers the key. A service that has no keys, or has
forgotten this one, can act twice.

Use --new-key only if you have verified that the request had no effect, and the service answers
the old key with a stored error. The service treats it as a new request, so it acts twice if an
earlier attempt did take effect. This also works for a delivery that is still being retried.

A message or notification with the wait reason "database" stops waiting, so its receiver may be
told about data that is not in the database. Messages cannot get a new key.

` + versionHelp + `

The command asks once and does not wait for the attempts; check the result with decree delivery
list. It exits with 1 if it skipped a delivery, such as a database's branch or a resolved one.`

func deliveryResendCommand(env *cli.Env) *cobra.Command {
	var b bulkAction
	var newKey, yes bool
	cmd := &cobra.Command{
		Use:   "resend [TXID/BRANCH...]",
		Short: "queue damaged or held-back deliveries again",
		Long:  deliveryResendHelp,
		Example: `  decree delivery resend --participant mail --state damaged --reason "not in the provider's log, ticket 4711"
  decree delivery resend 0197c0de-.../1@0-0-2-0 --new-key --reason "the payment is still uncaptured"`,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			action, risk := decreev1.DeliveryAction_DELIVERY_ACTION_RESEND, "A service can act twice if it has no idempotency keys or has forgotten this one."
			if newKey {
				action, risk = decreev1.DeliveryAction_DELIVERY_ACTION_RESEND_WITH_NEW_KEY, "With a new key, a service acts twice if an earlier attempt took effect."
			}
			refs, listed, err := b.selected(ctx, env, c, args)
			if err != nil {
				return err
			}
			if !yes && len(refs) > 0 {
				if err := showSelected(ctx, env, c, refs, listed); err != nil {
					return err
				}
				fmt.Fprintln(env.Stderr, risk)
				if !newKey && (listed == nil || slices.ContainsFunc(listed, waitsForDatabase)) {
					fmt.Fprintln(env.Stderr, "A message or notification that waits for a database is sent even if its data is not there.")
				}
				if err := env.Confirm(false, fmt.Sprintf("resend %d", len(refs))); err != nil {
					return err
				}
			}
			skipped, err := b.apply(ctx, env, c, action, refs, "queued")
			switch {
			case errors.Is(err, client.ErrOutcomeUnknown):
				env.Advice = "some deliveries may have been queued; check with decree delivery list before you resend them again"
			case err == nil && len(skipped) > 0:
				return fmt.Errorf("%d of %d deliveries were skipped", len(skipped), len(refs))
			}
			return err
		}),
	}
	b.register(cmd)
	cmd.Flags().BoolVar(&newKey, "new-key", false, "use a new idempotency key; the service acts twice if an earlier attempt took effect")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

func waitsForDatabase(d *decreev1.Delivery) bool { return d.GetWaitReason() == "database" }

// deliveryAdvice says what an operator can do about a delivery that decree is not sending. It is empty for
// other deliveries.
func deliveryAdvice(d *decreev1.Delivery, name string) string {
	switch {
	case waitsForDatabase(d):
		return "A delivery with the wait reason \"database\" is sent when the transaction's databases have the commit; see decree tx show.\n" +
			"To send it anyway, run decree delivery resend " + name + "\n" +
			"To discard it, run decree delivery resolve " + name + " --as decided --reason TEXT"
	case d.GetState() == decreev1.DeliveryState_DELIVERY_STATE_DAMAGED && d.GetResendable():
		return "decree does not retry a damaged request. Check in the service's records whether it took effect.\n" +
			"To send it again, run decree delivery resend " + name + "\n" +
			"To record its outcome instead, run decree delivery resolve " + name + " --as committed|aborted --reason TEXT"
	default:
		return ""
	}
}
