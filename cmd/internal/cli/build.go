package cli

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/decree-tx/decree/cmd/internal/version"
)

// BuildInfo describes how the binary was built.
type BuildInfo struct {
	Version  string `json:"version"`
	Revision string `json:"revision,omitempty"`
	Time     string `json:"time,omitempty"` // of the revision
	Modified bool   `json:"modified,omitempty"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

// pseudoVersion matches the time and the commit at the end of a module version that Go made up for an untagged commit.
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})$`)

// ReadBuildInfo returns the build information of the running binary.
func ReadBuildInfo() BuildInfo {
	info, _ := debug.ReadBuildInfo()
	return newBuildInfo(info)
}

func newBuildInfo(info *debug.BuildInfo) BuildInfo {
	b := BuildInfo{Version: version.Number, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info == nil {
		return b
	}
	// A binary that was installed from a module proxy has no vcs settings.
	if m := pseudoVersion.FindStringSubmatch(info.Main.Version); m != nil {
		if committed, err := time.Parse("20060102150405", m[1]); err == nil {
			b.Revision, b.Time = m[2], committed.Format(time.RFC3339)
		}
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Revision = s.Value
		case "vcs.time":
			b.Time = s.Value
		case "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b
}

// String returns the version as nodes report it to each other and to users. It includes the commit if
// that is known, as in "0.4.0 (0123456789ab)", because the builds between two releases share a number.
func (b BuildInfo) String() string {
	if b.Revision == "" {
		return b.Version
	}
	commit := b.Revision[:min(12, len(b.Revision))]
	if b.Modified {
		commit += ", modified"
	}
	return b.Version + " (" + commit + ")"
}
