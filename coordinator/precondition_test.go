package coordinator

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

var operatorActions = map[string]func(context.Context, *Coordinator, BranchID) error{
	"new key": func(ctx context.Context, c *Coordinator, id BranchID) error {
		return firstError(c.ResendDeliveries(ctx, []BranchID{id}, true))
	},
	"same key": func(ctx context.Context, c *Coordinator, id BranchID) error {
		return firstError(c.ResendDeliveries(ctx, []BranchID{id}, false))
	},
	"resolve": func(ctx context.Context, c *Coordinator, id BranchID) error {
		return firstError(c.ResolveDeliveries(ctx, []BranchID{id}, txn.Abort))
	},
}

// changedError stands for an error that wraps coordinator.ErrChanged and gives this reason.
type changedError string

func (e changedError) Error() string { return string(e) }

// matches is errors.Is, except that want may be a changedError.
func matches(err, want error) bool {
	if reason, ok := errors.AsType[changedError](want); ok {
		return errors.Is(err, ErrChanged) && strings.Contains(err.Error(), string(reason))
	}
	return errors.Is(err, want)
}

func firstError(skipped []error, err error) error { return cmp.Or(err, errors.Join(skipped...)) }

func TestActionAppliesOnlyToTheVersionThatTheOperatorSaw(t *testing.T) {
	const refused, timeout, damage = http.StatusForbidden, http.StatusGatewayTimeout, http.StatusInternalServerError
	for name, c := range map[string]struct {
		before, after int
		meanwhile     func(*rig, BranchID)
		rejected      string
	}{
		"more refusals":            {refused, refused, nil, ""},
		"refusals after the doubt": {timeout, refused, nil, ""},
		"still damaged":            {damage, damage, func(r *rig, _ BranchID) { r.depose(); r.lead() }, ""},
		"the first doubt":          {refused, timeout, nil, "new key, resolve"},
		"more doubt":               {timeout, timeout, nil, "new key"},
		"another leader":           {refused, refused, func(r *rig, _ BranchID) { r.depose(); r.lead() }, "new key, resolve"},
		"damage":                   {refused, damage, nil, "new key, same key, resolve"},
		"a colleague's resend":     {damage, damage, func(r *rig, id BranchID) { r.resend(id.ID, id.Branch) }, "new key, same key, resolve"},
	} {
		for action, act := range operatorActions {
			t.Run(name+"/"+action, func(t *testing.T) {
				runWithAPI(t, keyedMail, func(r *rig, api *httpAPI) {
					api.answer(c.before, 0)
					id := BranchID{ID: r.commitAtAPI().ID, Branch: 1}
					time.Sleep(time.Minute)
					shown, err := r.c.DescribeDelivery(context.Background(), id)
					if err != nil {
						t.Fatal(err)
					}
					seen, _ := ParseDeliveryVersion(shown.Version().String())
					if api.answer(c.after, 0); c.meanwhile != nil {
						c.meanwhile(r, id)
					}
					time.Sleep(6 * time.Minute)
					var want error
					if strings.Contains(c.rejected, action) {
						want = ErrChanged
					}
					if err := act(IfUnchanged(context.Background(), map[BranchID]DeliveryVersion{id: seen}), r.c, id); !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
				})
			})
		}
	}
}

func TestActionWithoutAVersionWaitsForTheAttemptInFlight(t *testing.T) {
	const unseen = changedError("an attempt that you have not seen may have taken effect")
	for status, want := range map[int]error{http.StatusForbidden: nil, http.StatusGatewayTimeout: unseen, http.StatusOK: txn.ErrSettled, noResponse: unseen} {
		for _, action := range []string{"new key", "resolve"} {
			runWithAPI(t, keyedMail, func(r *rig, api *httpAPI) {
				api.answer(status, time.Second)
				id := BranchID{ID: r.commitAtAPI().ID, Branch: 1}
				time.Sleep(time.Second / 2)
				api.answer(http.StatusForbidden, 0)
				if err := operatorActions[action](context.Background(), r.c, id); !matches(err, want) {
					t.Errorf("%s during a %d: got %v, want %v", action, status, err, want)
				}
			})
		}
	}
}

func TestServiceThatNeverRespondsCanBeResolved(t *testing.T) {
	runWithAPI(t, keyedMail+`, "timeout": "1m"`, func(r *rig, api *httpAPI) {
		api.answer(http.StatusOK, 2*time.Minute)
		id := BranchID{ID: r.commitAtAPI().ID, Branch: 1}
		time.Sleep(10*time.Minute + 40*time.Second)
		if err := operatorActions["resolve"](context.Background(), r.c, id); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Hour) // lets the handlers return
	})
}
