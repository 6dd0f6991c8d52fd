package troubles

import (
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Unknown is the state of a participant for which there is neither a trouble nor a passed check.
const Unknown = "unknown"

// statesOf returns the state of each participant. diagnosed is empty if there is no leader.
func (o *Observation) statesOf(diagnosed participantStates) (states []*decreev1.ParticipantState) {
	for i, p := range o.Participants {
		s := &decreev1.ParticipantState{Name: p.GetName(), State: Unknown}
		switch {
		case o.Best.GetLostLog().GetHalted():
			s.Detail = "The cluster has halted, so it calls no participant."
		case i >= len(diagnosed):
			s.Detail = "The cluster has no leader that could check it."
		default:
			s.State, s.Detail = diagnosed[i].state()
		}
		states = append(states, s)
	}
	return states
}

func (p *participantState) state() (state, detail string) {
	if len(p.troubles) > 0 {
		detail = p.troubles[0].Problem
	}
	switch failure := p.failure(); {
	case p.GetPausedSince() != nil:
		return "paused", detail
	case symptom(Cause(failure)) == unreachable:
		return unreachable, detail
	case failure != "":
		return failing, detail
	case detail != "":
		return "needs-attention", detail
	case p.load.GetFailures() > 0 && p.load.GetUnfinished() > 0:
		return "needs-attention", "The last delivery to " + p.GetName() + " failed: " + Cause(p.load.GetLastError()) + "."
	case p.load.GetPressure().GetBottleneck():
		return "needs-attention", p.GetName() + " is a bottleneck, so new transactions wait or get BUSY."
	case p.check.GetReachable():
		return "reachable", ""
	default:
		return Unknown, "It has not been checked yet."
	}
}
