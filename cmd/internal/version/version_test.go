package version

import (
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write Number into the manifests and the manual")

const root = "../../.."

// In each pattern, the first group is the text before the number, and the second is the number.
var (
	mavenArtifact = regexp.MustCompile(`(<artifactId>decree-(?:parent|jta|spring-boot-starter)</artifactId>\s*<version>)(\d[^<]*)`)
	nodePackage   = regexp.MustCompile(`("name": "@decree-tx/client",\s*"version": ")([^"]+)`)
	nodeArchive   = regexp.MustCompile(`(decree-tx-client-)(\d+\.\d+\.\d+)`)
)

func TestManifestsHaveTheNumber(t *testing.T) {
	for name, pattern := range map[string]*regexp.Regexp{
		".goreleaser.yaml":                               regexp.MustCompile(`(version_template: )(\S+)`),
		"scripts/kubernetes/chart/Chart.yaml":            regexp.MustCompile(`(\n(?:version|appVersion): )(\S+)`),
		"scripts/kubernetes/decree.yaml":                 regexp.MustCompile(`(image: decree:)(\S+)`),
		"transport/sdk/python/pyproject.toml":            regexp.MustCompile(`(\nversion = ")([^"]+)`),
		"transport/sdk/node/package.json":                nodePackage,
		"transport/sdk/node/package-lock.json":           nodePackage,
		"transport/sdk/java/pom.xml":                     mavenArtifact,
		"transport/sdk/java/core/pom.xml":                mavenArtifact,
		"transport/sdk/java/spring-boot-starter/pom.xml": mavenArtifact,
		"transport/sdk/java/example/pom.xml":             mavenArtifact,
		"transport/sdk/java/tutorial/pom.xml":            mavenArtifact,
		"transport/sdk/java/jms-tests/pom.xml":           mavenArtifact,
		"transport/sdk/java/tests/pom.xml":               mavenArtifact,
	} {
		if !checkCopies(t, filepath.Join(root, name), pattern) {
			t.Errorf("%s has no version that matches %s", name, pattern)
		}
	}
}

func TestManualInstallsTheNumber(t *testing.T) {
	err := filepath.WalkDir(filepath.Join(root, "docs"), func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") {
			checkCopies(t, path, mavenArtifact)
			checkCopies(t, path, nodeArchive)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// checkCopies compares each match in a file with Number, or replaces it under -update. It reports
// whether the file has a match.
func checkCopies(t *testing.T, path string, pattern *regexp.Regexp) bool {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	matches := pattern.FindAllSubmatch(text, -1)
	for _, m := range matches {
		switch {
		case string(m[2]) == Number:
		case *update:
			if err := os.WriteFile(path, pattern.ReplaceAll(text, []byte("${1}"+Number)), 0o644); err != nil {
				t.Fatal(err)
			}
		default:
			t.Errorf("%s has version %s instead of %s; run go test ./cmd/internal/version -update", path, m[2], Number)
		}
	}
	return len(matches) > 0
}
