package main

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/commands"
)

// Renaming a command must not silently turn off its thread tuning.
func TestServingCommandsExist(t *testing.T) {
	root := commands.NewRoot()
	for _, name := range serving {
		if cmd, _, err := root.Find(strings.Fields(name)); err != nil || cmd.CommandPath() != "decree "+name {
			t.Errorf("decree %s: found %q, %v", name, cmd.CommandPath(), err)
		}
	}
	if serves([]string{"participant", "kvs"}) || serves([]string{"participant", "put"}) || serves(nil) {
		t.Error("serves returned true for a short-lived command")
	}
}
