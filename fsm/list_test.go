package fsm

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var listSeed = flag.Uint64("list.seed", testseed.Get(), "the first `seed` of TestFilteredListsMatchAPlainScan")

// The first owner and the first participant are common, and the last ones are rare.
var (
	listOwners       = []txn.Owner{txn.OwnerOf("client/web"), {}, txn.OwnerOf("client/batch"), txn.OwnerOf("operator/ann")}
	listParticipants = []string{"bank", "shop", "hotel"}
	listApps         = []txn.Labels{"app=shop\xff", "", "app=admin\xff"}
	listRoutes       = []txn.Labels{"", "route=/a\xff", "route=/b\xff"}
)

// skewed returns each number below n four times less often than the one before.
func skewed(random *rand.Rand, n int) (i int) {
	for i < n-1 && random.IntN(4) == 0 {
		i++
	}
	return i
}

// randomHistory logs transactions of all owners, participants and outcomes. Some of them finish much
// later than their neighbors, and some are stored twice.
func randomHistory(t *testing.T, random *rand.Rand, transactions int) *journal {
	j := newJournal(t)
	j.must(RaiseLevel{Level: levelLabels})
	var late [][]Command
	for n := range transactions {
		j.now = j.now.Add([]time.Duration{10 * time.Millisecond, time.Millisecond, 500 * time.Millisecond, 40 * time.Second}[skewed(random, 4)])
		id := idAt(j.now.Add(-time.Duration(random.IntN(300))*time.Millisecond), n)
		first := skewed(random, len(listParticipants))
		stage := txn.Stage{ID: id, Timeout: time.Hour, Owner: listOwners[skewed(random, len(listOwners))]}
		stage.Labels = listApps[skewed(random, len(listApps))] + listRoutes[skewed(random, len(listRoutes))]
		acknowledge := txn.Acknowledge{ID: id}
		for i, name := range listParticipants[first:][:1+skewed(random, len(listParticipants)-first)] {
			stage.Branches = append(stage.Branches, txn.NewBranch(name, nil))
			acknowledge.Receipts = append(acknowledge.Receipts, txn.BranchReceipt{Branch: i + 1, Receipt: txn.Done})
		}
		commands := []Command{stage, txn.Decide{ID: id, Decision: txn.Commit}, acknowledge}
		switch random.IntN(12) {
		case 0:
			commands[1] = txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp}
		case 1: // The tombstone gets a second record when it adopts the branches.
			commands[0], commands[1] = txn.Presume{ID: id}, txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp, Branches: stage.Branches}
		case 2: // It gets a second record when it is labeled after its end.
			commands = append(commands, txn.Label{ID: id, Labels: listRoutes[2]})
		}
		now := len(commands) - skewed(random, len(commands))
		j.must(commands[:now]...)
		if now < len(commands) {
			late = append(late, commands[now:])
		}
		if i := random.IntN(100); i < len(late) {
			j.apply(late[i]...)
			late = slices.Delete(late, i, i+1)
		}
		if random.IntN(100) == 0 {
			j.expire(3 * time.Minute)
		}
	}
	return j
}

// checkFilteredLists compares every combination of filters with a scan of a machine without a store.
func checkFilteredLists(t *testing.T, m, reference *Machine) (matches int) {
	t.Helper()
	all := listAll(reference, Query{})
	turn := len(all)
	for _, states := range [][]txn.State{nil, {txn.Committed}, {txn.Aborted}, {txn.Aborted, txn.Committed}, {txn.Aborted, txn.Committing}} {
		for _, owner := range listOwners {
			for _, participant := range append([]string{"", "unknown"}, listParticipants...) {
				q := Query{States: states, Owner: owner, Participant: participant}
				if turn++; turn%3 == 0 && len(all) > 0 {
					q.Labels = listApps[turn/3%3] + listRoutes[turn/9%3]
					if turn%4 == 0 {
						q.Since, q.Until = all[len(all)*3/4].ID.Time(), all[len(all)/4].ID.Time()+txn.Time(turn%8/4)
					}
				}
				var got, want []string
				describe := func(tx *txn.Transaction) string { return fmt.Sprint(tx.ID, tx.State, len(tx.Branches)) }
				for _, tx := range all {
					if q.selects(tx) {
						want = append(want, describe(tx))
					}
				}
				for _, tx := range listAll(m, q) {
					got = append(got, describe(tx))
				}
				if !slices.Equal(got, want) {
					t.Fatalf("%+v:\n got %v\nwant %v", q, got, want)
				}
				matches += len(got)
			}
		}
	}
	return matches
}

