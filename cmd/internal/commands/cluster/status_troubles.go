package cluster

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// trouble is a problem that needs an operator, with the error that determines the exit code.
type trouble struct {
	troubles.Trouble
	err error
}

// troubles returns all observed problems, the most severe first.
func (s clusterState) troubles() []trouble {
	if s.expired != nil {
		return []trouble{{troubles.Trouble{
			Kind: "certificate", Problem: "Your own certificate expired at " + cli.FormatTime(s.expired.NotAfter) + ", so the nodes reject your requests.",
			Lost: "Nothing is lost.", Remedy: "Issue a new one on the machine that has the CA key: " + reissue(s.expired),
		}, cli.UsageError(errTrouble)}}
	}
	causes := slices.Concat(s.nodeTroubles(), s.damageTroubles(), s.diskTroubles(), s.participantTroubles(), s.lockTroubles(), s.loadTroubles(), s.stuckTroubles())
	for _, t := range troubles.AccessFiles(s.statuses()) {
		causes = append(causes, trouble{t, errTrouble})
	}
	causes = append(causes, s.healthTroubles(causes)...)
	if slices.ContainsFunc(causes, trouble.Serious) {
		return s.withRecovery(append(causes, s.clientTroubles()...))
	}
	return s.withRecovery(append(s.clientTroubles(), causes...))
}

// withRecovery applies [troubles.WithRecovery]. Unless the cluster has halted, the worst of the other troubles
// still determines the exit code.
func (s clusterState) withRecovery(others []trouble) (found []trouble) {
	worst := errTrouble
	if s.best.GetLostLog().GetHalted() {
		worst = client.ErrUnavailable
	} else if len(others) > 0 {
		worst = others[0].err
	}
	var plain []troubles.Trouble
	errs := map[troubles.Trouble]error{}
	for _, t := range others {
		plain, errs[t.Trouble] = append(plain, t.Trouble), t.err
	}
	for _, t := range troubles.WithRecovery(s.best, s.leading().GetLoads(), plain) {
		found = append(found, trouble{t, cmp.Or(errs[t], worst)})
	}
	return found
}

// statuses returns each endpoint's status, which is nil if it did not respond.
func (s clusterState) statuses() (all []*decreev1.StatusResponse) {
	for _, v := range s.views {
		all = append(all, v.status)
	}
	return all
}

// clientTroubles reports the requests that fail, whatever the cause.
func (s clusterState) clientTroubles() []trouble {
	var found []trouble
	for _, t := range troubles.Clients(s.best, s.statuses()) {
		found = append(found, trouble{t, errTrouble})
	}
	return found
}

func (s clusterState) nodeTroubles() []trouble {
	if s.best == nil && s.allDown() {
		return []trouble{{troubles.Trouble{
			Kind: "nodes", Problem: "No node is reachable at " + strings.Join(s.failedEndpoints(), ", ") + s.sharedCause() + ".",
			Lost: "Earlier decisions are stored on the nodes' disks.", Remedy: "Start the nodes (or decree dev for a trial), or choose another cluster with --endpoints or --context. " +
				"After a restore, use only the new nodes.",
		}, client.ErrUnavailable}}
	}
	var found []trouble
	stopped := s.best.GetLeader() == ""
	expired := s.expiredNodes()
	for _, endpoint := range expired {
		t := trouble{troubles.Expired(endpoint, "the node at "+endpoint), errTrouble}
		if stopped {
			t.err = client.ErrUnavailable
		}
		found = append(found, t)
	}
	silent := s.silentNodes()
	addAbsent := func(err error) {
		for _, t := range troubles.Absent(silent, len(s.best.GetNodes()), stopped, s.health()) {
			found = append(found, trouble{t, err})
		}
	}
	switch {
	case stopped && len(silent) > 0:
		addAbsent(client.ErrUnavailable)
	case stopped && len(expired) == 0:
		found = append(found, trouble{troubles.Leaderless(), client.ErrUnavailable})
	case s.singleLocalNode(): // The other default endpoints are not expected to respond.
	case len(s.failedEndpoints()) > len(expired):
		// An endpoint can belong to a removed node, or to one from before a restore, which must
		// never run again. So only members are named as nodes to start.
		failed := slices.DeleteFunc(s.failedEndpoints(), func(e string) bool { return slices.Contains(expired, e) })
		if len(silent) > 0 && (len(silent) == len(failed) || s.askedPeers && len(expired) == 0) {
			addAbsent(errTrouble)
		} else {
			found = append(found, trouble{troubles.Endpoints(failed, len(silent) == 0, s.best.GetRestoration() != nil), errTrouble})
		}
	}
	return found
}

