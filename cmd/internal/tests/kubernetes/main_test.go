package kubernetes

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const (
	// workVariable names the directory with the images and logs. It is set only inside the namespaces.
	workVariable = "KUBERNETES_TEST_DIR"
	oldVersion   = "0.7.0" // the oldest release that can be upgraded under load
	oldImage     = "decree:" + oldVersion
	newImage     = "decree:new"

	stopAllVersion = "0.6.0" // the newest release whose nodes must all stop for an upgrade
)

func TestKubernetes(t *testing.T) {
	tier.From(t, tier.Separate)
	if os.Getenv(workVariable) == "" {
		runIsolated(t)
		return
	}
	startBridge(t)
	api := startControlPlane(t)
	w := &world{api: api, network: startNetwork(t, api), kubelet: startKubelet(t, api)}
	for name, test := range map[string]func(*testing.T, *world){
		"Lifecycle":      testLifecycle,
		"DefaultInstall": testDefaultInstall,
		"CertManager":    testCertManager,
		"Manifest":       testManifest,
		"Subchart":       testSubchart,
		"Recovery":       testRecovery,
		"ArgoCD":         testArgoCD,
		"Liveness":       testLiveness,
		"StopAll":        testStopAll,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, w)
		})
	}
}

// world is the Kubernetes cluster that all tests share.
type world struct {
	api     *apiServer
	network *network
	kubelet *kubelet
}

// runIsolated builds the images, which may need the network, and runs the test again in new namespaces.
func runIsolated(t *testing.T) {
	dir := must(os.MkdirTemp("", "decree-kubernetes-"))
	for _, version := range []string{oldVersion, stopAllVersion} {
		releases.Build(t, repository(), version, filepath.Join(dir, version), "")
	}
	// The containers get hard links, so the binary must be on their file system.
	sh(`mkdir "$1"; cp "$2" "$1"`, filepath.Join(dir, "new"), testcluster.Binary(t, testcluster.Decree, testcluster.Release))
	// The shell stays as process 1 to reap orphans.
	cmd := exec.Command("setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", `"$@"; exit`, "sh", os.Args[0], "-test.v")
	for _, name := range []string{"test.run", "test.parallel"} {
		cmd.Args = append(cmd.Args, "-"+name+"="+flag.Lookup(name).Value.String())
	}
	cmd.Env = append(localcluster.Environment(), workVariable+"="+dir, "DECREE_TEST_TIER=separate", "NO_PROXY=*", "no_proxy=*")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v; the logs are in %s", err, dir)
	}
	check(os.RemoveAll(dir))
}

func repository() string { return must(filepath.Abs("../../../..")) }

func workPath(names ...string) string {
	return filepath.Join(os.Getenv(workVariable), filepath.Join(names...))
}

// check ends the run if the test's own machinery fails, which can happen on any goroutine.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// sh runs a script of the test's machinery.
func sh(script string, args ...string) {
	if out, err := exec.Command("sh", append([]string{"-euc", script, "sh"}, args...)...).CombinedOutput(); err != nil {
		panic(fmt.Sprintf("%s %q: %s", script, args, cmp.Or(string(out), err.Error())))
	}
}

func openLog(name string) *os.File {
	return must(os.OpenFile(workPath(name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
}
