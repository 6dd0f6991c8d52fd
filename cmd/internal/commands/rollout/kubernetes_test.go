package rollout

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
)

func TestOnlyTheNodesContainerMakesAPodRunning(t *testing.T) {
	const (
		node           = `{"name": "decree", "state": {"running": {}}}`
		crashedNode    = `{"name": "decree", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}`
		sidecar        = `{"name": "istio-proxy", "state": {"running": {}}}`
		crashedSidecar = `{"name": "istio-proxy", "state": {"terminated": {"exitCode": 1}}}`
	)
	for containers, want := range map[string]bool{
		"":                          false,
		node:                        true,
		node + "," + sidecar:        true,
		node + "," + crashedSidecar: true,
		crashedNode:                 false,
		crashedNode + "," + sidecar: false,
		sidecar + "," + crashedNode: false,
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"metadata": {"uid": "1"}, "status": {"containerStatuses": [%s]}}`, containers)
		}))
		set := &statefulSet{namespace: "default", name: "tx", server: api.URL, tokenFile: os.DevNull, api: api.Client()}
		if p := set.pod(t.Context(), "tx-0", "new"); p.uid == "" || p.running != want {
			t.Errorf("[%s]: got %+v, want running to be %t", containers, p, want)
		}
		api.Close()
	}
}
