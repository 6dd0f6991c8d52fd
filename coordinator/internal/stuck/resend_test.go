package stuck_test

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
)

const (
	mailOnce  = `"without_keys": "at-most-once", "commit": {"post": "/mail"}`
	keyedMail = `"keeps_keys": "24h", "commit": {"post": "/mail", "unknown_if": "status == 500"}`
)

// commitAtAPI returns a transaction as it was decided. The API has its first branch.
func commitAtAPI(r *ct.Rig, others ...string) *txn.Transaction {
	s := ct.Transfer(r.NewID(), others...)
	s.Branches, s.Wait = slices.Insert(s.Branches, 0, txn.NewBranch("api", []byte(`{}`))), coordinator.WaitDecision
	return r.MustRun(s, txn.Commit).Transaction
}

// restoreTo simulates a restore from a backup that has the transaction in this state.
func restoreTo(r *ct.Rig, tx *txn.Transaction) {
	r.Depose()
	time.Sleep(time.Second)
	now := r.Log.Now()
	r.Log.Mu.Lock()
	r.Log.Transactions[tx.ID], r.Log.ClusterState.Restored = tx, txn.Restored{Epoch: r.Epoch + 1, Until: now}
	r.Log.Mu.Unlock()
	r.Lead()
	time.Sleep(time.Minute)
}

func TestRetryAfterARestoreKeepsTheKey(t *testing.T) {
	const settings = `"keeps_keys": "24h", "prepare": {"post": "/hold"}, "commit": {"post": "/capture"}, "abort": {"post": "/void"}`
	ct.RunWithAPI(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
		backup := commitAtAPI(r)
		time.Sleep(time.Minute) // The capture succeeds after the backup.
		api.Answer(http.StatusBadRequest, 0)
		restoreTo(r, backup)
		api.Answer(http.StatusOK, 0)
		_, err := r.Coordinator.RetryDeliveries(context.Background(), []coordinator.BranchID{{ID: backup.ID, Branch: 1}})
		time.Sleep(time.Minute)
		if _, keys := api.Seen(); err != nil || len(keys) != 2 || r.Stored(backup.ID).State != txn.Committed {
			t.Errorf("got %v and the keys %q, want one for the hold and one for the capture", err, keys)
		}
	})
}

func TestDamagedRequestIsResentAfterARestore(t *testing.T) {
	for name, hasRecord := range map[string]bool{"the backup has its record": true, "the backup is older": false} {
		t.Run(name, func(t *testing.T) {
			ct.RunWithAPI(t, mailOnce, func(r *ct.Rig, api *ct.HTTPAPI) {
				api.Answer(http.StatusInternalServerError, 0)
				backup := commitAtAPI(r)
				time.Sleep(time.Minute)
				if hasRecord {
					backup = r.Stored(backup.ID)
				}
				restoreTo(r, backup)
				api.Answer(http.StatusOK, 0)
				err := r.Resend(backup.ID, 1)
				if paths, _ := api.Seen(); err != nil || paths != "/mail /mail" || r.Stored(backup.ID).Troubled() {
					t.Errorf("got %v after %q", err, paths)
				}
			})
		})
	}
}

func TestResendOfAPendingRequestUsesTheChosenKey(t *testing.T) {
	for newKey, want := range map[bool]int{false: 1, true: 2} {
		ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
			api.Answer(http.StatusBadRequest, time.Second)
			id := commitAtAPI(r).ID
			time.Sleep(time.Second / 2) // The resend waits for this attempt.
			api.Answer(http.StatusBadRequest, 0)
			skipped, err := r.Coordinator.ResendDeliveries(context.Background(), []coordinator.BranchID{{ID: id, Branch: 1}}, newKey)
			time.Sleep(time.Minute)
			api.Answer(http.StatusOK, 0)
			time.Sleep(time.Hour)
			if _, keys := api.Seen(); err != nil || skipped[0] != nil || len(keys) != want || r.Stored(id).State != txn.Committed {
				t.Errorf("got %v, %v and the keys %q, want %d keys", skipped, err, keys, want)
			}
		})
	}
}

func TestResendIsSkippedIfAnAttemptMayEndInDamage(t *testing.T) {
	for name, c := range map[string]struct {
		takes time.Duration
		want  error
	}{
		"the receipt is not logged": {0, txn.ErrSettled},
		"the attempt ends soon":     {time.Second, txn.ErrSettled},
		"the attempt is slow":       {4 * time.Second, changedError("an attempt is in progress")},
	} {
		t.Run(name, func(t *testing.T) {
			ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
				r.Mail.SetDown(true) // The receipt waits for this branch.
				api.Answer(http.StatusInternalServerError, c.takes)
				id := coordinator.BranchID{ID: commitAtAPI(r, "mail").ID, Branch: 1}
				time.Sleep(time.Second / 2)
				if skipped, err := r.Coordinator.ResendDeliveries(context.Background(), []coordinator.BranchID{id}, true); err != nil || !matches(skipped[0], c.want) {
					t.Errorf("got %v and %v, want %v", skipped, err, c.want)
				}
				time.Sleep(time.Minute)
				shown, err := r.Coordinator.DescribeDelivery(context.Background(), id)
				if _, keys := api.Seen(); err != nil || len(keys) != 1 || !strings.Contains(shown.Request, keys[0]) {
					t.Errorf("got %v and the keys %q, but the operator sees %s", err, keys, shown.Request)
				}
			})
		})
	}
}

func TestDeliveryContinuesAfterAFailedResend(t *testing.T) {
	for _, f := range []ct.Fault{{Lost: true, Err: coordinator.ErrOutcomeUnknown}, {Err: coordinator.ErrOutcomeUnknown}, {Lost: true, Err: txn.ErrRecordChanged}} {
		ct.RunWithAPI(t, keyedMail, func(r *ct.Rig, api *ct.HTTPAPI) {
			api.Answer(http.StatusBadRequest, 0)
			id := commitAtAPI(r).ID
			r.Log.InjectFaults(func(c txn.Command) ct.Fault {
				if _, ok := c.(txn.Resend); ok {
					return f
				}
				return ct.Fault{}
			})
			err := r.Resend(id, 1)
			api.Answer(http.StatusOK, 0)
			time.Sleep(time.Hour)
			if state := r.Stored(id).State; !errors.Is(err, f.Err) || state != txn.Committed {
				t.Errorf("%+v: got %v, and the transaction is %s", f, err, state)
			}
		})
	}
}
