package troubles

import (
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestDiskFillingSaysWhenAndWhy(t *testing.T) {
	got := DiskFilling(&decreev1.StatusResponse{Node: "n2", DiskFree: 12 << 30, HistoryBytes: 40 << 30, DiskLowInSeconds: 9 * 3600})
	want := "At the current rate, the disk of n2 will be full in about 9 hours (12 GiB free, 40 GiB of transaction history)."
	if got.Problem != want {
		t.Errorf("got %q, want %q", got.Problem, want)
	}
}
