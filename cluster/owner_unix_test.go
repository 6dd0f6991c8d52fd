//go:build unix

package cluster

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// As root, the directory belongs to another account. Any other user can check only a directory of its own.
func TestOfflineCommandsLeaveFilesToTheDirectorysOwner(t *testing.T) {
	tier.From(t, tier.CI)
	owner, log := cmp.Or(os.Geteuid(), 65534), hclog.NewNullLogger()
	for _, kind := range []LogStore{BoltDB, WAL} {
		dir := t.TempDir()
		must(t, os.Chown(dir, owner, -1))
		check := func(step string) {
			t.Helper()
			must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
				if err == nil && path != dir && int(info.Sys().(*syscall.Stat_t).Uid) != owner {
					t.Errorf("after %s, %s does not belong to user %d", step, path, owner)
				}
				return err
			}))
		}
		if _, _, err := OpenSurvivor(dir, log); err == nil {
			t.Fatal("opened an empty directory")
		}
		check("a failed recovery")
		node := singleNode(kind)
		must(t, Restore(filepath.Join(dir, "rebuilt"), WithoutHistory(node), log))
		_, _, err := OpenSurvivor(dir, log)
		must(t, err)
		check("a resumed recovery")

		dir = t.TempDir()
		must(t, os.Chown(dir, owner, -1), Restore(dir, WithoutHistory(node), log))
		check("a restore")

		must(t, os.Chown(dir, os.Geteuid(), -1)) // like a Kubernetes volume, where only the files show the account
		s, _, err := OpenSurvivor(dir, log)
		must(t, err)
		must(t, os.Mkdir(filepath.Join(dir, HistoryDir), 0o700), s.Replay(node.State, nil))
		check("an unconfirmed recovery")
		node.Term++
		_, err = s.Recover(WithoutHistory(node))
		must(t, err, s.Close())
		check("a recovery")
	}
}
