package config

import "testing"

func TestEverySharedSettingHasAValue(t *testing.T) {
	values := Default().Shared()
	for _, name := range sharedSettings {
		if values[name] == "" {
			t.Errorf("%s is missing from %v", name, values)
		}
	}
}
