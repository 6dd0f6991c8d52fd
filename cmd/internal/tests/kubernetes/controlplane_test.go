package kubernetes

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/certs"
)

const (
	apiPort = "6443"
	apiURL  = "https://" + hostIP + ":" + apiPort
)

type object = map[string]any

type metadata struct {
	Name, Namespace, UID, DeletionTimestamp string
	Labels                                  map[string]string
}

// apiServer is an administrator's connection to the API server.
type apiServer struct {
	client *http.Client
	token  string
}

func startControlPlane(t *testing.T) *apiServer {
	ca := must(certs.NewAuthority("kubernetes", 48*time.Hour))
	check(ca.Write(workPath("ca.pem"), workPath("ca.key")))
	request := certs.Request{Identity: certs.Identity{Role: certs.Node, Name: "api"}, Hosts: []string{hostIP}, Lifetime: 24 * time.Hour}
	check(must(certs.Issue(ca, request)).Write(workPath("api.pem"), workPath("api.key")))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.Certificate)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	a := &apiServer{client: &http.Client{Transport: transport}, token: rand.Text()}
	check(os.WriteFile(workPath("tokens"), []byte(a.token+",admin,admin,system:masters\n"), 0o600))

	start := func(program string, args ...string) {
		cmd := exec.Command(program, args...) // It ends with the process namespace.
		cmd.Dir, cmd.Stderr = workPath(), openLog(program)
		check(cmd.Start())
	}
	start("etcd", "--data-dir=/run/etcd")
	start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--advertise-address="+hostIP, "--secure-port="+apiPort,
		"--tls-cert-file=api.pem", "--tls-private-key-file=api.key", "--token-auth-file=tokens", "--authorization-mode=RBAC",
		"--service-account-key-file=api.pem", "--service-account-signing-key-file=api.key", "--service-account-issuer="+apiURL,
		"--service-cluster-ip-range="+serviceRange)
	poll.NoError(t, "the API server", func() error { return a.call("GET", "/readyz", nil, nil) })
	start("kube-controller-manager", "--kubeconfig="+a.kubeconfig("kube-system"), "--leader-elect=false", "--secure-port=0", "--root-ca-file=ca.pem",
		"--controllers=statefulset,job,disruption,endpointslice,serviceaccount,garbagecollector,pvc-protection,root-ca-cert-publisher")
	return a
}

// kubeconfig writes a configuration with the given current namespace, and returns its path.
func (a *apiServer) kubeconfig(namespace string) string {
	path := workPath(namespace + ".kubeconfig")
	check(os.WriteFile(path, fmt.Appendf(nil, `
apiVersion: v1
kind: Config
current-context: test
clusters: [{name: test, cluster: {server: %q, certificate-authority: ca.pem}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: %q}}]
`, apiURL, a.token, namespace), 0o600))
	return path
}

// call sends a request. in and out may be nil.
func (a *apiServer) call(method, path string, in, out any) error {
	var body []byte
	if in != nil {
		body = must(json.Marshal(in))
	}
	request := must(http.NewRequest(method, apiURL+path, bytes.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+a.token)
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	response, err := a.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if response.StatusCode >= 300 {
		return fmt.Errorf("%s %s: %s", method, path, body)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}

func list[T any](a *apiServer, path string) []T {
	var all struct{ Items []T }
	check(a.call("GET", path, nil, &all))
	return all.Items
}
