package coordinatortest

import (
	"cmp"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/xa"
)

// Rig runs a coordinator with an in-memory log and fake participants, in the virtual time of a synctest
// bubble. Its log applies commands with the same txn.Step as a real node.
type Rig struct {
	T           testing.TB
	Log         *MemLog
	Fakes       participanttest.Fakes
	Mail        *Mailbox // the participant "mail", of mode txn.Deferred
	Coordinator *coordinator.Coordinator
	// Drivers is the map that the coordinator uses, so a test can add a driver to it.
	Drivers participants.Drivers
	// Config is the coordinator's configuration, with the documented defaults of the intervals that tests wait for.
	Config coordinator.Config

	Epoch  uint64             // of the latest term
	Cancel context.CancelFunc // ends that term without waiting
	Ended  chan struct{}      // closed when its work has ended
	LastID byte               // the last byte of the latest txid

	given coordinator.Config // as the test gave it
	async bool               // submit with SubmitAsync instead of Submit
}

// NewRig returns a rig that has no participants and does not lead yet. It must be called in a synctest bubble,
// and the caller must stop the log.
func NewRig(t testing.TB, cfg coordinator.Config, drivers participants.Drivers, logger hclog.Logger) *Rig {
	t.Helper()
	r := &Rig{T: t, Log: newMemLog(), Drivers: drivers, Config: cfg, given: cfg}
	r.Config.DeliveryTimeout = cmp.Or(cfg.DeliveryTimeout, 5*time.Second)
	r.Config.BackoffCap = cmp.Or(cfg.BackoffCap, 10*time.Second)
	r.Config.ScanInterval = cmp.Or(cfg.ScanInterval, 30*time.Second)
	r.Config.OrphanGrace = cmp.Or(cfg.OrphanGrace, 5*time.Second)
	r.SetLogger(logger)
	return r
}

// SetLogger replaces the coordinator with one that has another logger. The rig must not be leading.
func (r *Rig) SetLogger(logger hclog.Logger) {
	r.T.Helper()
	var err error
	if r.Coordinator, err = coordinator.New(r.given, r.Log, r.Log, r.Drivers, logger); err != nil {
		r.T.Fatal(err)
	}
}

// Run runs a scenario with the participants a, b and c, and then checks that every call followed the
// participant contract. It runs the scenario three times: with blocking calls, with asynchronous calls and
// clients, and with a mix of both kinds of call.
func Run(t *testing.T, cfg coordinator.Config, scenario func(r *Rig)) {
	t.Helper()
	variants := map[string]func(participants.Driver) participants.Driver{
		"calls":  func(d participants.Driver) participants.Driver { return d },
		"starts": func(d participants.Driver) participants.Driver { return participanttest.Starting{Driver: d} },
		"sometimes": func(d participants.Driver) participants.Driver {
			return participanttest.Starting{Driver: d, Sometimes: true}
		},
	}
	for name, wrap := range variants {
		t.Run(name, func(t *testing.T) { RunWithDriver(t, cfg, name == "starts", wrap, scenario) })
	}
}

// RunWithDriver runs a scenario once, with the driver that wrap makes of the fakes. If async is set, the rig
// submits with SubmitAsync.
func RunWithDriver(t *testing.T, cfg coordinator.Config, async bool, wrap func(participants.Driver) participants.Driver, scenario func(r *Rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		fakes, mail := participanttest.Fakes{}, &Mailbox{}
		logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: testWriter{t}})
		for _, name := range []string{"a", "b", "c"} {
			fakes[name] = participanttest.NewFake()
		}
		r := NewRig(t, cfg, participants.Drivers{"fake": wrap(fakes), "mailbox": mail, "xa": xa.Driver{}}, logger)
		r.Fakes, r.Mail, r.async = fakes, mail, async
		for name := range fakes {
			r.Register(name, 1)
		}
		r.Log.Registrations["mail"] = participants.Registration{Name: "mail", Driver: "mailbox", Mode: txn.Deferred, Revision: 1}
		r.Lead()
		scenario(r)
		r.Depose()
		r.Log.Stop()
		for name, f := range r.Fakes {
			f.Verify(t)
			if err := f.Close(); err != nil {
				t.Errorf("closing fake %s: %v", name, err)
			}
		}
	})
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", p)
	return len(p), nil
}

// Lead starts a new term and returns once the coordinator has taken over.
func (r *Rig) Lead() {
	r.Epoch++
	r.Log.Lead(r.Epoch)
	ctx, cancel := context.WithCancel(context.Background())
	r.Cancel, r.Ended = cancel, make(chan struct{})
	go func() {
		defer close(r.Ended)
		r.Coordinator.Lead(ctx, r.Epoch)
	}()
	synctest.Wait()
}

// Depose ends the term and waits until its work has ended.
func (r *Rig) Depose() {
	r.Cancel()
	<-r.Ended
}

// NewID returns a new txid with the current time.
func (r *Rig) NewID() txn.TxID {
	r.LastID++
	return IDAt(time.Now(), r.LastID)
}

// Stored waits until all goroutines are idle, and returns a transaction's state in the log, or nil.
func (r *Rig) Stored(id txn.TxID) *txn.Transaction {
	synctest.Wait()
	tx, _ := r.Log.Transaction(id)
	return tx
}

// Written counts the commands of a type in the log.
func (r *Rig) Written(command string) int {
	synctest.Wait()
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	return r.Log.Entries[command]
}

// Register registers a fake participant, or changes its revision.
func (r *Rig) Register(name string, revision uint64) {
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "fake", Revision: revision}
}

// Branch identifies a branch of the rig's cluster.
func (r *Rig) Branch(id txn.TxID, number int) participants.Branch {
	return participants.Branch{Cluster: r.Log.ClusterID(), TxID: id, Number: number}
}

// IDOf returns a txid that belongs to a group.
func (r *Rig) IDOf(g group.Group) txn.TxID {
	for {
		if id := r.NewID(); g.Takes(id) {
			return id
		}
	}
}

// Join assigns the cluster to a group.
func (r *Rig) Join(g group.Group) {
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	r.Log.ClusterState.Group = g
}
