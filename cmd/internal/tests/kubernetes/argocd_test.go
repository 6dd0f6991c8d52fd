package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

const argoRelease = "decree scripts/kubernetes/chart"

// testArgoCD restores a backup, corrects a wrong setting and scales, all without Helm's view of the cluster.
func testArgoCD(t *testing.T, w *world) {
	term := w.newTerminal(t, "argo")
	term.run(`decree cert ca; decree cert issue operator ada; decree cert issue node 'decree=*.decree.argo.svc'
		kubectl create secret generic nodes --from-file={ca.crt=certs/ca.pem,tls.crt=certs/node-decree.pem,tls.key=certs/node-decree.key}
		` + createBackupClaim)
	term.connect()
	term.values = object{
		"image":  newImage,
		"tls":    object{"existingSecret": "nodes"},
		"backup": object{"to": "/backups", "existingClaim": "backups", "interval": "10s"},
	}
	term.mustSync()
	const clusterID = "{ decree status -o json || true; } | jq -er .cluster" // Status fails until the recovery is finished.
	original := term.run(clusterID)
	term.retry("decree snapshot inspect " + term.pods()[0].volumePath("backups"))
	term.run("kubectl delete --cascade=foreground statefulset/decree serviceaccount/decree pvc/data-decree-{0,1,2}")

	term.values["restore"] = object{"from": "/backups", "downFor": "5m"}
	term.mustSync()
	if restored := term.run(clusterID); restored != original {
		t.Fatalf("the cluster is %s, want %s", restored, original)
	}
	claims, pods := term.claims(), term.pods()
	term.mustNotSync(argoRelease, "remove restore.from")
	delete(term.values, "restore")

	term.values["settings"] = object{"leader_lease": "1h"}
	ctx, terminate := context.WithCancel(t.Context())
	done := make(chan error)
	objects := term.render(argoRelease)
	go func() { done <- term.sync(ctx, objects) }()
	poll.Until(t, "a pod to crash", func() bool { // A command would write values.yaml while the sync does.
		return strings.Contains(string(must(os.ReadFile(workPath("argo.decree-2.log")))), "leader-lease")
	})
	terminate()
	<-done
	delete(term.values, "settings")
	term.mustSync()
	term.mustBeUntouched(pods[:2]...)
	if now := term.claims(); now != claims {
		t.Fatalf("the claims were %s\nand are now %s", claims, now)
	}

	term.values["replicas"] = 5
	term.mustSync()
	pods = term.pods()
	term.values["replicas"] = 3
	term.mustNotSync(argoRelease, "is still a member")
	term.mustBeUntouched(pods...)
	term.run(manual("cluster remove"))
	term.mustSync()
	term.awaitReady(3, newImage)
}

func (term *terminal) mustSync() {
	term.t.Helper()
	if err := term.sync(term.t.Context(), term.render(argoRelease)); err != nil {
		term.t.Fatal(err)
	}
}

func (term *terminal) mustNotSync(release, want string) {
	term.t.Helper()
	if err := term.sync(term.t.Context(), term.render(release)); err == nil || !strings.Contains(err.Error(), want) {
		term.t.Fatalf("the sync returned %v, want an error with %q", err, want)
	}
}

// task is an object in a sync. The rest of this file follows the package sync of Argo CD 3's gitops-engine.
type task struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	manifest []byte
}

func (t task) String() string { return t.Kind + "/" + t.Metadata.Name }

// annotation prefers Argo CD's annotation to Helm's.
func (t task) annotation(argo, helm string) string {
	return cmp.Or(t.Metadata.Annotations["argocd.argoproj.io/"+argo], t.Metadata.Annotations["helm.sh/"+helm])
}

func (t task) isHook() bool { return t.annotation("hook", "hook") != "" }

