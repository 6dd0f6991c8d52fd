package e2e

// These tests run the services of compose.yaml as processes on loopback, with the environment of their
// containers. Each must pass its own health check, and the example commands at the top of the file must
// commit a transaction.

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// composeFile has the fields of compose.yaml that the tests use.
type composeFile struct {
	Services map[string]composeService
	Volumes  map[string]any
}

type composeService struct {
	Environment map[string]string
	Volumes     []string
	Command     []string
	Healthcheck struct{ Test []string }
}

// image has the defaults that a service gets from the Dockerfile.
type image struct {
	environment map[string]string
	command     []string
	health      []string
}

// These match the Dockerfile's settings. A health check's command is on a line of its own.
var (
	imageSetting = regexp.MustCompile(`(?m)^ENV (DECREE_\w+)=(\S+)$`)
	imageCommand = regexp.MustCompile(`(?m)^CMD (\[.*\])$`)
	imageHealth  = regexp.MustCompile(`(?m)^HEALTHCHECK .*\\\n +CMD (\[.*\])$`)
)

func readCompose(t *testing.T) (composeFile, image) {
	t.Helper()
	var compose composeFile
	readYAML(t, &compose, "compose.yaml")
	dockerfile, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "Dockerfile"))
	if err != nil {
		t.Fatal(err)
	}
	i := image{environment: map[string]string{}}
	for _, m := range imageSetting.FindAllStringSubmatch(string(dockerfile), -1) {
		i.environment[m[1]] = m[2]
	}
	for into, what := range map[*[]string]*regexp.Regexp{&i.command: imageCommand, &i.health: imageHealth} {
		if m := what.FindSubmatch(dockerfile); m == nil || json.Unmarshal(m[1], into) != nil {
			t.Fatalf("the Dockerfile has no %s", what)
		}
	}
	return compose, i
}

// variables returns the environment of a service's container.
func (s composeService) variables(i image) map[string]string {
	all := maps.Clone(i.environment)
	maps.Copy(all, s.Environment)
	return all
}

func TestComposeConfiguration(t *testing.T) {
	tier.From(t, tier.CI)
	compose, image := readCompose(t)
	nodes := 0
	for _, name := range slices.Sorted(maps.Keys(compose.Services)) {
		service := compose.Services[name]
		t.Run(name, func(t *testing.T) {
			for _, v := range service.Volumes {
				volume, _, _ := strings.Cut(v, ":")
				if _, declared := compose.Volumes[volume]; !declared {
					t.Errorf("volume %s is not declared", volume)
				}
			}
			if len(service.Command) > 0 {
				return
			}
			nodes++
			if service.Environment["DECREE_NODE_ID"] != name {
				t.Errorf("node %q is the service %s", service.Environment["DECREE_NODE_ID"], name)
			}
			checked(t, service.variables(image))
		})
	}
	if nodes != 3 {
		t.Errorf("%d nodes", nodes)
	}
}

// composeNetwork maps the names and ports of containers to local ports.
type composeNetwork struct {
	services map[string]composeService
	free     []string          // unassigned addresses
	taken    map[string]string // ports by service:port
}

var containerAddress = regexp.MustCompile(`([a-z0-9.]+):(7\d{3})\b`)

// of replaces the container addresses in text with local ones.
func (n *composeNetwork) of(service, text string) string {
	return containerAddress.ReplaceAllStringFunc(text, func(address string) string {
		host, port, _ := strings.Cut(address, ":")
		at := service
		if other, known := n.services[host]; known {
			at, host = host, "127.0.0.1"
			if len(other.Command) > 0 {
				host = "0.0.0.0" // Like a container's name, this is reachable but not a loopback address.
			}
		}
		key := at + ":" + port
		if n.taken[key] == "" {
			_, n.taken[key], _ = strings.Cut(n.free[0], ":")
			n.free = n.free[1:]
		}
		return host + ":" + n.taken[key]
	})
}

// composeExec matches an example command at the top of the file.
var composeExec = regexp.MustCompile(`(?m)^# +docker compose exec (\w+) /decree (.*)$`)

func TestComposeCommands(t *testing.T) {
	tier.From(t, tier.CI)
	binary := build(t, "")
	compose, image := readCompose(t)
	env, err := exec.LookPath("env")
	if err != nil {
		t.Skip("containers are imitated with env(1)")
	}
	containers := testcluster.Supervise(t, env)
	network := composeNetwork{services: compose.Services, taken: map[string]string{}}
	if network.free, err = ports.Free(12); err != nil {
		t.Fatal(err)
	}
	// inside returns the arguments for env(1) that run a command as if in a service's container.
	inside := func(name string, command []string) []string {
		all := []string{"HTTPS_PROXY=", "https_proxy="} // A container has no proxy.
		for variable, value := range compose.Services[name].variables(image) {
			all = append(all, variable+"="+value)
		}
		all = append(append(all, binary), command...)
		volume := filepath.Join(containers.Dir(), "run", name) // the working directory
		for i, text := range all {
			all[i] = network.of(name, strings.ReplaceAll(text, image.environment["DECREE_DATA_DIR"], volume))
		}
		return all
	}
	for name, service := range compose.Services {
		command := service.Command
		if len(command) == 0 {
			command = image.command
		}
		if _, err := containers.Start(name, inside(name, command)...); err != nil {
			t.Fatal(err)
		}
	}
	for name, service := range compose.Services { // up --wait
		check := image.health
		if len(service.Healthcheck.Test) > 0 {
			check = service.Healthcheck.Test[1:]
		}
		poll.Until(t, name+" to be healthy", func() bool {
			if !containers.Process(name).Alive() {
				t.Fatalf("%s has ended", name)
			}
			return exec.Command(env, inside(name, check[1:])...).Run() == nil
		})
	}
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "compose.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	said := []byte{}
	for _, m := range composeExec.FindAllStringSubmatch(string(text), -1) {
		// The shell removes the quotes, and env adds the container's environment.
		words, err := exec.Command("sh", "-c", `printf '%s\n' `+m[2]).Output()
		if err != nil {
			t.Fatal(err)
		}
		command := strings.Split(strings.TrimSpace(string(words)), "\n")
		if said, err = exec.Command(env, inside(m[1], command)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", m[2], err, said)
		}
	}
	if !strings.Contains(string(said), "outcome    committed") {
		t.Errorf("the last command says\n%s", said)
	}
}
