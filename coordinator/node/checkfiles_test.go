package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/cluster"
)

func TestARunningNodeReportsDeletedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := t.TempDir()
		x := newTestCluster(t, func(x *testCluster) {
			x.adjust = func(id string, c *Config) {
				c.Cluster.Storage, c.Cluster.Dir, c.Cluster.DiskReserve = nil, filepath.Join(root, id), 1
			}
		})
		n := x.nodes["n1"].Cluster
		for _, name := range []string{"raft.db", "node.json", cluster.HistoryDir} {
			synctest.Wait()
			path := filepath.Join(root, "n1", name)
			must(t, os.Rename(path, path+".gone"))
			if err := n.CheckFiles(); err == nil || !strings.Contains(err.Error(), path) {
				t.Errorf("without %s: %v", name, err)
			}
			must(t, os.Rename(path+".gone", path))
			must(t, n.CheckFiles())
		}
	})
}
