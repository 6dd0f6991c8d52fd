package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/decree-tx/decree/transport/client"
)

// startDecree runs a cluster until the test ends, registers the participants
// in a YAML file, and returns a client. The decree command must be on the PATH.
func startDecree(t *testing.T, participantsFile string) *client.Client {
	t.Helper()
	dev := exec.CommandContext(t.Context(), "decree", "dev", "--port", "0", "-o", "json")
	dev.Cancel = func() error { return dev.Process.Signal(os.Interrupt) }
	dev.Stderr = t.Output()
	stdout, err := dev.StdoutPipe()
	if err == nil {
		err = dev.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dev.Wait() })

	var ready struct{ Nodes []struct{ GRPC string } }
	if err := json.NewDecoder(stdout).Decode(&ready); err != nil {
		t.Fatalf("decree dev did not start: %v", err)
	}
	var endpoints []string
	for _, node := range ready.Nodes {
		endpoints = append(endpoints, node.GRPC)
	}
	apply := exec.CommandContext(t.Context(), "decree", "participant", "apply",
		"-f", participantsFile, "--endpoints", strings.Join(endpoints, ","))
	if output, err := apply.CombinedOutput(); err != nil {
		t.Fatalf("decree participant apply: %v\n%s", err, output)
	}
	c, err := client.New(client.Config{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
