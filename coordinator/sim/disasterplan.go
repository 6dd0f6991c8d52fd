package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// This file draws a disaster: what happens to the log, and the circumstances in which it happens.

// What happens to the log.
const (
	rolledBackOne = "one disk was rolled back while another node lagged"
	rolledBackTwo = "two disks were rolled back"
	rolledBackAll = "all disks were rolled back"
	lostAll       = "all disks were lost"
	restartedAll  = "all nodes restarted with their whole logs"
)

// The first three are in the order of how many disks they roll back.
var losses = []string{rolledBackOne, rolledBackTwo, rolledBackAll, lostAll, restartedAll}

// The circumstances, each of which can accompany any loss.
const (
	pausedEarly  = "the witness was paused in the snapshots"
	pausedLate   = "a ledger was paused just before the loss"
	witnessDown  = "the witness was unreachable"
	otherDown    = "another database was unreachable"
	earlyCopy    = "an idle copy started before the next commit"
	lateCopy     = "a copy started after later commits"
	rehearsal    = "the copy was a rehearsal of a restore"
	copyFailover = "the copy had a failover"
	newCluster   = "an empty cluster was given the ledgers"

	abortsCommit = "an operator tried to abort a commit"
	decides      = "an operator decided what was unresolved"
	acceptsKeys  = "an operator accepted the keys"
	pauses       = "an operator paused or resumed a ledger"
	forcesAbort  = "an operator forced an abort"
	dismisses    = "an operator dismissed the lost log"
)

var (
	operatorActs  = []string{abortsCommit, decides, acceptsKeys, pauses, forcesAbort, dismisses}
	circumstances = slices.Concat([]string{pausedEarly, pausedLate, witnessDown, otherDown, earlyCopy, lateCopy, newCluster}, operatorActs, []string{rehearsal, copyFailover})
)

// disaster is one loss with its circumstances. Only the seed determines it.
type disaster struct {
	loss    string
	witness string // the ledger that is sure to have a commit from after the snapshots
	other   string // another database
	with    []string
	outage  time.Duration // how long the databases stay unreachable and the operator acts, after each start
}

func (d disaster) has(circumstance string) bool { return slices.Contains(d.with, circumstance) }

// unreachable returns the databases that cannot be reached after a start.
func (d disaster) unreachable() (names []string) {
	if d.has(witnessDown) {
		names = append(names, d.witness)
	}
	if d.has(otherDown) {
		names = append(names, d.other)
	}
	return names
}

// drawDisaster returns the nth disaster of a world.
func (p Plan) drawDisaster(n int) disaster {
	rng := rand.New(rand.NewPCG(p.Seed, uint64(n)<<16|4))
	witness := rng.IntN(len(ledgerNames))
	d := disaster{
		loss: losses[rng.IntN(len(losses))], witness: ledgerNames[witness], other: ledgerNames[1-witness],
		outage: between(rng, 0, 8*time.Second), // It often exceeds every timeout of a request.
	}
	if rng.IntN(4) == 0 {
		d.other = databaseNames[0] // No payment uses it.
	}
	for _, c := range circumstances {
		if rng.IntN(3) == 0 && p.allows(d, c, n) {
			d.with = append(d.with, c)
		}
	}
	d.with = slices.DeleteFunc(d.with, func(c string) bool {
		return slices.ContainsFunc(p.Without, func(text string) bool { return strings.Contains(c, text) })
	})
	return d
}

func (p Plan) allows(d disaster, circumstance string, n int) bool {
	switch circumstance {
	case lateCopy:
		return !d.has(earlyCopy)
	case rehearsal, copyFailover:
		return d.has(earlyCopy) || d.has(lateCopy)
	case acceptsKeys: // The operator would accept that the keys of the deleted rows run again.
		return !p.deletesRows()
	case dismisses: // It leaves data that no later audit could judge, and cannot reconcile two members' logs.
		return d.loss == restartedAll || d.loss == rolledBackAll && n == p.Disasters-1
	}
	return true
}

// deletesRows reports whether the horizon of a world with disasters overtakes its backups.
func (p Plan) deletesRows() bool { return p.Disasters > 0 && p.Seed%5 == 0 }

// combination is the event of a loss in a circumstance.
func combination(loss, circumstance string) string { return loss + ", and " + circumstance }
