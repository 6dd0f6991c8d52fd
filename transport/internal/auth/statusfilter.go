package auth

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// FilterStatus removes from the response of Cluster.Status, which every role may call, what its caller may
// not see. On request, it adds a description of the caller.
func (g *Guard) FilterStatus(ctx context.Context, req *decreev1.StatusRequest, answer *decreev1.StatusResponse) {
	redactFailures(answer)
	if g == nil {
		return
	}
	who := CallerOf(ctx)
	if sc := g.scopeFor(who); sc != nil || !monitors.has(who.Role) {
		redactStatus(answer, sc)
	}
	if req.GetCaller() {
		answer.Caller = g.callerMessage(who)
	}
}

// redactFailures removes the messages of failed requests, which can be those of any client.
func redactFailures(status *decreev1.StatusResponse) {
	for _, kind := range status.GetFailingRequests() {
		for _, f := range kind.GetFailures() {
			f.Message = ""
		}
	}
}

// redactStatus removes the text that can name files, networks and other clients' participants. sc is nil
// for a caller that may see no participant.
func redactStatus(status *decreev1.StatusResponse, sc *Scope) {
	redactRecovery(status, sc)
	h := status.GetHealth()
	for _, m := range h.GetMembers() {
		for _, check := range []*decreev1.HealthCheck{m.GetReplicating(), m.GetCanLead(), m.GetCanRestart()} {
			if check != nil {
				check.Detail = ""
			}
		}
	}
	for _, d := range h.GetDifferentSettings() {
		d.Values = nil
	}
	if b := h.GetBackups(); b != nil {
		b.Error, b.OldBackups = "", make([]string, len(b.OldBackups))
	}
}

// redactRecovery removes the participants outside a scope, or all of them if sc is nil. The caller still learns of a
// loss, and of a scan that delays its keys.
func redactRecovery(status *decreev1.StatusResponse, sc *Scope) {
	hidden := func(name string) bool { return sc == nil || sc.Lacks(name) }
	if l := status.GetLostLog(); l != nil {
		l.Findings = slices.DeleteFunc(l.Findings, func(f *decreev1.Finding) bool { return f.GetStray() && hidden(f.GetParticipant()) })
		for _, f := range l.Findings {
			if hidden(f.GetParticipant()) {
				f.Participant, f.Commits, f.NewestTxid = "", 0, ""
			}
		}
		for _, d := range l.Unread {
			if hidden(d.GetParticipant()) {
				d.Participant, d.Error = "", ""
			}
		}
	}
	if r := status.GetRestoration(); r != nil {
		r.Services = slices.DeleteFunc(r.Services, hidden)
		r.Unasked = slices.DeleteFunc(r.Unasked, func(u *decreev1.UnaskedService) bool { return hidden(u.GetParticipant()) })
		for _, scan := range r.Scans {
			if hidden(scan.GetParticipant()) {
				scan.Participant, scan.Reason = "", ""
			}
		}
	}
}

// callerMessage describes an identity's limits, and the methods of decree's API that it may call.
func (g *Guard) callerMessage(who certs.Identity) *decreev1.Caller {
	caller := &decreev1.Caller{Identity: who.String()}
	if grant, limited := g.cfg.Access.Grant(who); limited && !grant.All() {
		caller.Limited, caller.Participants = true, grant.Entries()
	}
	if most, capped := g.cfg.Access.MaxTimeout(who); capped {
		caller.MaxTimeout = durationpb.New(most)
	}
	sc := g.scopeFor(who)
	for method, row := range methodRoles {
		if name, ours := strings.CutPrefix(method, "/decree.v1."); ours && row.has(who.Role) && sc.checkMethod(method) == nil {
			caller.Methods = append(caller.Methods, name)
		}
	}
	slices.Sort(caller.Methods)
	return caller
}
