package chaos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// clients is the number of concurrent clients during a cell, and pace limits their rate. The
	// load is high enough that each fault hits transactions at other steps too, and low enough to
	// keep the history small.
	clients = 4
	pace    = 10 * time.Millisecond
	// transfers is the minimum number of transfers, so that some overlap the end of a fault.
	transfers = 20
	// interfereEvery is the value for bank.Traffic.InterfereEvery.
	interfereEvery = 4
)

// cellRun is one run of a cell.
type cellRun struct {
	*cluster
	cell    Cell
	round   int
	traffic bank.Traffic
	other   *cluster // a second cluster, if the fault needs one

	overload *overload // set by the fault of that name

	leader *localcluster.Node // when the cell began
	held   *localcluster.Node // at the step; the leader, except in some history cells
	epoch  uint64             // its epoch
	victim *localcluster.Process
	txid   string          // the probe's
	probe  chan bank.Entry // its answer; nil in history cells, which have no probe
}

// run runs a cell. It holds the leader at the probe's step, injects the fault while other clients
// are active, undoes it, and audits. A timeout is returned as an error, and violations are in the
// findings.
func (c *cluster) run(ctx context.Context, cell Cell, round int, seed uint64) (result CellResult, err error) {
	r := &cellRun{cluster: c, cell: cell, round: round}
	r.traffic = bank.Traffic{Seed: seed, AtLeast: transfers, Workers: clients, Pace: pace, InterfereEvery: interfereEvery}
	first := len(c.bank.Ledger.Entries())
	c.bank.History = linearizability.NewRecorder()
	result = CellResult{Cell: cell, Round: round}
	began := time.Now()
	defer func() { result.Seconds = time.Since(began).Seconds() }()

	if cell.fault().twoClusters {
		// It needs no disks that can fail.
		support := faults.Support{Power: errors.ErrUnsupported, Fill: errors.ErrUnsupported}
		if r.other, err = startCluster(ctx, c.cfg, support, c.certs); err != nil {
			return result, err
		}
		defer func() { err = errors.Join(err, r.other.Close()) }()
	}
	begin, fault := r.hold, r.applyFault
	if cell.step().history {
		begin, fault = r.chooseHeld, r.crashAtHistoryStep
	}
	if err := begin(ctx); err != nil {
		return result, err
	}
	if r.probe != nil && !cell.step().decisionSent {
		result.found.Add(r.auditUndecided(ctx))
	}
	status := &bank.StatusCheck{Ledger: c.bank.Ledger, AllIsWell: c.allIsWell}
	defer func() { result.found.Add(status.Found) }()
	watching, stopWatching := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { status.Watch(watching) })
	err = c.bank.RunDuring(ctx, r.traffic, func(bank.Entry) {}, func(ctx context.Context) error {
		return errors.Join(fault(ctx), c.StartEnded())
	})
	stopWatching()
	watcher.Wait()
	if err == nil {
		err = r.awaitSettled(ctx)
	}
	if err == nil && r.overload != nil {
		err = r.auditOverload(ctx, &result.found)
	}
	if c.epoch > r.epoch {
		result.Failovers = 1
	}
	result.count(c.bank.Ledger.Entries()[first:])
	if err == nil && cell.step().history {
		err = r.auditKeys(ctx, &result)
	}
	if err != nil {
		return result, err
	}
	err = c.audit(ctx, &result, status)
	return result, err
}

// holdTries bounds the attempts to hold the leader, which may lose leadership before it reaches the
// step.
const holdTries = 5

// hold submits the probe and waits until the leader is held at the step.
func (r *cellRun) hold(ctx context.Context) error {
	for range holdTries {
		held, err := r.tryHold(ctx)
		if held || err != nil {
			return err
		}
	}
	return fmt.Errorf("no leader reached %s in %d transactions", r.cell.Step, holdTries)
}

