package coordinator

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/service"
)

const (
	mailOnce  = `"without_keys": "at-most-once", "commit": {"post": "/mail"}`
	keyedMail = `"keeps_keys": "24h", "commit": {"post": "/mail", "unknown_if": "status == 500"}`
)

// noResponse is the status with which httpAPI closes the connection.
const noResponse = -1

// httpAPI is an HTTP service on a simulated network, which the real service driver calls.
type httpAPI struct {
	mu          sync.Mutex // guards all fields
	status      int
	takes       time.Duration
	paths, keys []string
}

func (a *httpAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	a.paths, a.keys = append(a.paths, r.URL.Path), append(a.keys, r.Header.Get("Idempotency-Key"))
	status, takes := a.status, a.takes
	a.mu.Unlock()
	time.Sleep(takes)
	if status == noResponse {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(status)
}

func (a *httpAPI) answer(status int, takes time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status, a.takes = status, takes
}

// seen returns the requested paths, and the keys without consecutive repeats.
func (a *httpAPI) seen() (paths string, keys []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return strings.Join(a.paths, " "), slices.Compact(slices.Clone(a.keys))
}

type hostDialer struct{ *clustertest.Host }

func (d hostDialer) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return d.Dial(ctx, address)
}

func runWithAPI(t *testing.T, settings string, scenario func(*rig, *httpAPI)) {
	t.Helper()
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		network, api := clustertest.NewNetwork(), &httpAPI{status: http.StatusOK}
		listener, err := network.Host("api").Listen("api:80")
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: api}
		go server.Serve(listener)
		defer server.Close()
		driver := service.Driver{Dialer: hostDialer{network.Host("leader")}}
		config := []byte(`{"url": "http://api", "insecure": true, ` + settings + `}`)
		r.depose()
		r.drivers["service"] = driver
		r.setLogger(hclog.NewNullLogger())
		r.log.participants["api"] = participants.Registration{Name: "api", Driver: "service", Config: config, Mode: driver.Traits().Mode(config), Revision: 1}
		r.lead()
		scenario(r, api)
	})
}

// commitAtAPI returns a transaction as it was decided. The API has its first branch.
func (r *rig) commitAtAPI(others ...string) *txn.Transaction {
	s := transfer(r.id(), others...)
	s.Branches, s.Wait = slices.Insert(s.Branches, 0, txn.NewBranch("api", []byte(`{}`))), WaitDecision
	return r.mustRun(s, txn.Commit).Transaction
}

// restoreTo simulates a restore from a backup that has the transaction in this state.
func (r *rig) restoreTo(tx *txn.Transaction) {
	r.depose()
	time.Sleep(time.Second)
	now := r.log.Now()
	r.log.mu.Lock()
	r.log.state[tx.ID], r.log.cluster.Restored = tx, txn.Restored{Epoch: r.epoch + 1, Until: now}
	r.log.mu.Unlock()
	r.lead()
	time.Sleep(time.Minute)
}

func TestRetryAfterARestoreKeepsTheKey(t *testing.T) {
	const settings = `"keeps_keys": "24h", "prepare": {"post": "/hold"}, "commit": {"post": "/capture"}, "abort": {"post": "/void"}`
	runWithAPI(t, settings, func(r *rig, api *httpAPI) {
		backup := r.commitAtAPI()
		time.Sleep(time.Minute) // The capture succeeds after the backup.
		api.answer(http.StatusBadRequest, 0)
		r.restoreTo(backup)
		api.answer(http.StatusOK, 0)
		_, err := r.c.RetryDeliveries(context.Background(), []BranchID{{ID: backup.ID, Branch: 1}})
		time.Sleep(time.Minute)
		if _, keys := api.seen(); err != nil || len(keys) != 2 || r.stored(backup.ID).State != txn.Committed {
			t.Errorf("got %v and the keys %q, want one for the hold and one for the capture", err, keys)
		}
	})
}

func TestDamagedRequestIsResentAfterARestore(t *testing.T) {
	for name, hasRecord := range map[string]bool{"the backup has its record": true, "the backup is older": false} {
		t.Run(name, func(t *testing.T) {
			runWithAPI(t, mailOnce, func(r *rig, api *httpAPI) {
				api.answer(http.StatusInternalServerError, 0)
				backup := r.commitAtAPI()
				time.Sleep(time.Minute)
				if hasRecord {
					backup = r.stored(backup.ID)
				}
				r.restoreTo(backup)
				api.answer(http.StatusOK, 0)
				err := r.resend(backup.ID, 1)
				if paths, _ := api.seen(); err != nil || paths != "/mail /mail" || r.stored(backup.ID).Troubled() {
					t.Errorf("got %v after %q", err, paths)
				}
			})
		})
	}
}

func TestResendOfAPendingRequestUsesTheChosenKey(t *testing.T) {
	for newKey, want := range map[bool]int{false: 1, true: 2} {
		runWithAPI(t, keyedMail, func(r *rig, api *httpAPI) {
			api.answer(http.StatusBadRequest, time.Second)
			id := r.commitAtAPI().ID
			time.Sleep(time.Second / 2) // The resend waits for this attempt.
			api.answer(http.StatusBadRequest, 0)
			skipped, err := r.c.ResendDeliveries(context.Background(), []BranchID{{ID: id, Branch: 1}}, newKey)
			time.Sleep(time.Minute)
			api.answer(http.StatusOK, 0)
			time.Sleep(time.Hour)
			if _, keys := api.seen(); err != nil || skipped[0] != nil || len(keys) != want || r.stored(id).State != txn.Committed {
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
			runWithAPI(t, keyedMail, func(r *rig, api *httpAPI) {
				r.mail.setDown(true) // The receipt waits for this branch.
				api.answer(http.StatusInternalServerError, c.takes)
				id := BranchID{ID: r.commitAtAPI("mail").ID, Branch: 1}
				time.Sleep(time.Second / 2)
				if skipped, err := r.c.ResendDeliveries(context.Background(), []BranchID{id}, true); err != nil || !matches(skipped[0], c.want) {
					t.Errorf("got %v and %v, want %v", skipped, err, c.want)
				}
				time.Sleep(time.Minute)
				shown, err := r.c.DescribeDelivery(context.Background(), id)
				if _, keys := api.seen(); err != nil || len(keys) != 1 || !strings.Contains(shown.Request, keys[0]) {
					t.Errorf("got %v and the keys %q, but the operator sees %s", err, keys, shown.Request)
				}
			})
		})
	}
}

func TestDeliveryContinuesAfterAFailedResend(t *testing.T) {
	for _, f := range []fault{{lost: true, err: ErrOutcomeUnknown}, {err: ErrOutcomeUnknown}, {lost: true, err: txn.ErrRecordChanged}} {
		runWithAPI(t, keyedMail, func(r *rig, api *httpAPI) {
			api.answer(http.StatusBadRequest, 0)
			id := r.commitAtAPI().ID
			r.log.injectFaults(func(c txn.Command) fault {
				if _, ok := c.(txn.Resend); ok {
					return f
				}
				return fault{}
			})
			err := r.resend(id, 1)
			api.answer(http.StatusOK, 0)
			time.Sleep(time.Hour)
			if state := r.stored(id).State; !errors.Is(err, f.err) || state != txn.Committed {
				t.Errorf("%+v: got %v, and the transaction is %s", f, err, state)
			}
		})
	}
}
