package rollout

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"testing"
)

func TestPreflightRefusesOnlyChangesThatHarmRunningNodes(t *testing.T) {
	const (
		nodes     = `{"spec": {"replicas": 5, "template": {"spec": {"containers": [{"args": ["server", "` + configFlag + `"]}]}}}}`
		parent    = `{"spec": {"replicas": 1, "template": {"spec": {"containers": [{"args": ["serve"]}]}}}}`
		ready     = `{"status": {"conditions": [{"type": "Ready", "status": "True"}]}}`
		removed   = `{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}`
		forbidden = "forbidden"
	)
	type objects = map[string]string
	three := change{replicas: 3, otherNames: []string{"shop"}}
	for name, tt := range map[string]struct {
		cluster objects
		change  change
		want    string
	}{
		"a new release":               {nil, three, ""},
		"a restore":                   {nil, change{replicas: 3, restore: true}, ""},
		"a second restore":            {objects{"tx": nodes}, change{replicas: 5, restore: true}, "remove restore.from"},
		"the same size":               {objects{"tx": nodes, "tx-4": ready}, change{replicas: 5}, ""},
		"shrinking after the removal": {objects{"tx": nodes, "tx-2": ready, "tx-3": removed}, three, ""},
		"shrinking before it":         {objects{"tx": nodes, "tx-3": ready, "tx-4": removed}, three, "tx-3 is still a member"},
		"an unreadable pod":           {objects{"tx": nodes, "tx-4": forbidden}, three, "403"},
		"an unreadable StatefulSet":   {objects{"tx": forbidden}, three, "403"},
		"a parent's StatefulSet":      {objects{"shop": parent}, three, ""},
		"renaming the nodes":          {objects{"shop": nodes}, three, "set fullnameOverride to shop"},
		"an unreadable other name":    {objects{"shop": forbidden}, three, "403"},
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch object := tt.cluster[path.Base(r.URL.Path)]; object {
			case "":
				w.WriteHeader(http.StatusNotFound)
			case forbidden:
				w.WriteHeader(http.StatusForbidden)
			default:
				io.WriteString(w, object)
			}
		}))
		err := preflight(t.Context(), &statefulSet{namespace: "default", name: "tx", server: api.URL, tokenFile: os.DevNull, api: api.Client()}, tt.change)
		if (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
		api.Close()
	}
}
