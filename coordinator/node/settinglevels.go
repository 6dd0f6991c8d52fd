package node

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
)

// settingLevels lists the settings of a registration that the previous release rejects. Its nodes could not open such
// a participant when they lead.
var settingLevels = []struct {
	setting string
	drivers []string
	level   fsm.Level
}{
	{"accept", []string{"postgres", "mysql", "nats", "kafka", "rabbitmq", "service"}, fsm.LevelSafeDefaults},
	{"isolation", []string{"mysql"}, fsm.LevelSafeDefaults},
}

// checkSettingLevels returns an error that wraps fsm.ErrLevel unless every node knows the settings of r.
func (n *Node) checkSettingLevels(r participants.Registration) error {
	var config map[string]json.RawMessage
	_ = json.Unmarshal(r.Config, &config) // The driver reports a configuration that is not an object.
	for name := range config {
		for _, s := range settingLevels {
			if err := n.Machine.Level().Require(s.level); err != nil && strings.EqualFold(name, s.setting) && slices.Contains(s.drivers, r.Driver) {
				return n.explainLevel(fmt.Errorf("cannot store the setting %q: %w", s.setting, err))
			}
		}
	}
	return nil
}
