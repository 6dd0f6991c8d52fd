package participants

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/decree-tx/decree/participants/input"
)

// Reference refers to a secret without containing it. "env:NAME" refers to an
// environment variable and "file:/PATH" to a file. Registrations are replicated
// and displayed, so they contain only references, which each node resolves
// locally.
type Reference string

// maxSecret is the maximum size of a secret file in bytes. It is enough for a certificate chain,
// and keeps a file that was named by mistake from exhausting memory.
const maxSecret = 64 << 10

var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// Validate returns an error if r is not a well-formed reference. The error
// never includes r, which might be a secret that was entered by mistake.
func (r Reference) Validate() error {
	kind, name, _ := strings.Cut(string(r), ":")
	switch {
	case r == "":
		return errors.New("missing or empty")
	case kind == "env" && envName.MatchString(name), kind == "file" && filepath.IsAbs(name):
		return nil
	case kind == "file":
		return errors.New("the secret file must have an absolute path (file:/PATH), because each node reads its own copy")
	}
	return errors.New("expected a secret reference (env:NAME or file:/PATH), not the secret itself")
}

// Resolve returns the current value of the secret on this node, without
// trailing newlines. It may block to read a file. Errors include the reference
// but never the secret.
func (r Reference) Resolve() (string, error) {
	if err := r.Validate(); err != nil {
		return "", err
	}
	kind, name, _ := strings.Cut(string(r), ":")
	read := readSecretFile
	if kind == "env" {
		read = readSecretVariable
	}
	secret, err := read(name)
	if err != nil {
		return "", fmt.Errorf("secret %s: %w", r, err)
	}
	if secret = strings.TrimRight(secret, "\r\n"); secret == "" {
		return "", fmt.Errorf("secret %s is empty on this node", r)
	}
	return secret, nil
}

func readSecretVariable(name string) (string, error) {
	secret, ok := os.LookupEnv(name)
	if !ok {
		return "", errors.New("the variable is not set on this node")
	}
	return secret, nil
}

func readSecretFile(path string) (string, error) {
	content, err := input.ReadFile(path, maxSecret)
	return string(content), err
}
