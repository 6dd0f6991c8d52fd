package rollout

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"time"
)

const (
	accountDir     = "/var/run/secrets/kubernetes.io/serviceaccount/"
	nodeContainer  = "decree" // as in the chart, like the ports
	grpcPort       = "7101"
	httpPort       = "7201"
	requestTimeout = 10 * time.Second
)

var errNotFound = errors.New("not found")

// statefulSet reads and restarts a StatefulSet's pods with the service account of its own pod.
type statefulSet struct {
	namespace, name string
	server          string // the API server's URL
	tokenFile       string
	api, probes     *http.Client
	// These identify the rollout to the nodes.
	certFile, keyFile string
}

func openStatefulSet(namespace, name string) (*statefulSet, error) {
	ca, err := os.ReadFile(accountDir + "ca.crt")
	if err != nil {
		return nil, fmt.Errorf("this command must run in a pod with a service account: %w", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := func(config *tls.Config) *http.Client {
		return &http.Client{Timeout: requestTimeout, Transport: &http.Transport{TLSClientConfig: config}}
	}
	return &statefulSet{
		namespace: namespace,
		name:      name,
		server:    "https://" + net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")),
		tokenFile: accountDir + "token",
		api:       client(&tls.Config{RootCAs: roots}),
		probes:    client(&tls.Config{InsecureSkipVerify: true}), // Like the kubelet's probes, these carry no secret.
	}, nil
}

// setObject and podObject have the fields of the API's objects that this package reads.
type setObject struct {
	Metadata struct{ Generation int64 }
	Spec     struct {
		Replicas int
		Template struct {
			Spec struct{ Containers []struct{ Args []string } }
		}
	}
	Status struct {
		ObservedGeneration int64
		UpdateRevision     string
	}
}

type podObject struct {
	Metadata struct {
		UID, DeletionTimestamp string
		Labels                 map[string]string
	}
	Spec   struct{ Subdomain string }
	Status struct {
		PodIP             string
		Conditions        []condition
		ContainerStatuses []struct {
			Name  string
			State struct{ Running *struct{} }
		}
	}
}

type condition struct{ Type, Status string }

func (p podObject) ready() bool {
	return slices.Contains(p.Status.Conditions, condition{"Ready", "True"})
}

func (s *statefulSet) readSet(ctx context.Context, name string) (set setObject, err error) {
	err = s.call(ctx, http.MethodGet, "/apis/apps/v1/namespaces/"+s.namespace+"/statefulsets/"+name, nil, &set)
	return set, err
}

func (s *statefulSet) readPod(ctx context.Context, name string) (p podObject, err error) {
	err = s.call(ctx, http.MethodGet, s.podPath(name), nil, &p)
	return p, err
}

// pods returns one entry for each replica, including those whose pods are missing.
func (s *statefulSet) pods(ctx context.Context) ([]pod, error) {
	set, err := s.readSet(ctx, s.name)
	if err != nil {
		return nil, err
	}
	if set.Status.ObservedGeneration < set.Metadata.Generation {
		return nil, errors.New("the StatefulSet controller has not seen the last change")
	}
	pods := make([]pod, set.Spec.Replicas)
	for i := range pods {
		pods[i] = s.pod(ctx, s.podName(i), set.Status.UpdateRevision)
	}
	return pods, nil
}

func (s *statefulSet) pod(ctx context.Context, name, revision string) pod {
	read, err := s.readPod(ctx, name)
	if err != nil {
		return pod{name: name, unready: err}
	}
	if read.Metadata.DeletionTimestamp != "" {
		return pod{name: name, unready: errors.New("terminating")}
	}
	p := pod{
		name:     name,
		uid:      read.Metadata.UID,
		outdated: read.Metadata.Labels["controller-revision-hash"] != revision,
		unready:  errors.New("not ready"),
	}
	for _, c := range read.Status.ContainerStatuses {
		if c.Name == nodeContainer { // An injected sidecar keeps running while the node crashes.
			p.running = c.State.Running != nil
		}
	}
	if read.ready() {
		p.unready = s.probe(ctx, name+"."+read.Spec.Subdomain, read.Status.PodIP)
	}
	if p.unready == nil {
		p.health, p.healthErr = askHealth(ctx, net.JoinHostPort(read.Status.PodIP, grpcPort), s.certFile, s.keyFile)
	}
	return p
}

// probe checks that a pod's name leads to it and that it is ready now. Kubernetes keeps reporting a pod
// as ready for most of a minute after its machine has failed.
func (s *statefulSet) probe(ctx context.Context, host, ip string) error {
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return err
	}
	if !slices.Contains(addresses, ip) {
		return fmt.Errorf("%s resolves to %v instead of %s", host, addresses, ip)
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+net.JoinHostPort(ip, httpPort)+"/readyz", nil)
	if err != nil {
		return err
	}
	response, err := s.probes.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("/readyz returned %s", response.Status)
	}
	return nil
}

// restart evicts a running pod, so that the disruption budget also counts machines that are being drained.
// It deletes any other pod, because the budget allows no eviction while two pods are crashing.
func (s *statefulSet) restart(ctx context.Context, p *pod) error {
	type object = map[string]any
	options := object{"preconditions": object{"uid": p.uid}}
	if !p.running {
		return s.call(ctx, http.MethodDelete, s.podPath(p.name), options, &object{})
	}
	eviction := object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.name}, "deleteOptions": options}
	return s.call(ctx, http.MethodPost, s.podPath(p.name)+"/eviction", eviction, &object{})
}

func (s *statefulSet) podName(ordinal int) string { return fmt.Sprintf("%s-%d", s.name, ordinal) }

func (s *statefulSet) podPath(name string) string {
	return "/api/v1/namespaces/" + s.namespace + "/pods/" + name
}

func (s *statefulSet) call(ctx context.Context, method, path string, in, out any) error {
	token, err := os.ReadFile(s.tokenFile) // The kubelet rotates it.
	if err != nil {
		return err
	}
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, s.server+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+string(token))
	request.Header.Set("Content-Type", "application/json")
	response, err := s.api.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusNotFound {
		return fmt.Errorf("%s %s: %w", method, path, errNotFound)
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		var status struct{ Message string }
		_ = json.NewDecoder(response.Body).Decode(&status) // A proxy's error need not be JSON.
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, status.Message)
	}
	return json.NewDecoder(response.Body).Decode(out)
}
