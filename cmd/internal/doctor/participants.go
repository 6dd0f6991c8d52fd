package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// participants checks every registered participant from this machine, since any node may
// lead.
func (e *checker) participants(ctx context.Context) {
	if e.client == nil {
		e.report("participant", "", Skip, "start a node and run this command again", "cannot list participants because no node is reachable")
		return
	}
	defer e.client.Close()
	asking, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	all, err := e.client.Participants(asking)
	if errors.Is(err, client.ErrDenied) {
		e.report("participant", "", Skip, "use an operator's certificate: set DECREE_CA, DECREE_CERT and DECREE_KEY", "this node's certificate is not allowed to list participants")
		return
	}
	if err != nil {
		e.report("participant", "", Skip, "run this command again when a majority of the nodes is running", "cannot list participants: %s", strings.TrimPrefix(err.Error(), "decree: "))
		return
	}
	for _, p := range all {
		e.participant(ctx, p)
	}
}

// embedded are the drivers whose resource is in the node's own process.
var embedded = map[string]bool{"kv": true, "sim": true}

func (e *checker) participant(ctx context.Context, p *decreev1.Participant) {
	name := p.GetName()
	if embedded[p.GetDriver()] {
		e.report("participant", name, Skip, "", "embedded in the nodes (%s)", cmp.Or(p.GetIdentity(), p.GetDriver()))
		return
	}
	if p.GetDriver() == "xa" {
		e.report("participant", name, Skip, "", "only the application connects to it; see decree participant check %s", name)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	seen, err := e.reach(ctx, p)
	if err != nil {
		e.report("participant", name, Fail, remedyOf(err), "%s", problemsOf(err))
		return
	}
	e.report("participant", name, OK, "", "%s", seen)
	checked, err := e.client.CheckParticipant(ctx, name)
	if err != nil {
		return // Only the leader uses an embedded participant.
	}
	for _, f := range checked.GetFindings() { // The leader knows some that a new connection cannot show.
		if !f.GetAccepted() {
			e.report("participant", name, Fail, fmt.Sprintf("make that change, or accept %q in the registration", f.GetName()), "%s", f.GetDetail())
		}
	}
	for _, warning := range checked.GetWarnings() {
		remedy := "contact the operator of that cluster"
		switch {
		case strings.HasPrefix(warning, participants.TransactionWarning):
			continue // Running transactions hold locks, which is not a fault of the setup.
		case strings.HasPrefix(warning, participants.DSNWarning):
			remedy = "finish the move, or correct the DSN"
		case strings.HasPrefix(warning, participants.CutOverWarning):
			remedy = "check that the database has the data of those transactions"
		}
		e.report("participant", name, Warn, remedy, "%s", warning)
	}
}

// reach probes the resource if the driver supports that, and otherwise lists its prepared branches.
func (e *checker) reach(ctx context.Context, p *decreev1.Participant) (seen string, err error) {
	config, err := json.Marshal(p.GetConfig().AsMap())
	if err != nil {
		return "", err
	}
	r := participants.Registration{Name: p.GetName(), Driver: p.GetDriver(), Config: config, Identity: p.GetIdentity(), Revision: p.GetRevision()}
	if err := e.Drivers.Check(r); err != nil {
		return "", err
	}
	if _, probes := e.Drivers[p.GetDriver()].(participants.Prober); probes {
		probed, err := e.Drivers.Probe(ctx, r, e.Logger)
		return "reachable and correctly configured: " + probed.Identity, err
	}
	open, err := e.Drivers.Open(ctx, r, e.Logger)
	if err != nil {
		return "", err
	}
	prepared, err := open.Recover(ctx, e.cluster)
	return fmt.Sprintf("reachable; prepared branches: %d", len(prepared)), errors.Join(err, open.Close())
}

// problemsOf formats a driver's error as one line.
func problemsOf(err error) string {
	return strings.ReplaceAll(err.Error(), "\n", "; ")
}

// remedyOf returns advice for a participant's error. If a driver finds its resource misconfigured,
// its error already includes the advice.
func remedyOf(err error) string {
	switch {
	case errors.Is(err, participants.ErrUnknownDriver):
		return "run the version that the other nodes run"
	case errors.Is(err, context.DeadlineExceeded):
		return "make the participant reachable from this machine, because any node can become the leader"
	case strings.Contains(err.Error(), "env:"):
		return "run this command with the server's environment (the EnvironmentFile of its systemd unit)"
	default:
		return "fix the reported problem; decree participant show prints the configuration"
	}
}
