package troubles

import (
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// LastBackup describes the newest scheduled backup. It returns "" if none are scheduled.
func LastBackup(h *decreev1.Health) string {
	switch b := h.GetBackups(); {
	case b == nil:
		return ""
	case b.GetLastVerified() == nil:
		return "none known"
	default:
		return b.GetLastVerified().AsTime().Format(time.RFC3339)
	}
}

func overdueBackup(h *decreev1.Health) Trouble {
	t := Trouble{
		Kind: "backup", Problem: "The newest verified backup that the leader knows of, from " + LastBackup(h) + ", is too old",
		Lost:   "Transactions are not affected.",
		Remedy: "Run decree doctor on the leader, and fix the store or its credentials; decree retries automatically.",
	}
	if h.GetBackups().GetLastVerified() == nil {
		t.Problem = "The leader knows of no verified backup"
	}
	if err := h.GetBackups().GetError(); err != "" {
		t.Problem += ": " + err
	}
	t.Problem += "."
	return t
}
