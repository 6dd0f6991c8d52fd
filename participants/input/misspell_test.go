package input

import "testing"

// Near recognizes typos, and does not mistake an unrelated word for one.

func TestNear(t *testing.T) {
	known := []string{"node_id", "data_dir", "peers", "retention", "log_level", "log_format", "log_store", "http_addr", "grpc_addr", "json"}
	for typed, want := range map[string]string{
		"node_ids":  "node_id",
		"node-id":   "node_id",
		"NODE_ID":   "node_id",
		"perrs":     "peers",
		"peesr":     "peers", // a transposition
		"retenion":  "retention",
		"log_lvel":  "log_level",
		"log":       "log_level", // the first of the shortest words with this prefix
		"htpp_addr": "http_addr",
		"josn":      "json",
		"join":      "",
		"xyz":       "",
		"pe":        "peers",
		"id":        "",
		"":          "",
	} {
		if got := Near(typed, known); got != want {
			t.Errorf("%q: guessed %q, want %q", typed, got, want)
		}
	}
}
