package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/transport/client"
)

// maxInput bounds a file that a command reads. A transaction may carry 1 MiB by
// default, and base64 and JSON quoting add to that.
const maxInput = 16 << 20

// ReadArgument returns the argument itself, the content of the file for @FILE, or standard input
// for @-.
func (e *Env) ReadArgument(argument string) ([]byte, error) {
	path, isFile := strings.CutPrefix(argument, "@")
	if !isFile {
		return []byte(argument), nil
	}
	return e.ReadFile(path)
}

// ReadFile reads a file of at most 16 MiB, or standard input if path is "-".
func (e *Env) ReadFile(path string) ([]byte, error) {
	in := e.Stdin
	if path != "-" {
		path, err := config.Path(path) // Shells do not expand a ~ that follows an @.
		if err != nil {
			return nil, err
		}
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		in = file
	}
	content, err := io.ReadAll(io.LimitReader(in, maxInput+1))
	if err != nil {
		return nil, err
	}
	if len(content) > maxInput {
		return nil, fmt.Errorf("%s: larger than %d bytes", path, maxInput)
	}
	return content, nil
}

// ExplainQuotes adds advice to a JSON syntax error if a shell seems to have removed the quotes from
// text. The prefix is the part of the argument before the JSON.
func ExplainQuotes(err error, text, prefix string) error {
	if !unquoted(text) {
		return err
	}
	return fmt.Errorf("%w: the shell removed the double quotes; use single quotes, as in '%s{...}', or read the JSON from a file with %s@FILE", err, prefix, prefix)
}

// unquoted reports whether text looks like JSON from which a shell has removed the double quotes.
func unquoted(text string) bool {
	return (strings.HasPrefix(text, "{") || strings.HasPrefix(text, "[")) && !strings.ContainsAny(text, "\"'“”„«»")
}

// WaitFlag is a client.Wait as a flag value.
type WaitFlag client.Wait

// WaitValues are the values of WaitFlag.
var WaitValues = []string{"delivery", "decision"} // in the order of client.Wait

func (w *WaitFlag) String() string { return WaitValues[*w] }
func (w *WaitFlag) Type() string   { return "wait" }

func (w *WaitFlag) Set(s string) error {
	for i, name := range WaitValues {
		if s == name || s == "WAIT_"+strings.ToUpper(name) {
			*w = WaitFlag(i)
			return nil
		}
	}
	return errors.New("must be delivery or decision")
}

// Confirm asks the user to type word, unless yes is set. Any other input is a usage error.
func (e *Env) Confirm(yes bool, word string) error {
	if yes {
		return nil
	}
	fmt.Fprintf(e.Stderr, "Type %s to continue: ", Escape(word))
	line, _ := bufio.NewReader(e.Stdin).ReadString('\n') // After an error, the check below decides.
	if strings.TrimSpace(line) != word {
		return Usagef("nothing was changed because you did not type %q (--yes skips the confirmation)", word)
	}
	return nil
}
