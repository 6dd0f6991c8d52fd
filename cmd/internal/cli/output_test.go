package cli

import (
	"strings"
	"testing"
)

// These tests check that columns align for any content, that colours do not affect widths, and that
// untrusted text cannot select a colour.

func TestTable(t *testing.T) {
	rows := [][]string{
		{"n1", "leader", "7", "ok"},
		{"日本", "catching up", "1234", ""},
		{"é", "", "", "x\x1b[31my"},
	}
	tests := []struct {
		name   string
		tinted bool
		want   string
	}{
		{"plain", false, `
NODE  ROLE         APPLIED  VERSION
n1    leader             7  ok
日本  catching up     1234  -
é     -                  -  x\x1b[31my
`},
		{"in colour", true, `
[1mNODE[0m  [1mROLE[0m         [1mAPPLIED[0m  [1mVERSION[0m
n1    [32mleader[0m             7  ok
日本  [33mcatching up[0m     1234  -
é     -                  -  x\x1b[31my
`},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var b strings.Builder
			p := &Printer{Writer: &b, Coloured: tt.tinted}
			p.Table([]string{"NODE", "ROLE", "APPLIED", "VERSION"}, rows)
			got := strings.ReplaceAll(b.String(), "\x1b", "")
			if want := strings.TrimPrefix(tt.want, "\n"); got != want {
				t.Errorf("got:\n%s\nwant:\n%s", got, want)
			}
		})
	}
}

func TestFieldsInColour(t *testing.T) {
	var b strings.Builder
	p := &Printer{Writer: &b, Coloured: true}
	p.Fields("state", "committing (committed, delivery pending)", "reason", "", "damage", "heuristic-commit")
	want := "state   \x1b[33mcommitting (committed, delivery pending)\x1b[0m\ndamage  \x1b[31mheuristic-commit\x1b[0m\n"
	if got := b.String(); got != want {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

func TestColouring(t *testing.T) {
	t.Setenv("NO_COLOR", "1")
	for when, want := range map[colouring]bool{colourAuto: false, colourNever: false, colourAlways: true, "": false} {
		if got := when.on(&strings.Builder{}); got != want {
			t.Errorf("%q into a file: %v, want %v", when, got, want)
		}
	}
}
