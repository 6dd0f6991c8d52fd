package templates_test

import (
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func TestTemplateIsStaleOnlyForAnotherDatabase(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		first, second := r.PreparedBlock(), r.PreparedBlock()
		r.Register("a", 2)
		if now, _ := r.Coordinator.Template(first.External, participants.BranchOptions{}); now.ID == first.StartedFrom {
			t.Error("other statements have the same ID")
		}
		res, err := r.CommitBlock(first)
		r.MustDecide(res, err, txn.Commit)

		r.Log.Mu.Lock()
		r.Log.Registrations["a"] = participants.Registration{Name: "a", Driver: "fake", Revision: 3, Identity: "another"}
		r.Log.Mu.Unlock()
		if _, err := r.CommitBlock(second); !errors.Is(err, coordinator.ErrTemplateStale) {
			t.Errorf("a block for the old database got %v", err)
		}
		res, err = r.CommitBlock(first)
		r.MustDecide(res, err, txn.Commit)
		time.Sleep(time.Minute)
		r.WantBlock(second, participants.StatusAborted)
	})
}

func TestTemplateIsStaleOnceAParticipantIsSerializable(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		r.Log.Mu.Lock()
		r.Log.Registrations["a"] = participants.Registration{Name: "a", Driver: "fake", Revision: 2, Config: []byte(`{"serializable": true}`)}
		r.Log.Mu.Unlock()
		if _, err := r.CommitBlock(o); !errors.Is(err, coordinator.ErrTemplateStale) {
			t.Errorf("a block from before the setting got %v", err)
		}
		time.Sleep(time.Minute)
		r.WantBlock(o, participants.StatusAborted)
	})
}
