package stuck_test

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
)

var operatorActions = map[string]func(context.Context, *coordinator.Coordinator, coordinator.BranchID) error{
	"new key": func(ctx context.Context, c *coordinator.Coordinator, id coordinator.BranchID) error {
		return firstError(c.ResendDeliveries(ctx, []coordinator.BranchID{id}, true))
	},
	"same key": func(ctx context.Context, c *coordinator.Coordinator, id coordinator.BranchID) error {
		return firstError(c.ResendDeliveries(ctx, []coordinator.BranchID{id}, false))
	},
	"resolve": func(ctx context.Context, c *coordinator.Coordinator, id coordinator.BranchID) error {
		return firstError(c.ResolveDeliveries(ctx, []coordinator.BranchID{id}, txn.Abort))
	},
}

// changedError stands for an error that wraps coordinator.ErrChanged and gives this reason.
type changedError string

func (e changedError) Error() string { return string(e) }

// matches is errors.Is, except that want may be a changedError.
func matches(err, want error) bool {
	if reason, ok := errors.AsType[changedError](want); ok {
		return errors.Is(err, coordinator.ErrChanged) && strings.Contains(err.Error(), string(reason))
	}
	return errors.Is(err, want)
}

func firstError(skipped []error, err error) error { return cmp.Or(err, errors.Join(skipped...)) }

func TestActionAppliesOnlyToTheVersionThatTheOperatorSaw(t *testing.T) {
	const refused, timeout, damage = http.StatusForbidden, http.StatusGatewayTimeout, http.StatusInternalServerError
	for name, c := range map[string]struct {
		before, after int
		meanwhile     func(*ct.Rig, coordinator.BranchID)
		rejected      string
	}{
		"more refusals":            {refused, refused, nil, ""},
		"refusals after the doubt": {timeout, refused, nil, ""},
		"still damaged":            {damage, damage, func(r *ct.Rig, _ coordinator.BranchID) { r.Depose(); r.Lead() }, ""},
		"the first doubt":          {refused, timeout, nil, "new key, resolve"},
		"more doubt":               {timeout, timeout, nil, "new key"},
		"another leader":           {refused, refused, func(r *ct.Rig, _ coordinator.BranchID) { r.Depose(); r.Lead() }, "new key, resolve"},
		"damage":                   {refused, damage, nil, "new key, same key, resolve"},
		"a colleague's resend":     {damage, damage, func(r *ct.Rig, id coordinator.BranchID) { r.Resend(id.ID, id.Branch) }, "new key, same key, resolve"},
	} {
		for action, act := range operatorActions {
			t.Run(name+"/"+action, func(t *testing.T) {
				ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
					api.Answer(c.before, 0)
					id := coordinator.BranchID{ID: commitAtAPI(r).ID, Branch: 1}
					time.Sleep(time.Minute)
					shown, err := r.Coordinator.DescribeDelivery(context.Background(), id)
					if err != nil {
						t.Fatal(err)
					}
					seen, _ := coordinator.ParseDeliveryVersion(shown.Version().String())
					if api.Answer(c.after, 0); c.meanwhile != nil {
						c.meanwhile(r, id)
					}
					time.Sleep(6 * time.Minute)
					var want error
					if strings.Contains(c.rejected, action) {
						want = coordinator.ErrChanged
					}
					if err := act(coordinator.IfUnchanged(context.Background(), map[coordinator.BranchID]coordinator.DeliveryVersion{id: seen}), r.Coordinator, id); !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
				})
			})
		}
	}
}

func TestActionWithoutAVersionWaitsForTheAttemptInFlight(t *testing.T) {
	const unseen = changedError("an attempt that you have not seen may have taken effect")
	for status, want := range map[int]error{http.StatusForbidden: nil, http.StatusGatewayTimeout: unseen, http.StatusOK: txn.ErrSettled, ct.NoResponse: unseen} {
		for _, action := range []string{"new key", "resolve"} {
			ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
				api.Answer(status, time.Second)
				id := coordinator.BranchID{ID: commitAtAPI(r).ID, Branch: 1}
				time.Sleep(time.Second / 2)
				api.Answer(http.StatusForbidden, 0)
				if err := operatorActions[action](context.Background(), r.Coordinator, id); !matches(err, want) {
					t.Errorf("%s during a %d: got %v, want %v", action, status, err, want)
				}
			})
		}
	}
}

func TestServiceThatNeverRespondsCanBeResolved(t *testing.T) {
	ct.RunWithAPI(t, keyedMail+`, "timeout": "1m"`, func(r *ct.Rig, api *ct.HTTPAPI) {
		api.Answer(http.StatusOK, 2*time.Minute)
		id := coordinator.BranchID{ID: commitAtAPI(r).ID, Branch: 1}
		time.Sleep(10*time.Minute + 40*time.Second)
		if err := operatorActions["resolve"](context.Background(), r.Coordinator, id); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Hour) // lets the handlers return
	})
}

// The receipt of such an attempt would end the resent branch before anything is sent under the new key.
func TestNoAttemptBeginsWhileAResendIsReplicated(t *testing.T) {
	ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
		api.Answer(http.StatusForbidden, 0)
		id := coordinator.BranchID{ID: commitAtAPI(r).ID, Branch: 1}
		time.Sleep(time.Minute)
		synctest.Wait()
		const latency = 10 * time.Minute // longer than any pause between attempts
		r.Log.Latency = latency
		attempts := func() int { return r.Coordinator.Deliveries(id.ID)[0].Attempts }
		before, resent := attempts(), make(chan error)
		go func() { resent <- operatorActions["new key"](context.Background(), r.Coordinator, id) }()
		time.Sleep(latency - time.Second)
		if now := attempts(); now != before {
			t.Errorf("the delivery was attempted %d times before the resend was applied", now-before)
		}
		r.Log.Mu.Lock()
		r.Log.Latency = time.Millisecond
		r.Log.Mu.Unlock()
		api.Answer(http.StatusOK, 0)
		if err := <-resent; err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if _, keys := api.Seen(); len(keys) != 2 || !r.Stored(id.ID).State.Finished() {
			t.Errorf("the transaction is %s after requests with the keys %v", r.Stored(id.ID).State, keys)
		}
	})
}
