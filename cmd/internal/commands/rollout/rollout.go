// Package rollout restarts the outdated pods of a StatefulSet without stopping a majority. The Helm
// chart runs it as a job, from an image that has no shell or kubectl.
//
// Kubernetes' own rolling update cannot do this. With the Parallel policy it stops a pod while a lower
// one is down. With OrderedReady the first pod never becomes ready, because it has no majority.
package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// pollInterval is short compared with the restart of a pod.
const pollInterval = time.Second

// NewCommand returns the command. It is hidden, because only the chart needs it.
func NewCommand(env *cli.Env) *cobra.Command {
	var certFile, keyFile string
	var onlyCheck bool
	var c change
	cmd := &cobra.Command{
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
			if onlyCheck {
				return preflight(cmd.Context(), set, c)
			}
			set.certFile, set.keyFile = certFile, keyFile
			return run(cmd.Context(), set, env.Stderr)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&certFile, "cert", "", "certificate `file` with which to ask the nodes for the failure tolerance")
	flags.StringVar(&keyFile, "key", "", "`file` with the certificate's key")
	flags.BoolVar(&onlyCheck, "preflight", false, "restart nothing, and fail if the change that the other flags describe is unsafe")
	flags.IntVar(&c.replicas, "replicas", 0, "the new `number` of pods")
	flags.BoolVar(&c.restore, "restore", false, "the change restores a backup")
	flags.StringArrayVar(&c.otherNames, "other-name", nil, "a StatefulSet's `name` that the nodes must not have now")
	cmd.MarkFlagsOneRequired("cert", "preflight")
	cmd.MarkFlagsRequiredTogether("cert", "key")
	cmd.MarkFlagsRequiredTogether("preflight", "replicas")
	return cmd
}

// pod is what a rollout needs to know about one replica.
type pod struct {
	name     string
	uid      string // so that a replacement with the same name is not restarted
	outdated bool   // it has an earlier revision, and is not terminating yet
	running  bool   // the node's container is running, so it may be voting even if it is not ready
	unready  error  // why it cannot be counted toward a majority, or nil

	health    *decreev1.Health // its assessment of the cluster; nil if it was not asked
	healthErr error            // why it did not respond when it was asked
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

// next returns the pod to restart, or the reason to wait, or neither if the rollout is complete. Replacing a
// pod that is not running costs no vote, and repairs an earlier upgrade with a wrong setting.
func next(pods []pod) (*pod, error) {
	var wait error
	for _, p := range slices.Backward(pods) {
		if !p.outdated {
			continue
		}
		err := mayStop(p.name, pods)
		if err == nil || !p.running {
			return &p, nil
		}
		wait = cmp.Or(wait, err)
	}
	for _, p := range pods {
		if p.unready != nil && wait == nil {
			wait = fmt.Errorf("%s: %w", p.name, p.unready)
		}
	}
	return nil, wait
}

// mayStop returns nil if all other pods are ready, and each of them reports that the cluster tolerates the loss
// of this one. An assessment is a few seconds old, but that of the last restarted pod is newer than its restart.
func mayStop(name string, pods []pod) error {
	others := slices.DeleteFunc(slices.Clone(pods), func(p pod) bool { return p.name == name })
	for _, p := range others {
		if err := cmp.Or(p.unready, p.healthErr); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	for _, p := range others {
		if err := tolerates(p.health, name); err != nil {
			return err
		}
	}
	return nil
}