// step orders the tasks by phase, and then by wave.
func (t task) step() int {
	event, _, _ := strings.Cut(t.annotation("hook", "hook"), ",")
	phase := map[string]int{"PreSync": -1, "pre-install": -1, "pre-upgrade": -1, "PostSync": 1, "post-install": 1, "post-upgrade": 1}[event]
	return 1000*phase + must(strconv.Atoi(cmp.Or(t.annotation("sync-wave", "hook-weight"), "0")))
}

// render takes a release's name and its chart. Helm prints the objects in the order of kinds that Argo CD uses.
func (term *terminal) render(release string) (tasks []task) {
	documents := yaml.NewDecoder(strings.NewReader(term.run("helm template " + release + " -f values.yaml")))
	for {
		var document yaml.Node
		err := documents.Decode(&document)
		if errors.Is(err, io.EOF) {
			return tasks
		}
		check(err)
		t := task{manifest: must(yaml.Marshal(&document))}
		if check(document.Decode(&t)); t.Kind != "" {
			tasks = append(tasks, t)
		}
	}
}

// sync applies each wave once all objects of the previous one are healthy. It does not prune.
func (term *terminal) sync(ctx context.Context, tasks []task) (err error) {
	defer func() {
		policy := map[bool]string{true: "hook-succeeded", false: "hook-failed"}[err == nil]
		err = errors.Join(err, term.deleteHooks(tasks, policy))
	}()
	waves := map[int][]task{}
	for _, t := range tasks {
		waves[t.step()] = append(waves[t.step()], t)
	}
	for _, step := range slices.Sorted(maps.Keys(waves)) {
		var manifests []string
		for _, t := range waves[step] {
			manifests = append(manifests, string(t.manifest))
		}
		if err := term.deleteHooks(waves[step], "before-hook-creation"); err != nil {
			return err
		}
		if _, err := term.start("kubectl apply -f - <<'END'\n" + strings.Join(manifests, "---\n") + "END")(); err != nil {
			return err
		}
		for _, t := range waves[step] {
			if err := term.awaitHealthy(ctx, t); err != nil {
				return fmt.Errorf("%s: %w", t, err)
			}
		}
	}
	return nil
}

func (term *terminal) deleteHooks(tasks []task, policy string) error {
	var names []string
	for _, t := range tasks {
		if t.isHook() && strings.Contains(t.Metadata.Annotations["helm.sh/hook-delete-policy"], policy) {
			names = append(names, t.String())
		}
	}
	if names == nil {
		return nil
	}
	_, err := term.start("kubectl delete --ignore-not-found --cascade=foreground --timeout=1m " + strings.Join(names, " "))()
	return err
}

// awaitHealthy returns the log of a job that has failed as its error.
func (term *terminal) awaitHealthy(ctx context.Context, t task) error {
	path := map[string]string{
		"PersistentVolumeClaim": "/api/v1/namespaces/%s/persistentvolumeclaims/%s",
		"StatefulSet":           "/apis/apps/v1/namespaces/%s/statefulsets/%s",
		"Job":                   "/apis/batch/v1/namespaces/%s/jobs/%s",
	}[t.Kind]
	ctx, cancel := context.WithTimeout(ctx, 2*poll.Timeout) // A rollout can restart several pods.
	defer cancel()
	for path != "" {
		var live struct {
			Spec   struct{ Replicas int }
			Status struct {
				Phase         string
				ReadyReplicas int
				Conditions    []condition
			}
		}
		check(term.api.call("GET", fmt.Sprintf(path, term.namespace, t.Metadata.Name), nil, &live))
		switch has := func(name string) bool { return slices.Contains(live.Status.Conditions, condition{name, "True"}) }; {
		case live.Status.Phase == "Bound", has("Complete"), t.Kind == "StatefulSet" && live.Status.ReadyReplicas >= live.Spec.Replicas:
			return nil
		case has("Failed"):
			log, err := term.start("kubectl logs " + t.String())()
			return errors.Join(errors.New(log), err)
		case !async.Sleep(ctx, time.Second):
			return ctx.Err()
		}
	}
	return nil
}
