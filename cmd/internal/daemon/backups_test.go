package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

func TestLeadersTakeBackupsAndReportFailures(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	f := &secureCluster{t: t, dir: t.TempDir()}
	f.addAuthority()
	f.put("volume", nil) // a file, so that the directory cannot be created
	dir := filepath.Join(f.path("volume"), "backups")
	f.members = startMembers(t, func(cfg *config.Server, _ *Options) {
		files := f.files("node/" + cfg.NodeID)
		cfg.TLSCA, cfg.TLSCert, cfg.TLSKey = files.CA, files.Certificate, files.Key
		cfg.BackupTo.Path, cfg.BackupInterval = dir, time.Second
		cfg.OnOldBackups = "warn" // Otherwise the nodes would wait for the store.
	})
	expect := func(c *client.Client, want string) {
		t.Helper()
		poll.NoError(t, "status to have "+want, func() error {
			s, err := c.NodeStatus(t.Context(), awaitLeader(t, f.members, nil).cfg.GRPCAddr)
			if got := fmt.Sprint(troubles.Health(s.GetHealth(), nil), troubles.LastBackup(s.GetHealth())); !strings.Contains(got, want) {
				return errors.Join(err, errors.New(got))
			}
			return nil
		})
	}
	operator := f.client("operator/ada")
	expect(operator, "no verified backup: list "+dir+": not a directory.")
	expect(f.client("client/shop"), "no verified backup.")
	if err := os.Remove(f.path("volume")); err != nil {
		t.Fatal(err)
	}
	expect(operator, "[]20") // no troubles, and a date

	first := awaitLeader(t, f.members, nil)
	if err := first.end(t); err != nil {
		t.Fatal(err)
	}
	poll.NoError(t, "a backup by the next leader", func() error {
		newest, err := backup.Load(t.Context(), dir, nil, verifyState)
		if newest.Node == first.id {
			return errors.New("the newest is " + newest.File)
		}
		return err
	})
}
