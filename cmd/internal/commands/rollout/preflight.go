package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// change describes the manifests that are about to be applied.
type change struct {
	replicas   int
	restore    bool     // they restore a backup
	otherNames []string // the names that the release's nodes would have with other values
}

// preflight returns an error if a change would harm the running nodes. It has the rules of the chart's
// checks.yaml, for the tools that cannot run those.
func preflight(ctx context.Context, s *statefulSet, c change) error {
	set, err := s.readSet(ctx, s.name)
	if errors.Is(err, errNotFound) {
		return checkNotRenamed(ctx, s, c.otherNames)
	} else if err != nil {
		return err
	}
	if c.restore {
		return fmt.Errorf("cannot restore, because the StatefulSet %s exists: remove restore.from", s.name)
	}
	for i := c.replicas; i < set.Spec.Replicas; i++ {
		name := s.podName(i)
		p, err := s.readPod(ctx, name)
		if err != nil && !errors.Is(err, errNotFound) {
			return err
		}
		if p.ready() { // A node that has been removed from the cluster is not ready.
			return fmt.Errorf(`%s is still a member: before you lower replicas, run "decree cluster remove %[1]s" and wait until the pod is not ready`, name)
		}
	}
	return nil
}

// configFlag distinguishes the chart's StatefulSet from that of a parent chart.
const configFlag = "--config=/etc/decree/decree.yaml"

func checkNotRenamed(ctx context.Context, s *statefulSet, otherNames []string) error {
	for _, name := range otherNames {
		set, err := s.readSet(ctx, name)
		if err != nil && !errors.Is(err, errNotFound) {
			return err
		}
		for _, c := range set.Spec.Template.Spec.Containers {
			if slices.Contains(c.Args, configFlag) {
				return fmt.Errorf("the nodes cannot be renamed to %s: set fullnameOverride to %s", s.name, name)
			}
		}
	}
	return nil
}
