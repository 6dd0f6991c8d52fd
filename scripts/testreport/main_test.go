package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const sampleTests = `package sample

import (
	"os"
	"strings"
	"testing"
	"time"
)

var hanging = make(chan struct{})

func TestPass(t *testing.T)  { t.Log("noise") }
func TestFail(t *testing.T)  { t.Error("wrong sum") }
func TestCrash(t *testing.T) { t.Log("last words"); os.Exit(3) }
func TestPanic(t *testing.T) { panic("out of range") }
func TestBuried(t *testing.T) {
	for i := 0; i < 20; i++ {
		t.Run("sub", func(t *testing.T) {
			t.Cleanup(func() { t.Log(strings.Repeat("server log\n", 100)) })
			t.Log(strings.Repeat("long ", 1000))
			t.Fatal("wrong balance")
		})
	}
}
func TestHang(t *testing.T) {
	t.Parallel()
	close(hanging)
	time.Sleep(time.Hour)
}
func TestLast(t *testing.T) { t.Parallel(); <-hanging }
func TestDiff(t *testing.T) { t.Error("got\n1\nwant 2") }
func TestSkip(t *testing.T) {
	t.Run("sub", func(t *testing.T) { t.Skip("groff is missing") })
}
`

// TestRun uses the real go command, so that a change in the format of its events is noticed.
func TestRun(t *testing.T) {
	tier.From(t, tier.CI)
	t.Chdir(t.TempDir())
	t.Setenv("GOFLAGS", "-trimpath -gcflags=all=-dwarf=false") // The caller's -count=1 would disable the cache that one case needs.
	write := func(name, text string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("go.mod", "module "+modulePrefix+"sample\n")
	write("sample_test.go", sampleTests)
	write("broken/broken_test.go", "package broken\n\nvar _ = nowhere\n")

	const skipping = "-run Pass|Skip ."
	ci := options{ci: true}
	tests := []struct {
		name, args, list string
		options          options
		wantOut, wantErr string
	}{
		{"an unlisted skip is shown to a developer", skipping, "", options{}, "SKIP\tsample TestSkip/sub: groff is missing\n", ""},
		{"an unlisted skip fails CI", skipping, "", ci, "2 passed, 0 failed, 1 skipped (1 not listed", "does not allow"},
		{"a cached skip fails CI too", skipping, "", ci, "(cached)", "does not allow"},
		{"a listed skip passes", skipping, "# Reason.\nsam* TestSkip/* is missing", ci, "1 skipped (0 not listed", ""},
		{"the message must match", skipping, "# Reason.\n* * needs root", ci, "1 not listed", "does not allow"},
		{"the test must match", skipping, "# Reason.\n* TestSkip groff", ci, "1 not listed", "does not allow"},
		{"the package must match", skipping, "# Reason.\nsam * groff", ci, "1 not listed", "does not allow"},
		{"a rule needs a reason", skipping, "# Header.\n\n* * groff", ci, "", "line 3: give the reason"},
		{"a rule needs a message", skipping, "# Reason.\n* *", ci, "", "line 2: want a package"},
		{"a failure is shown", "-run Pass|Fail .", "", ci, "wrong sum\n--- FAIL: TestFail", "exit status 1"},
		{"a failure is repeated after long logs", "-run Buried .", "", ci, "failed: sample TestBuried/sub\n", "exit status 1"},
		{"its assertion is repeated", "-run Buried .", "", ci, ": wrong balance\n", "exit status 1"},
		{"further failures are counted", "-run Buried .", "", ci, "failed: 12 more", "exit status 1"},
		{"a message of several lines is repeated", "-run Diff .", "", ci, ": got\n        1\n        want 2\ntests: ", "exit status 1"},
		{"a panic is repeated", "-run Panic .", "", ci, "failed: sample TestPanic\n    panic: out of range", "exit status 1"},
		{"a crash is shown", "-run Pass|Crash .", "", ci, "last words", "exit status 1"},
		{"a timeout after a passed test is repeated", "-timeout 2s -parallel 2 -run Hang|Last .", "", ci, "    panic: test timed out", "exit status 1"},
		{"the test that hangs is named", "-timeout 2s -parallel 2 -run Hang|Last .", "", ci, "unfinished: sample TestHang", "exit status 1"},
		{"a build error is shown", "./broken", "", ci, "undefined: nowhere", "exit status 1"},
		{"running no test fails", "-run Renamed .", "", options{}, "0 passed", "no test ran"},
		{"-v shows everything", "-v -run Pass .", "", ci, "noise", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tt.options.list = filepath.Join(t.TempDir(), "skips.txt")
			write(tt.options.list, tt.list)
			command := strings.Fields("go test -json -vet=off " + tt.args)
			var out strings.Builder
			if tt.wantOut == "(cached)" {
				_ = run(t.Context(), tt.options, command, new(strings.Builder)) // This run only fills the cache.
			}
			err := run(t.Context(), tt.options, command, &out)
			if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
				t.Errorf("error = %v, want %q", err, tt.wantErr)
			}
			lines := strings.SplitAfter(out.String(), "\n")
			if end := strings.Join(lines[max(0, len(lines)-36):], ""); !strings.Contains(end, tt.wantOut) {
				t.Errorf("the end of the output lacks %q:\n%s", tt.wantOut, &out)
			}
			if tt.wantOut != "noise" && strings.Contains(out.String(), "noise") {
				t.Errorf("the output includes the log of a test that passed:\n%s", &out)
			}
		})
	}
}

// cancelOn cancels a context when text is written to it.
type cancelOn struct {
	strings.Builder
	text   string
	cancel context.CancelFunc
}

func (c *cancelOn) Write(p []byte) (int, error) {
	if strings.Contains(string(p), c.text) {
		c.cancel()
	}
	return c.Builder.Write(p)
}

func TestStoppedRunNamesTheRunningTests(t *testing.T) {
	tier.From(t, tier.CI)
	const events = `{"Action":"start","Package":"done"}
{"Action":"pass","Package":"done"}
{"Action":"start","Package":"slow"}
{"Action":"run","Package":"slow","Test":"TestPassed"}
{"Action":"pass","Package":"slow","Test":"TestPassed"}
{"Action":"run","Package":"slow","Test":"TestQueued"}
{"Action":"pause","Package":"slow","Test":"TestQueued"}
{"Action":"run","Package":"slow","Test":"TestHangs"}
no more events`
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out := &cancelOn{text: "no more events", cancel: cancel}
	err := run(ctx, options{list: os.DevNull}, []string{"sh", "-c", `echo "$0"; exec sleep 600`, events}, out)
	if want := "no more events\nunfinished: slow TestHangs\ntests: 1 passed, 0 failed, 0 skipped (0 not listed in /dev/null)\n"; err == nil || out.String() != want {
		t.Errorf("got %v and\n%s\nwant an error and\n%s", err, out, want)
	}
}
