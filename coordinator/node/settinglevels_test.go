package node

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
)

func TestLabelsNeedTheirLevel(t *testing.T) {
	if before, after := (machineView{machineAt(t, fsm.LevelLabels-1)}), (machineView{machineAt(t, fsm.LevelLabels)}); before.AllowsLabels() || !after.AllowsLabels() {
		t.Errorf("labels are allowed below their level: %t, and at it: %t", before.AllowsLabels(), after.AllowsLabels())
	}
}

func TestNewSettingsAreStoredOnlyAfterAnUpgrade(t *testing.T) {
	mixed, upgraded := &Node{Machine: machineAt(t, fsm.Baseline), levelBlocked: new(atomic.Pointer[error])}, &Node{Machine: machineAt(t, fsm.LevelSafeDefaults)}
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			driver, config string
			before         error
		}{
			{"xa", `{"accept": ["nontransactional-table"]}`, fsm.ErrLevel},
			{"xa", `{"missing": "committed"}`, nil},
			{"mysql", `{"Isolation": "read committed"}`, fsm.ErrLevel},
			{"postgres", `{"isolation": "serializable"}`, nil},
		} {
			r := participants.Registration{Driver: c.driver, Config: []byte(c.config)}
			if before, after := mixed.checkSettingLevels(t.Context(), r), upgraded.checkSettingLevels(t.Context(), r); !errors.Is(before, c.before) || after != nil {
				t.Errorf("%s %s: during the upgrade: %v, and after it: %v", c.driver, c.config, before, after)
			}
		}
	})
}

func TestBatchesBecomeTheDefaultOnlyAfterAnUpgrade(t *testing.T) {
	mixed, upgraded := machineView{machineAt(t, fsm.Baseline)}, machineView{machineAt(t, fsm.LevelSafeDefaults)}
	for _, c := range []struct {
		driver, config string
		before         bool
	}{
		{"postgres", `{"catalogue": {"pay": {"sql": "SELECT", "batch": true}}}`, true},
		{"postgres", `{"catalogue": {"pay": {"sql": "SELECT"}}}`, false},
		{"mysql", `{"catalogue": {"pay": {"sql": "SELECT", "batch": true}}}`, false},
	} {
		r := participants.Registration{Driver: c.driver, Config: []byte(c.config)}
		if before, after := mixed.AllowsBatches(r), upgraded.AllowsBatches(r); before != c.before || !after {
			t.Errorf("%s %s: batches are allowed during the upgrade: %t, and after it: %t", c.driver, c.config, before, after)
		}
	}
}
