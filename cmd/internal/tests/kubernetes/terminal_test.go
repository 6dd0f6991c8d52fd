package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// terminal is an operator's shell, with its own directory and Kubernetes namespace.
type terminal struct {
	*world
	t              *testing.T
	namespace, dir string
	release        string
	env            []string
	values         object // each command finds these in values.yaml
}

func (w *world) newTerminal(t *testing.T, namespace string) *terminal {
	term := &terminal{world: w, t: t, namespace: namespace, dir: workPath(namespace), release: "decree", values: object{}}
	check(os.Mkdir(term.dir, 0o755))
	check(os.Symlink(filepath.Join(repository(), "scripts"), term.path("scripts")))
	term.env = []string{"PATH=" + workPath("new") + ":" + os.Getenv("PATH"), "HOME=" + term.dir, "KUBECONFIG=" + w.api.kubeconfig(namespace), "IMAGE=" + newImage}
	term.run(`echo 'kind: Namespace
apiVersion: v1
metadata: {name: ` + namespace + `, labels: {pod-security.kubernetes.io/enforce: restricted}}' | kubectl apply -f -`)
	// Nodes that kept running would take the processor from the remaining tests.
	t.Cleanup(func() { term.run("kubectl delete statefulsets,jobs --all --wait=false") })
	return term
}

// manual returns the first code block of the manual that contains text.
func manual(text string) string {
	page := must(os.ReadFile(filepath.Join(repository(), "docs/operate/kubernetes.md")))
	for i, part := range strings.Split(string(page), "```") {
		if _, code, _ := strings.Cut(part, "\n"); i%2 == 1 && strings.Contains(code, text) {
			return code
		}
	}
	panic("the manual has no example with " + text)
}

func (term *terminal) path(name string) string { return filepath.Join(term.dir, name) }