// Two replicas apply a random log while they index it, take snapshots, expire records, crash, lose
// their index and send each other snapshots.
func TestFilteredListsMatchAPlainScan(t *testing.T) {
	tier.From(t, tier.CI)
	for seed := *listSeed; seed < *listSeed+3; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				j := randomHistory(t, random, 1000)
				replicas := []*replica{newReplica(t), newReplica(t)}
				defer replicas[0].close()
				defer replicas[1].close()
				matches := 0
				for step := 0; int(replicas[0].m.AppliedIndex()) < len(j.logs); step++ {
					n := random.IntN(2)
					r, other := replicas[n], replicas[1-n]
					applied := int(r.m.AppliedIndex())
					r.m.ApplyBatch(j.logs[applied:min(applied+random.IntN(80), len(j.logs))])
					r.disturb(random, other)
					if step%8 != 0 {
						continue
					}
					if random.IntN(2) == 0 {
						time.Sleep(time.Minute) // Otherwise the lists run beside the background work.
					}
					reference := newMachine(t)
					reference.ApplyBatch(j.logs[:r.m.AppliedIndex()])
					matches += checkFilteredLists(t, r.m, reference)
				}
				if matches == 0 || j.m.Cluster().Forgotten == 0 {
					t.Errorf("the run is too weak: %d matches, and records expired up to %d", matches, j.m.Cluster().Forgotten)
				}
			})
		})
	}
}

func (r *replica) disturb(random *rand.Rand, other *replica) {
	switch random.IntN(12) {
	case 0:
		r.crash(50 * random.IntN(3))
	case 1: // The data directory comes from a release without the index.
		r.fs = r.fs.CrashClone(vfs.CrashCloneCfg{})
		r.close()
		r.must(r.fs.RemoveAll(r.dir + "/postings"))
		r.start()
	case 2, 3, 4:
		r.snapshot = persist(r.t, r.m)
	case 5:
		if r.snapshot = persist(r.t, r.m); other.m.AppliedIndex() < r.m.AppliedIndex() {
			other.install(r)
		}
	case 6, 7, 8:
		r.m.store().UpdatePostings(r.m.HistoryIndex())
	}
}

func TestARareMatchIsFoundWithoutAScan(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		j, r := historyJournal(t)
		defer r.close()
		j.must(RaiseLevel{Level: levelLabels})
		j.must(put("shop"), put("hotel"))
		rare := idAt(j.now, 0)
		j.must(txn.Stage{ID: rare, Branches: []txn.Branch{txn.NewBranch("hotel", nil)}, Timeout: time.Second, Labels: listApps[0]},
			txn.Decide{ID: rare, Decision: txn.Abort, Reason: txn.TimeIsUp},
			txn.Acknowledge{ID: rare, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}})
		const perEntry = 1000
		for n := 1; n < 2*scanLimit; n += perEntry {
			j.now = j.now.Add(time.Second)
			r.m.ApplyBatch(j.transactions(t, n, perEntry))
		}
		check := func(when string) {
			time.Sleep(time.Minute) // The background work ends.
			for _, q := range []Query{{States: []txn.State{txn.Aborted}}, {Participant: "hotel"}, {Labels: listApps[0]}, {Until: rare.Time() + 1}} {
				visited := 0
				r.must(r.m.view().descend(q, func(txn.TxID, *txn.Transaction) bool { visited++; return true }))
				page, _, more := r.m.List(q)
				if len(page) != 1 || page[0].ID != rare || more || visited > scanLimit/20 {
					t.Errorf("%s, %+v visits %d transactions and finds %d; more is %t", when, q, visited, len(page), more)
				}
			}
		}
		check("after the entries")
		r.snapshot = persist(t, r.m)
		r.close()
		r.must(r.fs.RemoveAll(r.dir + "/postings"))
		r.start()
		check("after a start without the index")
	})
}
