// Package rollout restarts the outdated pods of a StatefulSet without stopping a majority. The Helm
// chart runs it as a job, from an image that has no shell or kubectl.
//
// Kubernetes' own rolling update cannot do this. With the Parallel policy it stops a pod while a lower
// one is down. With OrderedReady the first pod never becomes ready, because it has no majority.
package rollout

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/async"
)

// pollInterval is short compared with the restart of a pod.
const pollInterval = time.Second

// NewCommand returns the command. It is hidden, because only the chart needs it.
func NewCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "rollout NAMESPACE STATEFULSET",
		Short:   "restart outdated pods one at a time, from inside Kubernetes",
		Example: "  decree rollout default decree",
		Hidden:  true,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			set, err := openStatefulSet(args[0], args[1])
			if err != nil {
				return err
			}
			return run(cmd.Context(), set, env.Stderr)
		},
	}
}

// pod is what a rollout needs to know about one replica.
type pod struct {
	name     string
	uid      string // so that a replacement with the same name is not restarted
	outdated bool   // it has an earlier revision, and is not terminating yet
	running  bool   // its container is running, so it may be voting even if it is not ready
	unready  error  // why it cannot be counted toward a majority, or nil
}

// run returns when all pods are current and ready. It keeps no state, so it can be interrupted at any time.
func run(ctx context.Context, set *statefulSet, log io.Writer) error {
	var reported string
	for {
		var p *pod
		pods, err := set.pods(ctx)
		if err == nil {
			p, err = next(pods)
		}
		if p != nil {
			err = set.restart(ctx, p)
		}
		switch {
		case err == nil && p == nil:
			fmt.Fprintln(log, "all pods are up to date and ready")
			return nil
		case err == nil:
			fmt.Fprintln(log, "restarting", p.name)
		case err.Error() != reported:
			reported = err.Error()
			fmt.Fprintln(log, "waiting:", reported)
		}
		if !async.Sleep(ctx, pollInterval) {
			return fmt.Errorf("the rollout is incomplete: %w", context.Cause(ctx))
		}
	}
}

// next returns the pod to restart, or the reason to wait, or neither if the rollout is complete. A running
// pod may restart only while all others are ready. Replacing a pod that is not running costs no vote, and
// repairs an earlier upgrade with a wrong setting.
func next(pods []pod) (*pod, error) {
	unready := slices.DeleteFunc(slices.Clone(pods), func(p pod) bool { return p.unready == nil })
	for _, p := range slices.Backward(pods) {
		othersReady := len(unready) == 0 || len(unready) == 1 && p.unready != nil
		if p.outdated && (othersReady || !p.running) {
			return &p, nil
		}
	}
	if len(unready) > 0 {
		return nil, fmt.Errorf("%s: %w", unready[0].name, unready[0].unready)
	}
	return nil, nil
}
