package tx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func watchCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "watch [TXID]",
		Short: "show state changes as they happen",
		Long: `Shows the state changes of one transaction until it finishes, or of all transactions until
interrupted. With -o json, it prints one object per line.

If the node fails, the watch continues on another node. A watch of all transactions misses the
changes in between and prints a warning on stderr. Use decree tx list for the current state.`,
		Example: "  decree tx watch\n  decree tx watch 01890a5d-ac96-774b-bcce-b302099a8057 -o json",
		Args:    cobra.MaximumNArgs(1),
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			txid := strings.Join(args, "")
			if txid != "" {
				if _, err := c.Get(ctx, txid); errors.Is(err, client.ErrNotFound) {
					env.Warn("the cluster does not know " + txid + " yet; waiting for it")
				}
			}
			return watch(ctx, env, c, txid)
		}),
	}
}

// watchPause is the delay before reopening an interrupted stream.
const watchPause = 250 * time.Millisecond

// watch prints changes until ctx or the transaction ends. When watching all transactions, it
// reopens an interrupted stream, and gives up after failing for the length of the request timeout.
func watch(ctx context.Context, env *cli.Env, c *client.Client, txid string) error {
	warned := false // whether the user was warned of missed changes
	for lost := time.Now(); ; {
		began := time.Now()
		err := watchOnce(ctx, env, c, txid)
		if time.Since(began) > watchPause {
			lost, warned = time.Now(), false // The stream had been established.
		}
		switch {
		case err == nil || ctx.Err() != nil || env.Out.Err != nil:
			return nil // The watch ended, was stopped, or hit a write error, which Run reports.
		case txid != "" || !streamInterrupted(err) || time.Since(lost) > env.Conn.RequestTimeout:
			return err
		case !warned:
			env.Warn("the watch was interrupted and has resumed; changes in between were missed: " + strings.TrimPrefix(err.Error(), "decree: "))
			warned = true
		}
		async.Sleep(ctx, watchPause)
	}
}

// streamInterrupted reports whether a stream was interrupted, as opposed to rejected.
func streamInterrupted(err error) bool {
	for _, reason := range []client.Reason{
		client.ErrUnavailable, client.ErrShuttingDown, client.ErrInternal, client.ErrCanceled, client.ErrNotLeader, client.ErrWatchLagged,
	} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return false
}

func watchOnce(ctx context.Context, env *cli.Env, c *client.Client, txid string) error {
	for t, err := range c.Watch(ctx, txid) {
		switch {
		case err != nil:
			return err
		case env.Out.IsJSON():
			env.Out.Message(t)
		default:
			state := cli.EnumName(t.GetState())
			env.Out.Print([]byte(fmt.Sprintf("%s  %s  %s  %s\n", cli.FormatTime(lastStamp(t)), cli.Escape(t.GetTxid()),
				env.Out.Paint(cli.ColourOf("state", state), fmt.Sprintf("%-10s", state)),
				cli.Escape(cmp.Or(cli.DamageText(t.GetDamage()), reasonText(t.GetReason()))))))
		}
		if env.Out.Err != nil {
			return nil
		}
	}
	return nil
}

// lastStamp returns when the transaction entered its current state, or the zero time if unknown.
func lastStamp(t *decreev1.Transaction) time.Time {
	for _, s := range []*decreev1.Stamp{t.GetFinished(), t.GetDecided(), t.GetStaged()} {
		if s.GetTime() != nil {
			return s.GetTime().AsTime()
		}
	}
	return time.Time{}
}
