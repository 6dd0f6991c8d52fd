package troubles

import (
	"fmt"
	"slices"
	"strings"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// unsafe reports the findings that stop a participant's transactions.
func (p *participantState) unsafe() []Trouble {
	return p.findings(true, "is unsafe", "New transactions that use it get BUSY.")
}

// atRisk reports its other findings, unless they are accepted.
func (p *participantState) atRisk() []Trouble {
	return p.findings(false, "is at risk", "Its transactions continue.")
}

// findings returns one trouble for each kind of finding, because a kind can apply to many tables.
func (p *participantState) findings(stops bool, state, lost string) (found []Trouble) {
	all := p.load.GetFindings()
	if p.check.GetReachable() {
		all = p.check.GetFindings()
	}
	all = slices.DeleteFunc(slices.Clone(all), func(f *decreev1.ParticipantFinding) bool { return f.GetAccepted() || f.GetStops() != stops })
	for len(all) > 0 {
		first, before := all[0], len(all)
		all = slices.DeleteFunc(all, func(f *decreev1.ParticipantFinding) bool { return findingKind(f) == findingKind(first) })
		problem := fmt.Sprintf("%s %s: %s.", p.GetName(), state, first.GetDetail())
		if more := before - len(all) - 1; more > 0 {
			problem += fmt.Sprintf(" decree participant check %s lists %d more of this kind.", p.GetName(), more)
		}
		found = append(found, Trouble{
			Kind: "finding", Subject: p.GetName(), Problem: problem, Lost: lost,
			Remedy: fmt.Sprintf(`Make that change, or take the risk by adding %q to the "accept" of %s.`, first.GetName(), p.GetName()),
		})
	}
	return found
}

func findingKind(f *decreev1.ParticipantFinding) string {
	kind, _, _ := strings.Cut(f.GetName(), ":")
	return kind
}
