package rules

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestEachTermChecksOnceAndReadsWaitOnlyForTheFirstPage(t *testing.T) {
	w := newWorld(t, committed, committed, committed, committed, committed)
	w.pageSize = 2
	w.want("identify, list priming")
	read := w.AwaitPrimed(w.reg)
	w.want("query [5 4], remember [4 5]")
	w.wantPoll(read, false, nil)
	w.want("list urgent")
	w.wantPoll(read, true, nil)
	w.Leave(read)
	w.want("query [3 2], list background, query [1], finished intact=5 lost=0 completed=0 unknown=0, idle")
}

func TestMissingCommitIsRepairedOnlyAfterACheckIsDue(t *testing.T) {
	w := newWorld(t, unknown, committed, prepared, aborted, aborted, aborted)
	w.want("identify, list priming, query [6 5 4 3 2 1], suspect, list urgent, query [6 5 4 3 2 1], remember [2], sleep 250ms")
	w.status[5], w.status[6] = committed, unknown // The second look decides.
	w.want("query [6 5 4 3], repair prepared=[3] lost=[4], remember [5], update, finished intact=2 lost=1 completed=1 unknown=2, idle")
	if found, _ := w.Result(); found.Oldest != id(2).Time() {
		t.Errorf("the oldest checked commit is at %d", found.Oldest)
	}
}

func TestReportedLossIsCountedWithdrawnOrCommittedAgain(t *testing.T) {
	w := newWorld(t, aborted, unknown, prepared, committed)
	for n := range 4 {
		w.branch(n + 1).Receipt = txn.HeuristicAbort
	}
	w.edit(RequireCheck)
	w.want("identify, list urgent, query [4 3 2 1], withdraw, remember [4], sleep 250ms, query [3], repair prepared=[3] lost=[], " +
		"update, finished intact=1 lost=2 completed=1 unknown=0")
}

func TestCheckSkipsCommitsThatTheDatabaseNeedNotHave(t *testing.T) {
	w := newWorld(t, aborted, aborted, aborted, aborted, aborted, aborted, committed)
	w.log.Horizon, w.pageSize = id(3).Time(), 7
	w.edit(func(_ Cluster, l *txn.Lineage) { l.Horizon, l.Since = w.log.Horizon, w.history[3].Decided.Index })
	*w.branch(3) = txn.Branch{Participant: "db", Vote: txn.VoteReadOnly} // Of 3 and 4, only 4 wrote to the earlier table.
	*w.branch(5) = *w.branch(3)
	w.branch(6).Resolved = txn.Commit
	w.want("identify")
	w.status[w.commit()] = aborted // The confirmations cover what is decided after the start.
	w.want("list priming, query [7], remember [7], finished intact=1 lost=0 completed=0 unknown=1")
}

func TestDueCheckWaitsForLateReceipts(t *testing.T) {
	w := newWorld(t)
	w.pageSize = 1000
	for range participants.MaxCheckedCommits + 1 {
		w.branch(w.commit()).Receipt = txn.ReceiptNone
	}
	w.want("identify, list priming, finished intact=0 lost=0 completed=0 unknown=0")
	w.edit(RequireCheck)
	w.want("list urgent, sleep 500ms, load 500, load 1, sleep 500ms")
	w.branch(1).Receipt, w.status[1] = txn.Done, aborted
	w.want("load 500, load 1, query [1], sleep 250ms, query [1], repair prepared=[] lost=[1], sleep 500ms")
	for n := 2; n <= len(w.history); n++ {
		w.branch(n).Receipt = txn.Done
	}
	w.until("update")
	w.want("finished intact=500 lost=1 completed=0 unknown=0")
}

func TestAnotherMarkerTableIsCheckedFromItsOldestCommit(t *testing.T) {
	w := newWorld(t, aborted, committed, aborted)
	w.table = 3
	w.want("identify, list priming, query [3 2 1], forget")
	w.Request() // as a new registration does; the count must survive the restart
	w.want("update")
	if w.CanConfirm(w.reg) {
		t.Error("confirmations began before the new table was logged")
	}
	w.want("uncheckable 1, list urgent, list urgent, query [3 2], suspect")
	w.until("update")
	w.want("finished intact=1 lost=1 completed=0 unknown=1")
	if _, uncheckable := w.Result(); uncheckable != 1 || w.reg.Lineage.Scope != 3 {
		t.Errorf("%d commits are uncheckable, and the lineage is %+v", uncheckable, w.reg.Lineage)
	}
}

// Releases before 0.4.0 recorded no scope. A failover that lost everything must not be mistaken for an unrelated table.
func TestFailoverIsCheckedInALineageWithoutAScope(t *testing.T) {
	w := newWorld(t, aborted)
	w.reg.Lineage = txn.Lineage{Record: "standby"}
	w.edit(RequireCheck)
	w.want("identify, forget, update, list urgent, query [1], sleep 250ms, query [1], repair prepared=[] lost=[1]")
}