// singleLocalNode reports whether the default endpoints have found a cluster of one node.
func (s clusterState) singleLocalNode() bool {
	var endpoints []string
	for _, v := range s.views {
		endpoints = append(endpoints, v.endpoint)
	}
	slices.Sort(endpoints)
	return len(s.best.GetNodes()) == 1 && strings.Join(endpoints, ",") == cli.DefaultEndpoints
}

// silentNodes returns the members that have not responded, with their addresses. If the user gave
// only some endpoints, the other members were not queried, so they count only while there is no
// leader.
func (s clusterState) silentNodes() []string {
	expired := len(s.expiredNodes())
	var silent []string
	for _, n := range s.unansweredMembers() {
		silent = append(silent, n.GetId()+" ("+n.GetRaftAddress()+")")
	}
	if expired > 0 && len(silent) <= expired {
		return nil
	}
	slices.Sort(silent)
	return silent
}

func (s clusterState) failedEndpoints() []string {
	var failed []string
	for _, v := range s.views {
		if v.err != nil {
			failed = append(failed, v.endpoint)
		}
	}
	return failed
}

// sharedCause returns the reason why the endpoints failed, or "" if their reasons differ.
func (s clusterState) sharedCause() (cause string) {
	for _, v := range s.views {
		_, why, _ := strings.Cut(v.err.Error(), v.endpoint+": ")
		if why = strings.TrimSuffix(why, " (unavailable)"); cause != "" && why != cause || why == "" {
			return ""
		}
		cause = why
	}
	return ": " + troubles.Cause(cause)
}

// allDown reports whether every endpoint refused the connection or timed out. Any other failure,
// such as a TLS error, means that the user's connection settings are wrong.
func (s clusterState) allDown() bool {
	return !slices.ContainsFunc(s.views, func(v nodeView) bool {
		return v.err == nil || !errors.Is(v.err, client.ErrUnavailable) || strings.Contains(strings.ToLower(v.err.Error()), "tls") ||
			strings.Contains(v.err.Error(), "x509") || strings.Contains(v.err.Error(), "gRPC has another")
	})
}

// expiredNodes returns the endpoints whose certificate has expired.
func (s clusterState) expiredNodes() []string {
	var expired []string
	for _, v := range s.views {
		if v.err != nil && strings.Contains(v.err.Error(), "certificate has expired") {
			expired = append(expired, v.endpoint)
		}
	}
	return expired
}

// expiredCertificate returns the certificate at path if it has expired, and nil otherwise. Other
// problems with it are reported when the client connects.
func expiredCertificate(path string, now time.Time) *x509.Certificate {
	leaf := cli.ReadCertificate(path)
	if leaf == nil || now.Before(leaf.NotAfter) {
		return nil
	}
	return leaf
}

// reissue returns the command that replaces a certificate. The command needs the CA's key.
func reissue(c *x509.Certificate) string {
	who := "ROLE NAME"
	if len(c.URIs) > 0 {
		who = strings.ReplaceAll(strings.Trim(c.URIs[0].Path, "/"), "/", " ")
	}
	return "decree cert issue " + who + " --replace"
}

func (s clusterState) damageTroubles() []trouble {
	var found []trouble
	for _, d := range troubles.Damages(s.damaged, len(s.damaged) == maxListed) {
		found = append(found, trouble{d, client.ErrDamaged})
	}
	return found
}

