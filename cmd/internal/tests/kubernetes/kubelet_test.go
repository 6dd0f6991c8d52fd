package kubernetes

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	syncInterval = 300 * time.Millisecond
	restartDelay = 3 * time.Second
	machine      = "machine"
)

// kubelet schedules all pods to one machine and runs them. The keys of its maps are NAMESPACE/POD.
type kubelet struct {
	api       *apiServer
	lastIP    atomic.Int32
	held      sync.Map // pods and jobs that stay unscheduled, as if no machine had room
	nextIP    sync.Map // the address for a pod's next instance, instead of an unused one
	processes sync.Map // each pod's latest *os.Process
}

type pod struct {
	Metadata metadata
	Spec     struct {
		RestartPolicy, ServiceAccountName string
		TerminationGracePeriodSeconds     int
		SecurityContext                   struct{ RunAsUser, RunAsGroup, FSGroup int }
		InitContainers, Containers        []container
		Volumes                           []volume
	}
	Status struct {
		Phase, PodIP      string
		Conditions        []condition
		ContainerStatuses []struct{ RestartCount int }
	}
}

type condition struct{ Type, Status string }

type probe struct {
	HTTPGet          *struct{ Path, Port, Scheme string }
	TCPSocket        *struct{ Port string }
	PeriodSeconds    int
	TimeoutSeconds   int
	FailureThreshold int
}

func (p pod) key() string { return p.Metadata.Namespace + "/" + p.Metadata.Name }

func (p pod) ready() bool {
	return p.Metadata.DeletionTimestamp == "" && slices.Contains(p.Status.Conditions, condition{"Ready", "True"})
}

// path returns the API path of an object in the pod's namespace.
func (p pod) path(resource, name string) string {
	return "/api/v1/namespaces/" + p.Metadata.Namespace + "/" + resource + "/" + name
}

func startKubelet(t *testing.T, api *apiServer) *kubelet {
	k := &kubelet{api: api}
	status := object{"addresses": []object{{"type": "InternalIP", "address": hostIP}}, "daemonEndpoints": object{"kubeletEndpoint": object{"Port": serveLogs()}}}
	check(api.call("POST", "/api/v1/nodes", object{"metadata": object{"name": machine}, "status": status}, nil))
	go func() {
		stops := map[string]context.CancelFunc{}
		for async.Sleep(t.Context(), syncInterval) {
			wanted := map[string]bool{}
			for _, p := range list[pod](api, "/api/v1/pods") {
				uid := p.Metadata.UID
				wanted[uid] = p.Metadata.DeletionTimestamp == ""
				if stops[uid] == nil && k.schedule(p) {
					ctx, stop := context.WithCancel(context.Background())
					stops[uid] = stop
					go (&sandbox{kubelet: k, pod: p}).run(ctx)
				}
			}
			for uid, stop := range stops {
				if !wanted[uid] {
					stop()
				}
			}
		}
	}()
	return k
}

// serveLogs serves "kubectl logs", with the output of all containers of a pod, and returns its port.
func serveLogs() int {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /containerLogs/{namespace}/{pod}/{container}", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFile(w, r, workPath(r.PathValue("namespace")+"."+r.PathValue("pod")+".log"))
	})
	l := must(net.Listen("tcp", hostIP+":0"))
	go func() { check(http.ServeTLS(l, mux, workPath("api.pem"), workPath("api.key"))) }()
	return l.Addr().(*net.TCPAddr).Port
}

// schedule binds a pod to the machine once its claims exist. As with the volume binding mode
// WaitForFirstConsumer, the claims are pending until then.
func (k *kubelet) schedule(p pod) bool {
	if _, held := k.held.Load(p.Metadata.Namespace + "/" + cmp.Or(p.Metadata.Labels["job-name"], p.Metadata.Name)); held {
		return false
	}
	for _, v := range p.Spec.Volumes {
		if v.PersistentVolumeClaim == nil {
			continue
		}
		var claim struct{ Metadata metadata }
		err := k.api.call("GET", p.path("persistentvolumeclaims", v.PersistentVolumeClaim.ClaimName), nil, &claim)
		if err != nil || claim.Metadata.DeletionTimestamp != "" {
			return false
		}
		v.PersistentVolumeClaim.uid = claim.Metadata.UID
		if k.api.call("PATCH", p.path("persistentvolumeclaims", claim.Metadata.Name)+"/status", object{"status": object{"phase": "Bound"}}, nil) != nil {
			return false
		}
	}
	binding := object{"metadata": object{"name": p.Metadata.Name, "uid": p.Metadata.UID}, "target": object{"name": machine}}
	return k.api.call("POST", p.path("pods", p.Metadata.Name)+"/binding", binding, nil) == nil
}

// sandbox is one instance of a pod.
type sandbox struct {
	*kubelet
	pod
	ip       string
	log      *os.File
	restarts int
	exitCode int // of the main container
}