func TestAnswerIsDiscardedIfTheParticipantChangedMeanwhile(t *testing.T) {
	for next, change := range map[string]func(*world){
		"identify":    func(w *world) { w.reg.Revision++ },
		"list urgent": func(w *world) { w.edit(RequireCheck) },
		"idle":        func(w *world) { w.reg = Database{} },
	} {
		w := newWorld(t, aborted)
		w.until("sleep")
		w.want("query [1]")
		change(w)
		w.want(next)
	}
}

func TestCheckDoesNotClearALaterReasonForOne(t *testing.T) {
	w := newWorld(t)
	w.edit(RequireCheck)
	w.want("identify, list urgent")
	update := w.Next(w.clock, w.log, w.reg, w.last)
	w.edit(RequireCheck)
	w.last = w.perform(update)
	w.want("finished intact=0 lost=0 completed=0 unknown=0, list urgent")
}

func TestRequestRestartsOnlyABackgroundCheck(t *testing.T) {
	w := newWorld(t, committed)
	w.until("query")
	first := w.Request()
	w.want("list urgent, query [1]")
	second := w.Request()
	w.want("remember [1], finished intact=1 lost=0 completed=0 unknown=0")
	w.wantPoll(first, true, nil)
	w.wantPoll(second, false, nil)
	w.until("idle")
	w.wantPoll(second, true, nil)

	w.edit(RequireCheck)
	w.want("list urgent")
	w.Request()
	w.want("query [1]")
}

func TestFailedQueryIsRetriedAndReportedOnceItPersists(t *testing.T) {
	w := newWorld(t, committed)
	w.clock, w.fail = w.clock.AddDate(1, 0, 0), "query"
	early := w.Request()
	w.want("identify, list urgent, query [1], warn and sleep 500ms")
	w.wantPoll(early, true, errDown)
	w.wantPoll(w.Request(), false, nil) // It waits for an attempt of its own.
	if err := w.Err(w.clock); err != nil {
		t.Errorf("one failure is reported: %v", err)
	}
	for range warnEvery - 1 {
		w.want("query [1], sleep 500ms")
	}
	w.want("query [1], warn and sleep 500ms")
	if w.Err(w.clock) == nil {
		t.Error("a minute of failures is not reported")
	}
	w.fail = ""
	w.want("query [1], remember [1]")
	if err := w.Err(w.clock); err != nil {
		t.Errorf("after a success: %v", err)
	}
}

func TestCheckStaysDueUntilItsWritesSucceed(t *testing.T) {
	w := newWorld(t, aborted)
	w.fail = "repair"
	w.until("repair")
	w.fail = "update"
	w.want("warn and sleep 500ms, query [1], repair prepared=[] lost=[1], update, sleep 500ms, list urgent")
}

// Commits, losses, failures, requests and new leaders occur between any two steps.
func TestRandomLossesAreReportedExactly(t *testing.T) {
	tier.From(t, tier.CI)
	for seed := range uint64(300) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			rng, w := rand.New(rand.NewPCG(seed, 0)), newWorld(t)
			w.pageSize = 1 + rng.IntN(8)
			for range 400 {
				switch n := rng.IntN(100); {
				case n < 15:
					w.recent.Add(txn.BranchID{ID: id(w.commit()), Branch: 2})
				case n < 18:
					w.loseNewest(rng)
				case n < 19:
					w.Watch, w.recent = Watch{}, Recent{}
				case n < 20:
					w.Request()
				case n < 21:
					w.reg.Revision++
				case n < 30:
					w.confirm()
				default:
					w.fail = [12]string{"query", "repair", "update", "suspect"}[rng.IntN(12)]
					w.step()
				}
			}
			w.fail = ""
			w.until("idle")
			w.confirm()
			w.until("idle")
			for n, status := range w.status {
				if receipt := w.branch(n).Receipt; status == prepared || (status == aborted) != (receipt == txn.HeuristicAbort) {
					t.Errorf("commit %d is %s, and has the receipt %s", n, status, receipt)
				}
			}
		})
	}
}

func (w *world) loseNewest(rng *rand.Rand) {
	for n := max(1, len(w.history)-rng.IntN(30)); n <= len(w.history); n++ {
		if w.status[n] == committed {
			w.status[n] = [...]participants.Status{aborted, aborted, prepared}[rng.IntN(3)]
		}
	}
}

func (w *world) confirm() {
	if w.CanConfirm(w.reg) {
		round := w.recent.Begin(w.recent.Begun())
		if round.Answer(round.Commits, w.statuses(round.Commits)); round.Suspect {
			w.edit(RequireCheck)
		}
		w.recent.Finish(round)
	}
}