func (s clusterState) diskTroubles() []trouble {
	var found []trouble
	for _, v := range s.views {
		if v.status.GetDiskLowInSeconds() > 0 {
			found = append(found, trouble{troubles.DiskFilling(v.status), errTrouble})
		}
		if v.err != nil || !v.status.GetDiskLow() {
			continue
		}
		t := trouble{troubles.Disk(v.status), errTrouble}
		if v.status.GetNode() == s.best.GetLeader() {
			t.err = client.ErrUnavailable
		}
		found = append(found, t)
	}
	return found
}

func (s clusterState) participantTroubles() []trouble {
	var found []trouble
	for _, r := range s.participants {
		if r.failure != "" {
			found = append(found, trouble{troubles.Participant(r.Participant, r.failure, r.since, s.at), errTrouble})
		}
	}
	return found
}

// loadTroubles reports unchecked commits, branches that are left prepared, and failing transactions that no other trouble explains.
func (s clusterState) loadTroubles() []trouble {
	var found []trouble
	for _, l := range s.leading().GetLoads() {
		name := l.GetParticipant()
		explained := slices.ContainsFunc(s.refused, func(r troubles.Refusal) bool { return r.Participant == name }) ||
			slices.ContainsFunc(s.participants, func(r participantView) bool {
				return r.GetName() == name && (r.failure != "" || r.reconnected)
			})
		if l.GetRecentFailures() > 0 && !troubles.Declining(l) && !explained {
			found = append(found, trouble{troubles.Failing(l), errTrouble})
		}
		for _, t := range troubles.Database(l, explained) {
			found = append(found, trouble{t, errTrouble})
		}
	}
	return found
}

func (s clusterState) stuckTroubles() []trouble {
	var found []trouble
	setAside := map[string]bool{}
	for _, l := range s.leading().GetLoads() {
		if l.GetSetAside() > 0 {
			setAside[l.GetParticipant()] = true
			found = append(found, trouble{troubles.SetAside(l), errTrouble})
		}
	}
	reported := func(name string) bool {
		return setAside[name] || slices.ContainsFunc(s.participants, func(r participantView) bool { return r.GetName() == name && r.failure != "" })
	}
	for _, t := range troubles.Stuck(slices.Values(s.delivering), reported, s.at) {
		found = append(found, trouble{t, errTrouble})
	}
	return found
}

// lockRefusals returns the participants whose most recent transaction failed because of a lock.
func lockRefusals(ctx context.Context, c *client.Client, now time.Time) (locked []troubles.Refusal, err error) {
	recent, err := listRecent(ctx, c, client.Filter{States: cli.DecidedStates})
	refused := troubles.Refusals(slices.Values(recent), now, func(txid string) *decreev1.Transaction {
		t, _ := c.Get(ctx, txid)
		return t
	})
	return slices.DeleteFunc(refused, func(r troubles.Refusal) bool { return !r.Locked }), err
}

func (s clusterState) lockTroubles() []trouble {
	var found []trouble
	for _, r := range s.refused {
		for _, t := range troubles.Lock(r, s.holdersAt(r.Participant)) {
			found = append(found, trouble{t, errTrouble})
		}
	}
	return found
}

// cutOverNotes names the databases that lack the commits from before their registration.
func (s clusterState) cutOverNotes() (notes []string) {
	for _, r := range s.participants {
		if warning := warningWith(r.holders, participants.CutOverWarning); warning != "" {
			notes = append(notes, "At "+r.GetName()+", "+warning)
		}
	}
	return notes
}

func warningWith(warnings []string, prefix string) string {
	for _, warning := range warnings {
		if strings.HasPrefix(warning, prefix) {
			return warning
		}
	}
	return ""
}

func (s clusterState) holdersAt(participant string) []string {
	for _, r := range s.participants {
		if r.GetName() == participant {
			return slices.DeleteFunc(slices.Clone(r.holders), func(warning string) bool {
				return strings.HasPrefix(warning, participants.ReplicationWarning) ||
					strings.HasPrefix(warning, participants.DSNWarning) || strings.HasPrefix(warning, participants.CutOverWarning)
			})
		}
	}
	return nil
}
