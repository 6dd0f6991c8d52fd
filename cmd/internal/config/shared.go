package config

import (
	"cmp"
	"slices"
)

// sharedSettings decide which requests the cluster accepts, where it may connect and how it is backed up while a node leads.
// They should be equal on all nodes. Package node reports retention and max-retained itself.
var sharedSettings = []string{
	"default-timeout", "max-timeout", "prepare-timeout", "delivery-timeout",
	"max-unfinished", "max-unfinished-per-participant", "max-payload", "participant-networks", "auto-admit",
	"backup-to", "backup-interval", "backup-keep", "on-old-backups", "on-lost-log",
}

// Shared returns the values of the settings that should be equal on all nodes, by flag name.
func (c Server) Shared() map[string]string {
	values := map[string]string{}
	for _, s := range c.settings() {
		if slices.Contains(sharedSettings, s.name) {
			values[s.name] = cmp.Or(s.value.show(), "unset")
		}
	}
	return values
}
