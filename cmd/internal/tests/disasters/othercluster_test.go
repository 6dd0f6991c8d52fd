package disasters

import (
	"errors"
	"os"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/transport/client"
)

// startOther starts a second cluster with the same node IDs, which ends with the test.
func (w *world) startOther(cfg localcluster.Config) *localcluster.Cluster {
	s := testcluster.Supervise(w.t, binary)
	// With a CA of its own, a copy cannot join the Raft nodes at its stored addresses.
	var err error
	cfg.Certs, err = s.NewCertificates(time.Hour)
	w.must(err)
	other, err := s.StartCluster(cfg)
	w.must(err)
	testcluster.Leader(w.t, other)
	return other
}

// startLiveCopy starts a cluster on copies of the snapshots, which still have the real connection strings.
func (w *world) startLiveCopy() {
	for _, n := range w.Nodes {
		w.must(os.CopyFS(w.dataDir(n)+".copy", os.DirFS(w.dataDir(n)+".old")))
	}
	w.startOther(localcluster.Config{DataDir: func(id string) string { return w.Path(id) + ".copy" }})
}

// checkEmptyClusterIsRefused registers the databases with a new cluster, as a deployment does after it has lost its
// volumes. That cluster would run every key again.
func (w *world) checkEmptyClusterIsRefused() {
	w.t.Helper()
	empty := w.startOther(localcluster.Config{Nodes: 1})
	for _, d := range w.databases() {
		_, err := empty.Admin.PutParticipant(w.context(), d.registration)
		if !errors.Is(err, client.ErrParticipantUnfit) || !strings.Contains(err.Error(), "other-cluster") {
			w.t.Fatalf("an empty cluster's registration of %s returned %v, want a refusal", d.name, err)
		}
	}
	w.must(empty.Stop())
}
