package node

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// settingLevels lists the settings of a registration that the previous release rejects. Its nodes could not open such
// a participant when they lead.
var settingLevels = []struct {
	setting string
	drivers []string
	level   fsm.Level
}{
	{"accept", []string{"postgres", "mysql", "nats", "kafka", "rabbitmq", "service", "xa"}, fsm.LevelSafeDefaults},
	{"batch", []string{"postgres", "mysql"}, fsm.LevelSafeDefaults},
	{"isolation", []string{"mysql"}, fsm.LevelSafeDefaults},
}

// levelWait lets a registration succeed while the nodes of a new or upgraded cluster are still starting.
const levelWait = 3 * levelInterval

// checkSettingLevels returns an error that wraps fsm.ErrLevel unless every node knows the settings of r.
func (n *Node) checkSettingLevels(ctx context.Context, r participants.Registration) error {
	var config map[string]json.RawMessage
	_ = json.Unmarshal(r.Config, &config) // The driver reports a configuration that is not an object.
	ctx, cancel := context.WithTimeout(ctx, levelWait)
	defer cancel()
	for name := range config {
		for _, s := range settingLevels {
			if !strings.EqualFold(name, s.setting) || !slices.Contains(s.drivers, r.Driver) {
				continue
			}
			for n.Machine.Level() < s.level && async.Sleep(ctx, levelInterval/20) {
			}
			if err := n.Machine.Level().Require(s.level); err != nil {
				return n.explainLevel(fmt.Errorf("cannot store the setting %q: %w", s.setting, err))
			}
		}
	}
	return nil
}

var optsIntoBatches = regexp.MustCompile(`(?i)"batch"\s*:\s*true`)

// AllowsBatches implements coordinator.View. The previous release expects batches only where a statement asks for them.
func (v machineView) AllowsBatches(r participants.Registration) bool {
	return v.Level() >= fsm.LevelSafeDefaults || r.Driver == "postgres" && optsIntoBatches.Match(r.Config)
}

// AllowsLabels implements coordinator.View.
func (v machineView) AllowsLabels() bool { return v.Level() >= fsm.LevelLabels }
