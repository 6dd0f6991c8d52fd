package rollout

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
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
			tt.pods[i].name, tt.pods[i].health = strconv.Itoa(i), assessment(1, "ok ok ok")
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

// assessment takes a word for each member: ok, down, no-lead, no-restart, pending, lagging or nonvoter.
func assessment(tolerance uint32, members string) *decreev1.Health {
	h := &decreev1.Health{FailureTolerance: tolerance}
	for i, word := range strings.Fields(members) {
		check := func(failsIf string) *decreev1.HealthCheck {
			state := decreev1.HealthState_HEALTH_STATE_OK
			switch {
			case word == failsIf:
				state = decreev1.HealthState_HEALTH_STATE_FAILED
			case word == "pending" && failsIf != "down", word == "lagging" && failsIf == "down":
				state = decreev1.HealthState_HEALTH_STATE_PENDING
			case word == "down":
				state = decreev1.HealthState_HEALTH_STATE_UNKNOWN
			}
			return &decreev1.HealthCheck{State: state}
		}
		h.Members = append(h.Members, &decreev1.MemberHealth{
			Id: strconv.Itoa(i), Voter: word != "nonvoter", Replicating: check("down"), CanLead: check("no-lead"), CanRestart: check("no-restart"),
		})
	}
	return h
}

func TestNextAsksReadyPodsForTheFailureTolerance(t *testing.T) {
	for name, tt := range map[string]struct {
		outdated int // how many of the three pods, from the lowest
		health   *decreev1.Health
		err      error
		want     string
	}{
		"all are healthy":                 {3, assessment(1, "ok ok ok"), nil, "restart 2"},
		"a member without a vote":         {3, assessment(1, "ok ok ok nonvoter"), nil, "restart 2"},
		"the new revision is unchecked":   {2, assessment(1, "ok ok pending"), nil, "2 have no result yet"},
		"the new revision cannot lead":    {2, assessment(0, "ok ok no-lead"), nil, "2 could not work as the leader"},
		"the same, while an old pod lags": {1, assessment(0, "lagging ok no-lead"), nil, "2 could not work as the leader"},
		"the new revision cannot restart": {2, assessment(0, "ok ok no-restart"), nil, "2 could not restart"},
		"two members have no pod":         {3, assessment(0, "ok ok ok down down"), nil, "3 is not replicating and 4 is not"},
		"the same, and none can lead":     {3, assessment(0, "no-lead no-lead no-lead down down"), nil, "tolerance is 0"},
		"the same, with four members":     {3, assessment(0, "no-lead no-lead no-lead down"), nil, "tolerance is 0"},
		"a pod is not a member":           {2, assessment(0, "ok ok"), nil, "only 2 voters"},
		"the faulty pod goes first":       {3, assessment(0, "no-restart ok ok"), nil, "restart 0"},
		"all revisions lack a secret":     {2, assessment(0, "no-lead no-lead no-lead"), nil, "restart 1"},
		"the pods do not respond":         {3, nil, errors.New("bad certificate"), "bad certificate"},
		"nothing is outdated":             {0, assessment(0, "no-lead ok ok"), errors.New("bad certificate"), "done"},
	} {
		pods := make([]pod, 3)
		for i := range pods {
			pods[i] = pod{name: strconv.Itoa(i), outdated: i < tt.outdated, running: true, health: tt.health, healthErr: tt.err}
		}
		got := "done"
		if p, err := next(pods); p != nil {
			got = "restart " + p.name
		} else if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
