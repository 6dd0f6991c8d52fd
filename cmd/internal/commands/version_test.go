package commands

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// With nodes of two versions, the text output has a warning and the JSON output reports the
// difference.
func TestMixedVersions(t *testing.T) {
	endpoint := func(node, version string) string {
		return (&fakeNode{status: &decreev1.StatusResponse{Node: node, Version: version}}).serve(t)
	}
	one, two, same := endpoint("n1", "v1.2.0"), endpoint("n2", "v1.3.0"), endpoint("n3", "v1.2.0")
	for _, tt := range []struct {
		endpoints string
		mixed     bool
	}{{one + "," + two, true}, {one + "," + same, false}} {
		got := run(t, nil, "", "version", "--endpoints", tt.endpoints)
		if got.exit != cli.ExitOK || strings.Contains(got.stderr, "different versions") != tt.mixed {
			t.Errorf("mixed %v: exit %d, stderr %q", tt.mixed, got.exit, got.stderr)
		}
		inJSON := run(t, nil, "", "version", "--endpoints", tt.endpoints, "-o", "json")
		if strings.Contains(inJSON.stdout, `"mixed":true`) != tt.mixed {
			t.Errorf("mixed %v: %s", tt.mixed, inJSON.stdout)
		}
	}
}
