package e2e

// What is proven here: the configuration that packages bring is one that a node would
// start with, up to what the reader has to fill in.

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func readYAML(t *testing.T, out any, path ...string) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(append([]string{"..", "..", "..", ".."}, path...)...))
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(content, out); err != nil {
		t.Fatal(err)
	}
}

// checked runs config check over a node's settings.
func checked(t *testing.T, env map[string]string, args ...string) {
	t.Helper()
	for name, value := range env {
		t.Setenv(name, value)
	}
	if got := run(t, append([]string{"config", "check"}, args...)...); got.exit != exitOK {
		t.Errorf("%v %v:\n%s%s", env, args, got.stdout, got.stderr)
	}
}

func TestSystemdConfiguration(t *testing.T) {
	tier.From(t, tier.CI)
	checked(t, nil, filepath.Join("..", "..", "..", "..", "scripts", "systemd", "decree.yaml"))
}

func TestKubernetesConfiguration(t *testing.T) {
	tier.From(t, tier.CI)
	content, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "scripts", "kubernetes", "decree.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	var file string
	var args []string
	documents := yaml.NewDecoder(strings.NewReader(string(content)))
	for {
		var object struct {
			Kind string
			Data map[string]string
			Spec struct {
				Template struct {
					Spec struct{ Containers []struct{ Args []string } }
				}
			}
		}
		if err := documents.Decode(&object); err != nil {
			break
		}
		switch object.Kind {
		case "ConfigMap":
			file = filepath.Join(t.TempDir(), "decree.yaml")
			if err := os.WriteFile(file, []byte(object.Data["decree.yaml"]), 0o600); err != nil {
				t.Fatal(err)
			}
		case "StatefulSet":
			args = object.Spec.Template.Spec.Containers[0].Args
		}
	}
	if file == "" || len(args) < 2 || args[0] != "server" {
		t.Fatalf("file %q, args %q", file, args)
	}
	for i, a := range args {
		a = strings.ReplaceAll(a, "$(POD_NAME)", "decree-1")
		args[i] = strings.Replace(a, "/etc/decree/decree.yaml", file, 1)
	}
	checked(t, nil, args[1:]...)
}

func TestChartOffersEverySetting(t *testing.T) {
	tier.From(t, tier.CI)
	var schema struct {
		Properties struct {
			Settings struct{ Properties map[string]any }
		}
	}
	readYAML(t, &schema, "scripts", "kubernetes", "chart", "values.schema.json")
	offered := schema.Properties.Settings.Properties
	ownedByChart := regexp.MustCompile(`^(config|node_id|data_dir|peers|join|auto_admit|insecure|anonymous_operators|access_file|stop_timeout|drain_delay|(raft|grpc|http|operator|tls|backup)_.*)$`)
	for _, flag := range regexp.MustCompile(`(?m)^ {6}--([a-z-]+)`).FindAllStringSubmatch(run(t, "server", "--help").stdout, -1) {
		name := strings.ReplaceAll(flag[1], "-", "_")
		if offered[name] == nil && name != "color" && !ownedByChart.MatchString(name) {
			t.Errorf("values.schema.json lacks the setting %s", name)
		}
		delete(offered, name)
	}
	for name := range offered {
		t.Errorf("values.schema.json has the unknown setting %s", name)
	}
}

func TestChartOffersEveryDriver(t *testing.T) {
	tier.From(t, tier.CI)
	var node any
	readYAML(t, &node, "scripts", "kubernetes", "chart", "values.schema.json")
	for _, key := range strings.Fields("properties participants additionalProperties properties driver enum") {
		node = node.(map[string]any)[key]
	}
	if got, want := fmt.Sprint(node), fmt.Sprint(slices.Sorted(maps.Keys(drivers.All()))); got != want {
		t.Errorf("values.schema.json has the drivers %s, want %s", got, want)
	}
}

// TestArchivePaths: to GoReleaser dst is a directory where src is a pattern, and else the
// file itself.
func TestArchivePaths(t *testing.T) {
	tier.From(t, tier.CI)
	var release struct {
		Archives []struct{ Files []yaml.Node }
	}
	readYAML(t, &release, ".goreleaser.yaml")
	for _, archive := range release.Archives {
		for _, node := range archive.Files {
			var file struct{ Src, Dst string }
			if node.Kind == yaml.ScalarNode {
				file.Src = node.Value
			} else if err := node.Decode(&file); err != nil {
				t.Fatal(err)
			}
			found, err := filepath.Glob(filepath.Join("..", "..", "..", "..", file.Src))
			if err != nil || len(found) == 0 {
				t.Errorf("%s: there is no such file (%v)", file.Src, err)
			}
			if !strings.Contains(file.Src, "*") && file.Dst != "" && filepath.Base(file.Dst) != filepath.Base(file.Src) {
				t.Errorf("%s is a file called %s in the archive", file.Src, file.Dst)
			}
		}
	}
}