func (r *cellRun) tryHold(ctx context.Context) (held bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if r.leader, r.epoch, err = r.AwaitLeader(ctx, 0, nil); err != nil {
		return false, err
	}
	r.held = r.leader
	if err := r.awaitReady(ctx, r.leader); err != nil {
		return false, err
	}
	if err := os.WriteFile(r.failpoint(""), nil, 0o644); err != nil {
		return false, err
	}
	if err := r.submit(ctx); err != nil {
		return false, err
	}
	var answered time.Time
	err = localcluster.Await(ctx, r.leader.Name()+" to be held at "+r.cell.Step, func(context.Context) (bool, error) {
		if len(r.probe) > 0 && answered.IsZero() {
			answered = time.Now()
		}
		_, err := os.Stat(r.failpoint(".hit"))
		held = err == nil
		return held || !answered.IsZero() && time.Since(answered) > afterAnswer, nil
	})
	r.victim = r.chooseVictim()
	return held, errors.Join(err, remove(r.failpoint("")))
}

// afterAnswer is how long after its answer the probe's last steps may take.
const afterAnswer = 2 * time.Second

// failpoint returns the path of the file that arms the step on the held node. With the suffix .hit,
// it is the file that keeps the node there. See package failpoints.
func (r *cellRun) failpoint(suffix string) string {
	return filepath.Join(r.failpoints(r.held.Name()), r.cell.Step+suffix)
}

// release lets the held node continue, if it is still running.
func (r *cellRun) release() error { return remove(r.failpoint(".hit")) }

func remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// submit sends the probe. It must commit unless the fault keeps a participant from voting.
func (r *cellRun) submit(ctx context.Context) (err error) {
	if r.txid, err = client.NewTxID(); err != nil {
		return err
	}
	o := probeOrder()
	o.TxID = r.txid
	if r.cell.Victim == Participant && !r.cell.step().voted {
		o.Expect = bank.Either
	}
	probe := make(chan bank.Entry, 1)
	r.probe = probe
	go func() {
		e, err := r.bank.Submit(context.WithoutCancel(ctx), o)
		if err != nil {
			e.Err = err
		}
		probe <- e
	}()
	return nil
}

// probeOrder moves a coin between the accounts that no other transfer touches.
func probeOrder() bank.Order {
	o := bank.Order{Expect: bank.MustCommit}
	for i, name := range bankNames {
		o.Moves = append(o.Moves, bank.Move{Account: bank.Account{Bank: name, Name: probeAccount}, Amount: int64(2*i - 1)})
	}
	return o
}

// choice alternates between rounds and between neighbouring cells, so that each follower and
// participant is hit in turn.
func (r *cellRun) choice() int { return (r.cell.number() + r.round) % 2 }

func (r *cellRun) chooseVictim() *localcluster.Process {
	switch r.cell.Victim {
	case Leader:
		return r.leader.Process
	case Follower:
		return r.Others(r.leader)[r.choice()].Process
	default:
		return r.participants[r.choice()].Process
	}
}

// peer returns the other end of the single link that the leader loses. That is the victim, or a
// follower if the leader is the victim.
func (r *cellRun) peer() string {
	if r.cell.Victim == Leader {
		return r.Others(r.leader)[r.choice()].Name()
	}
	return r.victim.Name()
}

// failSync makes the victim's fsyncs fail. For a participant, the undo also restarts it, because it
// correctly stops answering after a failed fsync. A node exits on its own.
func (r *cellRun) failSync() (faults.Undo, error) {
	undo, err := faults.FailSync(r.victim)
	if err != nil || r.cell.Victim != Participant {
		return undo, err
	}
	return faults.All(r.victim.Restart, undo), nil
}

// applyFault injects the fault, waits until the transaction has survived it, and undoes it.
func (r *cellRun) applyFault(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if script := r.cell.fault().script; script != nil {
		r.links.ResetArrived()
		return errors.Join(script(r, ctx), r.checkRunning())
	}
	undo, err := r.cell.fault().inject(r)
	if err != nil {
		return errors.Join(err, r.release())
	}
	if !r.releasesLate() {
		err = r.release()
	}
	return errors.Join(err, r.awaitSurvival(ctx), r.release(), undo(), r.awaitGone(ctx))
}

// releasesLate reports whether the leader stays held until after the failover. A leader that is
// released immediately has not noticed the fault yet, and one that is released late acts on stale
// state. If a fault allows both, rounds alternate between them.
func (r *cellRun) releasesLate() bool {
	if r.cell.Victim != Leader {
		return false
	}
	f := r.cell.fault()
	return f.deposes && !f.ends && (!f.unnoticed || r.round%2 == 0)
}