// run runs the pod until ctx ends, and then completes its deletion.
func (s *sandbox) run(ctx context.Context) {
	s.log = openLog(s.Metadata.Namespace + "." + s.Metadata.Name)
	defer s.log.Close()
	s.ip = fmt.Sprint("10.77.0.", 1+s.lastIP.Add(1))
	if ip, ok := s.nextIP.LoadAndDelete(s.key()); ok {
		s.ip = ip.(string)
	}
	link := "pod" + s.Metadata.UID[:8]
	// The MAC address follows from the IP address, so that ARP caches stay valid when that is reused.
	mac := net.HardwareAddr(append([]byte{2, 0}, net.ParseIP(s.ip).To4()...))
	sh(`ip netns add "$1"
		ip link add "$2" master pods up type veth peer name eth0 address "$5" netns "$1"
		ip -n "$1" link set lo up
		ip -n "$1" link set eth0 up
		ip -n "$1" address add "$3/24" dev eth0
		ip -n "$1" route add default via "$4"`, s.Metadata.UID, link, s.ip, hostIP, mac.String())
	s.report("Pending", "waiting", false)
	s.report(s.runContainers(ctx), "terminated", false)
	sh(`ip link delete "$2"; ip netns delete "$1"`, s.Metadata.UID, link)
	<-ctx.Done()
	s.note(s.api.call("DELETE", s.path("pods", s.Metadata.Name), object{"gracePeriodSeconds": 0, "preconditions": object{"uid": s.Metadata.UID}}, nil))
}

// runContainers runs the init containers and the only main container, and returns the pod's last phase.
func (s *sandbox) runContainers(ctx context.Context) string {
	if !s.mountVolumes(ctx) {
		return "Failed"
	}
	always := s.Spec.RestartPolicy == "Always"
	for i, c := range append(s.Spec.InitContainers, s.Spec.Containers[0]) {
		main := i == len(s.Spec.InitContainers)
		for s.note(s.runContainer(ctx, c, main)) != nil || main && always {
			if !always || !async.Sleep(ctx, restartDelay) {
				return "Failed"
			}
			s.restarts++
		}
	}
	return "Succeeded"
}

func (s *sandbox) runContainer(ctx context.Context, c container, main bool) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	cmd, err := s.command(ctx, c)
	if err != nil {
		return err
	}
	fmt.Fprintf(s.log, "kubelet: %s starting %s from %s at %s\n", time.Now().Format(time.TimeOnly), c.Name, c.Image, s.ip)
	cmd.Stdout, cmd.Stderr = s.log, s.log
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Duration(s.Spec.TerminationGracePeriodSeconds) * time.Second
	if err := cmd.Start(); err != nil {
		return err
	}
	if !main {
		return cmd.Wait()
	}
	s.processes.Store(s.key(), cmd.Process)
	s.report("Running", "running", c.ReadinessProbe == nil)
	var probes sync.WaitGroup
	probes.Go(func() {
		killUnless := func(ok bool) {
			if !ok {
				fmt.Fprintln(s.log, "kubelet: a probe failed")
				stop()
			}
		}
		starting, started := context.WithCancel(ctx)
		defer started()
		s.watch(starting, c, c.StartupProbe, func(ok bool) { killUnless(ok); started() })
		probes.Go(func() { s.watch(ctx, c, c.LivenessProbe, killUnless) })
		s.watch(ctx, c, c.ReadinessProbe, func(ok bool) { s.report("Running", "running", ok) })
	})
	err = cmd.Wait()
	stop()
	probes.Wait()
	s.exitCode = cmd.ProcessState.ExitCode()
	s.report("Running", "waiting", false)
	return err
}

// watch runs a probe, which may be nil, until ctx ends. It reports the first result and each recovery or failure.
func (s *sandbox) watch(ctx context.Context, c container, p *probe, changed func(ok bool)) {
	failures, passing := 0, false
	for began := time.Now(); p != nil && async.Sleep(ctx, time.Duration(p.PeriodSeconds)*time.Second-time.Since(began)); {
		began = time.Now() // The period includes the time that the probe takes.
		if s.passes(c, p) {
			if !passing {
				changed(true)
			}
			failures, passing = 0, true
		} else if failures++; failures == p.FailureThreshold {
			passing = false
			changed(false)
		}
	}
}

func (s *sandbox) passes(c container, p *probe) bool {
	address := func(name string) string {
		i := slices.IndexFunc(c.Ports, func(p port) bool { return p.Name == name })
		return fmt.Sprint(s.ip, ":", c.Ports[i].ContainerPort)
	}
	timeout := time.Duration(p.TimeoutSeconds) * time.Second
	if p.TCPSocket != nil {
		conn, err := net.DialTimeout("tcp", address(p.TCPSocket.Port), timeout)
		return err == nil && conn.Close() == nil
	}
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	response, err := client.Get(strings.ToLower(p.HTTPGet.Scheme) + "://" + address(p.HTTPGet.Port) + p.HTTPGet.Path)
	return err == nil && response.Body.Close() == nil && response.StatusCode < 400
}

// report writes the pod's phase and the state of its main container.
func (s *sandbox) report(phase, state string, ready bool) {
	c, details := s.Spec.Containers[0], object{}
	if state == "terminated" {
		details["exitCode"] = s.exitCode
	}
	s.note(s.api.call("PATCH", s.path("pods", s.Metadata.Name)+"/status", object{
		"metadata": object{"uid": s.Metadata.UID},
		"status": object{
			"phase": phase, "podIP": s.ip, "podIPs": []object{{"ip": s.ip}},
			"conditions":        []object{{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[ready]}},
			"containerStatuses": []object{{"name": c.Name, "image": c.Image, "ready": ready, "restartCount": s.restarts, "state": object{state: details}}},
		},
	}, nil))
}

// note writes an error to the pod's log and returns it.
func (s *sandbox) note(err error) error {
	if err != nil {
		fmt.Fprintln(s.log, "kubelet:", err)
	}
	return err
}
