package rollout

import (
	"errors"
	"strconv"
	"testing"
)

func TestNextStopsARunningPodOnlyWhileAllOthersAreReady(t *testing.T) {
	down := errors.New("not ready")
	var (
		current    = pod{running: true}
		starting   = pod{running: true, unready: down}
		missing    = pod{unready: down}
		old        = pod{outdated: true, running: true}
		oldUnready = pod{outdated: true, running: true, unready: down}
		oldCrashed = pod{outdated: true, unready: down}
	)
	for _, tt := range []struct {
		pods []pod
		want string
	}{
		{[]pod{current, current, current}, "done"},
		{[]pod{old, old, old}, "2"},
		{[]pod{old, old, current}, "1"},
		{[]pod{old, old, starting}, "wait"},
		{[]pod{missing, old, old}, "wait"},
		{[]pod{starting, current, current}, "wait"},
		{[]pod{oldUnready, old, old}, "0"},
		{[]pod{oldUnready, old, missing}, "wait"},
		{[]pod{oldCrashed, oldCrashed, starting}, "1"},
	} {
		for i := range tt.pods {
			tt.pods[i].name = strconv.Itoa(i)
		}
		got := "done"
		if p, err := next(tt.pods); p != nil {
			got = p.name
		} else if err != nil {
			got = "wait"
		}
		if got != tt.want {
			t.Errorf("%+v: got %s, want %s", tt.pods, got, tt.want)
		}
	}
}
