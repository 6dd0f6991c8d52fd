package tx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/support/async"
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
changes in between and prints a warning on stderr. Use decree tx list for the current state.

The command warns when no node responds or there is no leader, and keeps waiting. If you set
--request-timeout, it exits with 6 unless a first node responds within that time.`,
		Example: "  decree tx watch\n  decree tx watch 01890a5d-ac96-774b-bcce-b302099a8057 -o json",
		Args:    cobra.MaximumNArgs(1),
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			err := env.Stream(ctx, func(ctx context.Context, idle cli.IdleTimer) error {
				ctx, cancel := context.WithCancel(ctx)
				var monitor sync.WaitGroup
				defer monitor.Wait()
				defer cancel()
				monitor.Go(func() { reportOutages(ctx, env, c, idle) })
				return watch(ctx, env, c, strings.Join(args, ""))
			})
			if ctx.Err() != nil {
				return nil // The user stopped the command.
			}
			return err
		}),
	}
}

const (
	// outagePoll is the interval at which a watch checks the cluster.
	outagePoll = time.Second
	// outageTimeout bounds one check. It leaves the client time to skip a node that does not accept connections.
	outageTimeout = 5 * time.Second
)

// reportOutages warns when an outage begins and ends, because the stream is just as silent during an outage
// as on an idle cluster. It stops the timer at the first response, and returns when ctx ends.
func reportOutages(ctx context.Context, env *cli.Env, c *client.Client, idle cli.IdleTimer) {
	const available = "the cluster is available again"
	for reported := available; ctx.Err() == nil; async.Sleep(ctx, outagePoll) {
		bounded, cancel := context.WithTimeout(ctx, outageTimeout)
		status, err := c.Status(bounded)
		cancel()
		state, cause := available, ""
		if !errors.Is(err, client.ErrBusy) && (streamInterrupted(err) || errors.Is(err, context.DeadlineExceeded)) {
			state, cause = "waiting for a node to respond", ": "+strings.TrimPrefix(err.Error(), "decree: ")+"; check --endpoints and decree status"
		} else {
			idle.Stop()
		}
		if err == nil && status.GetLeader() == "" {
			state = "waiting for a leader; decree status shows why there is none"
		}
		if state != reported && ctx.Err() == nil {
			env.Warn(state + cause)
			reported = state
		}
	}
}

// watchPause is the delay before reopening an interrupted stream.
const watchPause = 250 * time.Millisecond

// watch prints changes until ctx or the transaction ends. When watching all transactions, it
// reopens an interrupted stream, and gives up after failing for the length of the request timeout.
func watch(ctx context.Context, env *cli.Env, c *client.Client, txid string) error {
	if txid != "" {
		if _, err := c.Get(ctx, txid); errors.Is(err, client.ErrNotFound) {
			env.Warn("the cluster does not know " + txid + " yet; waiting for it")
		}
	}
	warned := false // whether the user was warned of missed changes
	for lost := time.Now(); ; {
		began := time.Now()
		err := watchOnce(ctx, env, c, txid)
		if time.Since(began) > watchPause {
			lost, warned = time.Now(), false // The stream had been established.
		}
		switch {
		case err == nil || env.Out.Err != nil:
			return nil // The watch ended or hit a write error, which Run reports.
		case ctx.Err() != nil || txid != "" || !streamInterrupted(err) || time.Since(lost) > env.Conn.RequestTimeout:
			return err
		case !warned:
			env.Warn("the watch was interrupted; changes are missed until it resumes: " + strings.TrimPrefix(err.Error(), "decree: "))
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
