package cli

import (
	"runtime/debug"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/version"
)

func TestEveryKindOfBuildReportsTheVersionNumber(t *testing.T) {
	const untagged = "v0.0.0-20260102030405-0123456789ab"
	build := func(module string, settings ...debug.BuildSetting) *debug.BuildInfo {
		return &debug.BuildInfo{Main: debug.Module{Version: module}, Settings: settings}
	}
	revision := debug.BuildSetting{Key: "vcs.revision", Value: "0123456789abcdef0123456789abcdef01234567"}
	modified := debug.BuildSetting{Key: "vcs.modified", Value: "true"}
	for name, tt := range map[string]struct {
		info   *debug.BuildInfo
		commit string
	}{
		"no build information":        {nil, ""},
		"a source archive":            {build("(devel)"), ""},
		"a clone without tags":        {build(untagged, revision), " (0123456789ab)"},
		"a clone at another tag":      {build("v0.3.0", revision), " (0123456789ab)"},
		"a clone with changes":        {build(untagged+"+dirty", revision, modified), " (0123456789ab, modified)"},
		"a tag from a proxy":          {build("v" + version.Number), ""},
		"a commit from a proxy":       {build(untagged), " (0123456789ab)"},
		"a later commit from a proxy": {build("v0.3.1-0.20260102030405-0123456789ab"), " (0123456789ab)"},
	} {
		if b := newBuildInfo(tt.info); b.Version != version.Number || b.String() != version.Number+tt.commit {
			t.Errorf("%s: the version is %q and prints as %q, want %s%s", name, b.Version, b, version.Number, tt.commit)
		}
	}
	if got := newBuildInfo(build(untagged)).Time; got != "2026-01-02T03:04:05Z" {
		t.Errorf("the commit time of %s is %q", untagged, got)
	}
}
