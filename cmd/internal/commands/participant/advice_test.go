package participant

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
)

// The advice for a rejected registration must be the user's command, quoted for a shell, plus the
// missing flags.
func TestReplaceAdviceIsAValidShellCommand(t *testing.T) {
	typed := []string{"participant", "put", "orders", "--driver", "postgres", "--config", `{"raw_sql": true, "note": "ann's $HOME"}`}
	for _, tt := range []struct{ more, want []string }{
		{nil, []string{"--reason", "why it is gone", "--replace"}},
		{[]string{"--reason=it burnt"}, []string{"--reason=it burnt", "--replace"}},
	} {
		args := append(append([]string{}, typed...), tt.more...)
		advice := replaceAdvice((cli.NewEnv(args, nil, nil, nil)), "orders")
		_, command, _ := strings.Cut(advice, ": ")
		command, _, _ = strings.Cut(command, "\n")
		got, err := exec.Command("sh", "-c", `decree() { printf '%s\n' "$@"; }; `+command).Output()
		want := strings.Join(append(append([]string{}, typed...), tt.want...), "\n") + "\n"
		if err != nil || string(got) != want {
			t.Errorf("%v: a shell reads %q as\n%swant\n%s", err, command, got, want)
		}
	}
}
