package coordinator_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const appLabel, orderLabel txn.Labels = "app=shop" + txn.LabelEnd, "order=4711" + txn.LabelEnd

func TestLabelsSurviveEveryEndingWithoutAnEntryOfTheirOwn(t *testing.T) {
	ctx := context.Background()
	for name, end := range map[string]func(*ct.Rig, coordinator.Opening){
		"commit": func(r *ct.Rig, o coordinator.Opening) {
			res, err := r.CommitBlock(o)
			r.MustDecide(res, err, txn.Commit)
		},
		"abort": func(r *ct.Rig, o coordinator.Opening) {
			res, err := r.Coordinator.Abort(ctx, o.ID, "no", coordinator.WaitDelivery)
			r.MustDecide(res, err, txn.Abort)
		},
		"declined prepare": func(r *ct.Rig, o coordinator.Opening) {
			r.Fakes["c"].Script(participanttest.Prepare, o.ID, participanttest.Answer{Vote: participants.No("declined")})
			if _, err := r.Coordinator.EnlistPrepared(ctx, o.ID, txn.NewBranch("c", nil)); !errors.Is(err, coordinator.ErrAborted) || errors.As(err, new(coordinator.TransientError)) {
				r.T.Errorf("the prepare returned %v", err)
			}
		},
		"timeout": func(*ct.Rig, coordinator.Opening) {},
	} {
		for _, stagedFirst := range []bool{false, true} {
			entries := map[bool]uint64{}
			for _, labeled := range []bool{false, true} {
				ct.RunWithDatabases(t, func(r *ct.Rig) {
					r.Log.Batches = true
					o, later := r.PreparedBlock(), txn.Labels("")
					if labeled {
						o.Labels, later = appLabel, orderLabel
					}
					if err := r.Coordinator.Start(ctx, o); err != nil {
						t.Fatal(err)
					}
					if stagedFirst {
						time.Sleep(time.Second)
					}
					r.Coordinator.Label(ctx, o.ID, later)
					end(r, o)
					time.Sleep(2 * o.Timeout)
					if tx := r.Stored(o.ID); !tx.State.Finished() || tx.Labels() != o.Labels+later {
						t.Errorf("%s: the transaction is %s with the labels %q", name, tx.State, tx.Labels())
					}
					entries[labeled] = r.Log.AppliedIndex()
				})
			}
			if entries[true] != entries[false] {
				t.Errorf("%s, staged first %t: %d entries with labels, and %d without", name, stagedFirst, entries[true], entries[false])
			}
		}
	}
}

func TestLabelsThatArriveAfterATimeoutAreKept(t *testing.T) {
	for _, decided := range []bool{false, true} {
		ct.RunWithDatabases(t, func(r *ct.Rig) {
			o := r.PreparedBlock()
			if err := r.Coordinator.Start(context.Background(), o); err != nil {
				t.Fatal(err)
			}
			time.Sleep(o.Timeout + r.Log.Latency/2)
			if decided {
				time.Sleep(time.Second)
			}
			r.Coordinator.Label(context.Background(), o.ID, orderLabel)
			time.Sleep(time.Second)
			if _, err := r.CommitBlock(o); !errors.As(err, new(coordinator.TransientError)) {
				t.Errorf("the commit returned %v", err)
			}
			if tx := r.Stored(o.ID); tx.Reason.Code != txn.ReasonTimeout || tx.Labels() != orderLabel {
				t.Errorf("decided first %t: the reason is %s, and the labels are %q", decided, tx.Reason, tx.Labels())
			}
		})
	}
}

func TestOnlyTheOwnerOfAnUncommittedTransactionCanLabelIt(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		owner := coordinator.As(context.Background(), coordinator.Caller{Owner: txn.OwnerOf("client/shop")})
		operator := coordinator.As(context.Background(), coordinator.Caller{Owner: txn.OwnerOf("operator/ann"), All: true})
		o := r.PreparedBlock()
		if err := r.Coordinator.Start(owner, o); err != nil {
			t.Fatal(err)
		}
		r.Coordinator.Label(owner, o.ID, appLabel)
		r.Coordinator.Label(operator, o.ID, orderLabel)
		res, err := r.CommitBlock(o)
		r.MustDecide(res, err, txn.Commit)
		r.Coordinator.Label(owner, o.ID, orderLabel)
		synctest.Wait()
		if got := r.Stored(o.ID).Labels(); got != appLabel {
			t.Errorf("the labels are %q", got)
		}
	})
}