// awaitSurvival waits for everything that must happen despite the fault: a failover, the exit of a
// broken node, and responses to the probe and other clients. If a participant is unreachable, the
// probe only has to be decided.
func (r *cellRun) awaitSurvival(ctx context.Context) error {
	if r.cell.deposes() {
		if err := r.awaitLeader(ctx, r.epoch, r.leader); err != nil {
			return err
		}
	}
	if r.ends() {
		err := localcluster.Await(ctx, r.victim.Name()+" to exit after its disk failed", func(context.Context) (bool, error) {
			return faults.Exited(r.victim), nil
		})
		if err != nil {
			return err
		}
	}
	if r.cell.Victim == Participant {
		return localcluster.Await(ctx, "the probe's decision", func(ctx context.Context) (bool, error) {
			t, err := r.Admin.Get(ctx, r.txid)
			return err == nil && t.GetDecided() != nil, nil
		})
	}
	err := errors.Join(r.awaitAnswer(ctx), r.awaitOthers(ctx))
	if r.cell.fault().lives && !r.victim.Alive() {
		err = errors.Join(err, fmt.Errorf("%s exited, although it had reserved disk space for its unfinished transactions", r.victim.Name()))
	}
	return err
}

// ends reports whether the victim must exit on its own.
func (r *cellRun) ends() bool { return r.cell.fault().ends && r.cell.Victim != Participant }

// awaitGone waits until a node that has ended is gone, and can be started again.
func (r *cellRun) awaitGone(ctx context.Context) error {
	if !r.ends() {
		return nil
	}
	select {
	case <-r.victim.Ended():
		return nil
	case <-ctx.Done():
		return fmt.Errorf("gave up waiting for %s to exit: %w", r.victim.Name(), ctx.Err())
	}
}

func (r *cellRun) awaitAnswer(ctx context.Context) error {
	if r.probe == nil {
		return nil
	}
	select {
	case e := <-r.probe:
		r.probe <- e // Put it back for other waiters.
		return nil
	case <-ctx.Done():
		return fmt.Errorf("gave up waiting for the probe's response: %w", ctx.Err())
	}
}

// awaitOthers waits for more responses to other clients. A cluster with a healthy majority must
// keep serving.
func (r *cellRun) awaitOthers(ctx context.Context) error {
	want := r.cell.fault().answers
	if want == 0 {
		want = usualAnswers
	}
	already := len(r.bank.Ledger.Entries())
	return localcluster.Await(ctx, fmt.Sprintf("%d responses to other clients", want), func(context.Context) (bool, error) {
		return len(r.bank.Ledger.Entries()) >= already+want, nil
	})
}

// awaitSettled waits for the probe's response and for all work to finish.
func (r *cellRun) awaitSettled(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return errors.Join(r.awaitAnswer(ctx), r.cluster.awaitSettled(ctx))
}

// auditUndecided queries the participants while the leader is held. None may have committed before
// the decision was made and sent (R2).
func (r *cellRun) auditUndecided(ctx context.Context) (found bank.Findings) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for i, p := range r.participants {
		got, err := p.API.Status(ctx, &participantv1.StatusRequest{Branch: &participantv1.Branch{
			Cluster: r.bank.ClusterID(), Txid: r.txid, Number: uint32(i + 1), Epoch: r.epoch,
		}})
		switch {
		case err != nil:
			found.Note("%s did not report the state of %s: %v", p.Name(), r.txid, err)
		case got.GetStatus() == participantv1.BranchStatus_BRANCH_STATUS_COMMITTED:
			found.Note("%s has committed %s while the leader was at %s", p.Name(), r.txid, r.cell.Step)
		}
	}
	return found
}

// audit cross-checks all transactions that the cluster has run, and this cell's history.
func (c *cluster) audit(ctx context.Context, result *CellResult, status *bank.StatusCheck) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	evidence, err := c.bank.Collect(ctx)
	if err != nil {
		return err
	}
	audit := evidence.Audit(c.bank.Ledger.Refusals())
	result.found.Add(audit.All())
	status.AfterAudit(ctx, audit)
	found, violations := evidence.AuditHistory(c.bank.History)
	result.found.Add(found)
	result.violations = violations
	return nil
}
