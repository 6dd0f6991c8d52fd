package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sim"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// secretOnN1 is a driver whose secret only n1 has.
type secretOnN1 struct {
	*sim.Driver
	node string
}

func (d secretOnN1) CheckLocal(participants.Registration) error {
	if d.node != "n1" {
		return errors.New("no secret")
	}
	return nil
}

func TestMembersReportWhatWouldFailNext(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	f := &secureCluster{t: t, dir: t.TempDir()}
	f.addAuthority()
	f.members = startMembers(t, func(cfg *config.Server, o *Options) {
		files := f.files("node/" + cfg.NodeID)
		cfg.TLSCA, cfg.TLSCert, cfg.TLSKey = files.CA, files.Certificate, files.Key
		o.Drivers = participants.Drivers{"sim": secretOnN1{&sim.Driver{}, cfg.NodeID}}
	})
	operator, n1, n2, n3 := f.client("operator/ada"), f.members[0], f.members[1], f.members[2]
	expect := func(c *client.Client, parts ...string) {
		t.Helper()
		poll.NoError(t, "status to have "+strings.Join(parts, " and "), func() error {
			s, err := c.NodeStatus(t.Context(), n1.cfg.GRPCAddr)
			got := fmt.Sprint(troubles.Tolerance(s, s.GetHealth()), troubles.Health(s.GetHealth(), nil))
			for _, part := range parts {
				if !strings.Contains(got, part) {
					return errors.Join(err, errors.New(got))
				}
			}
			return nil
		})
	}
	expect(operator, "1 more node can fail[]")

	for cause, edit := range map[decreev1.HealthCause]func(*config.Server){
		decreev1.HealthCause_HEALTH_CAUSE_CONFIG_FILE: func(c *config.Server) { c.Retention = 1 },
		decreev1.HealthCause_HEALTH_CAUSE_ACCESS_FILE: func(c *config.Server) { c.AccessFile = f.path("missing") },
	} {
		edited := n1.cfg
		edit(&edited)
		if got := n1.daemon.cannotRestart(func() (config.Server, error) { return edited, nil }); got == nil || got.Cause != int32(cause) {
			t.Errorf("after an edit of the configuration: got %v, want %s", got, cause)
		}
	}

	wrongRole := f.files("client/renewed")
	if err := errors.Join(os.Rename(wrongRole.Certificate, n2.cfg.TLSCert), os.Rename(wrongRole.Key, n2.cfg.TLSKey),
		os.Remove(filepath.Join(n3.cfg.DataDir, "raft.db"))); err != nil {
		t.Fatal(err)
	}
	f.register(t.Context(), "dice")
	expect(operator, "no node to spare", "n2 and n3 could not work as the leader: participant dice: no secret",
		"n2 could not restart: the certificate files on disk are rejected", "n3 could not restart: ", "raft.db")
	expect(f.client("client/shop"), "could not work as the leader.", "n2 could not restart.")
	poll.NoError(t, "n2 to be ready all the same", n2.daemon.readiness.check)
}
