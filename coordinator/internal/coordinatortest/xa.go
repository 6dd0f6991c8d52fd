package coordinatortest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// XAGrace is just longer than recovery waits by default.
const XAGrace = 10*time.Second + time.Millisecond

// RunWithXA adds two XA participants: the database "db", and "jms", which has "missing: committed".
func RunWithXA(t *testing.T, scenario func(r *Rig)) {
	RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *Rig) {
		r.Log.Mu.Lock()
		r.Log.Registrations["db"] = participants.Registration{Name: "db", Driver: "xa", Revision: 1}
		r.Log.Registrations["jms"] = participants.Registration{Name: "jms", Driver: "xa", Revision: 1, Config: []byte(`{"missing": "committed"}`)}
		r.Log.Mu.Unlock()
		scenario(r)
	})
}

// CommitXA commits a transaction whose XA branches the application has prepared.
func (r *Rig) CommitXA(id txn.TxID, names []string, added ...txn.Branch) coordinator.Result {
	r.T.Helper()
	return r.CommitXAAt(id, names, "", added...)
}

// CommitXAAt is CommitXA with the locations of each vote.
func (r *Rig) CommitXAAt(id txn.TxID, names []string, locations string, added ...txn.Branch) coordinator.Result {
	r.T.Helper()
	template, _ := r.Coordinator.Template(names, participants.BranchOptions{})
	if err := r.Coordinator.Start(context.Background(), coordinator.Opening{ID: id, Secret: SomeSecret, External: names, Timeout: time.Minute, StartedFrom: template.ID}); err != nil {
		r.T.Fatal(err)
	}
	p := txn.Prepare{ID: id, Branches: added}
	for i := range names {
		p.Votes = append(p.Votes, txn.BranchVote{Branch: i + 1, Vote: txn.VoteCommit, Record: locations})
	}
	res, err := r.Coordinator.Seal(context.Background(), p, coordinator.WaitDelivery)
	r.MustDecide(res, err, txn.Commit)
	return res
}

// Listing is a scan that found these branches prepared.
func Listing(ids ...txn.TxID) coordinator.XAScan { return coordinator.XAScan{Prepared: ids} }

// WantXAWork reports a scan, and checks the work that the application is given.
func (r *Rig) WantXAWork(name string, scan coordinator.XAScan, want coordinator.XAWork) {
	r.T.Helper()
	scan.Messages = name == "jms"
	got, err := r.Coordinator.RecoverXA(context.Background(), name, scan)
	if err != nil || !slices.Equal(got.Commit, want.Commit) || !slices.Equal(got.Rollback, want.Rollback) {
		r.T.Errorf("recovery of %s got %+v, %v; want %+v", name, got, err, want)
	}
}

// WantXAReceipt reports the end of a branch, and checks the response and the logged receipt.
func (r *Rig) WantXAReceipt(name string, report coordinator.XAReport, damaged bool) {
	r.T.Helper()
	got, err := r.Coordinator.AcknowledgeXA(context.Background(), name, []coordinator.XAReport{report})
	tx, _ := r.Log.Transaction(report.ID) // It does not wait, because the receipt must be in the log already.
	if err != nil || got[0] != (coordinator.XAReceipt{Recorded: true, Damaged: damaged}) || tx.Branches[tx.Branch(name)-1].Owed() || (tx.Damage() != txn.ReceiptNone) != damaged {
		r.T.Errorf("%s at %s returned %+v, %v, and the log has %+v", report.Ending, name, got, err, tx.Branches)
	}
}
