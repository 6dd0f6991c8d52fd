package cli

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// Progress is shown only for commands that take longer than a second.

func TestProgress(t *testing.T) {
	tests := []struct {
		name     string
		terminal bool
		takes    time.Duration
		want     string
	}{
		{"quick, in a log", false, time.Second - 1, ""},
		{"quick, on a terminal", true, time.Second - 1, ""},
		{"slow, in a log", false, 5 * time.Second, "decree: waiting (1s so far)\ndecree: waiting (2s so far)\ndecree: waiting (4s so far)\n"},
		{"slow, on a terminal", true, 1600 * time.Millisecond,
			"\r\x1b[Kwaiting (1s)\r\x1b[Kwaiting (1s).\r\x1b[Kwaiting (1s)..\r\x1b[K"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var told transcript.Buffer
				done := startProgress(&told, tt.terminal, "waiting")
				time.Sleep(tt.takes)
				done()
				if got := told.String(); got != tt.want {
					t.Errorf("got %q\nwant %q", got, tt.want)
				}
			})
		})
	}
}