// start runs a script in the background. wait returns its standard output, or an error with all output.
func (term *terminal) start(script string) (wait func() (string, error)) {
	check(os.WriteFile(term.path("values.next"), must(json.Marshal(term.values)), 0o644))
	check(os.Rename(term.path("values.next"), term.path("values.yaml")))
	var stdout, stderr strings.Builder
	cmd := exec.Command("bash", "-euo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = term.dir, term.env, &stdout, &stderr
	check(cmd.Start())
	return func() (string, error) {
		if err := cmd.Wait(); err != nil {
			return "", fmt.Errorf("%s: %w\n%s%s", script, err, &stdout, &stderr)
		}
		return stdout.String(), nil
	}
}

func (term *terminal) finish(wait func() (string, error)) string {
	term.t.Helper()
	out, err := wait()
	if err != nil {
		term.t.Fatal(err)
	}
	return out
}

func (term *terminal) run(script string) string {
	term.t.Helper()
	return term.finish(term.start(script))
}

func (term *terminal) retry(script string) {
	term.t.Helper()
	poll.NoError(term.t, "a command to succeed", func() error {
		_, err := term.start(script + " || { sleep 1; false; }")()
		return err
	})
}

func (term *terminal) mustFail(script, want string) {
	term.t.Helper()
	if _, err := term.start(script)(); err == nil || !strings.Contains(err.Error(), want) {
		term.t.Fatalf("%s: got %v, want an error with %q", script, err, want)
	}
}

func (term *terminal) upgrade() {
	term.t.Helper()
	defer term.watchMajority()()
	term.run(manual("helm upgrade"))
}

// installOldVersion applies the manifest of the previous release.
func (term *terminal) installOldVersion() {
	term.run(fmt.Sprintf("git -C %q show %s:scripts/kubernetes/decree.yaml | kubectl apply -f -", repository(), releases.Commit(term.t, repository(), oldVersion)))
	term.awaitReady(3, oldImage)
}

// oldChart returns the directory of the old version's chart.
func oldChart() string { return workPath(oldVersion, "scripts/kubernetes/chart") }

// claims returns the names and UIDs of the namespace's claims.
func (term *terminal) claims() string {
	return term.run("kubectl get pvc -o custom-columns=:metadata.name,:metadata.uid,:metadata.deletionTimestamp")
}

// credentials returns a certificate that "decree cert issue" has written, such as client-web.
func (term *terminal) credentials(name string) client.Security {
	return client.Security{CA: term.path("certs/ca.pem"), Certificate: term.path("certs/" + name + ".pem"), Key: term.path("certs/" + name + ".key")}
}

// endpoints returns the addresses of the first n pods, in their shortest form for the namespace "default".
func (term *terminal) endpoints(n int) (all []string) {
	domain := strings.TrimSuffix(term.release+"."+term.namespace+".svc", ".default.svc")
	for i := range n {
		all = append(all, fmt.Sprintf("%s-%d.%s:7101", term.release, i, domain))
	}
	return all
}

// connect points the command line at the release.
func (term *terminal) connect() {
	term.env = append(term.env, "DECREE_ENDPOINTS="+strings.Join(term.endpoints(3), ","),
		"DECREE_CA=certs/ca.pem", "DECREE_CERT=certs/operator-ada.pem", "DECREE_KEY=certs/operator-ada.key")
}

// pods returns the release's nodes, in the order of their names.
func (term *terminal) pods() []pod {
	return list[pod](term.api, "/api/v1/namespaces/"+term.namespace+"/pods?labelSelector=app.kubernetes.io/name="+term.release)
}

func (term *terminal) awaitReady(n int, image string) (pods []pod) {
	term.t.Helper()
	poll.NoError(term.t, "the pods", func() error {
		time.Sleep(syncInterval) // Faster polling would only load the API server.
		if pods = term.pods(); len(pods) != n {
			return fmt.Errorf("there are %d pods, want %d", len(pods), n)
		}
		for _, p := range pods {
			if !p.ready() || p.Spec.Containers[0].Image != image {
				return fmt.Errorf("%s is not ready with %s", p.key(), image)
			}
		}
		return nil
	})
	return pods
}

// untouched reports whether the pods still exist, without a restart or a pending deletion.
func (term *terminal) untouched(before ...pod) bool {
	for _, p := range before {
		var now pod
		err := term.api.call("GET", p.path("pods", p.Metadata.Name), nil, &now)
		if err != nil || now.Metadata.UID != p.Metadata.UID || now.Metadata.DeletionTimestamp != "" || now.Status.ContainerStatuses[0] != p.Status.ContainerStatuses[0] {
			return false
		}
	}
	return true
}

func (term *terminal) mustBeUntouched(before ...pod) {
	term.t.Helper()
	if !term.untouched(before...) {
		term.t.Fatalf("a pod was restarted:\n%s", term.run("kubectl get pods"))
	}
}

// watchMajority fails the test if fewer than two pods are running at any time before stop is called.
func (term *terminal) watchMajority() (stop func()) {
	ctx, cancel := context.WithCancel(term.t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		for async.Sleep(ctx, time.Second) { // A terminating pod drains for five seconds.
			running := slices.DeleteFunc(term.pods(), func(p pod) bool { return p.Status.Phase != "Running" || p.Metadata.DeletionTimestamp != "" })
			if len(running) < 2 {
				term.t.Errorf("only %d pods are running", len(running))
				return
			}
		}
	})
	return func() { cancel(); watching.Wait() }
}

// hold keeps the next instance of a pod from starting until the caller releases it.
func (term *terminal) hold(p pod) (release func()) {
	term.kubelet.held.Store(p.key(), true)
	return func() { term.kubelet.held.Delete(p.key()) }
}

func (term *terminal) signal(p pod, signal os.Signal) {
	process, _ := term.kubelet.processes.Load(p.key())
	check(process.(*os.Process).Signal(signal))
}

// awaitRollout waits until the latest rollout job has logged text.
func (term *terminal) awaitRollout(text string) {
	term.t.Helper()
	term.retry(fmt.Sprintf("kubectl logs job/decree-rollout -c rollout | grep %q", text))
}
