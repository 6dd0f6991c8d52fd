// Package operatortoken keeps other accounts of a machine from administering a node that has no TLS.
//
// A node generates a token in a file that only its account can read, and all nodes of the account
// share that file. A client of the same account finds the file, but does not send the token, because
// another account could be listening on the port. Instead, the node's refusal carries a challenge
// that changes with each start, and the client repeats the call with a [Proof] for that challenge and
// the address that it is connected to. The recipient of a proof cannot use it at another address,
// or at a node that later starts on the same one.
package operatortoken

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const (
	// Env is the variable in which a user can give a client the token itself.
	Env = "DECREE_OPERATOR_TOKEN"
	// ChallengeKey is the key of the challenge in the ErrorInfo metadata of a refusal.
	ChallengeKey = "challenge"

	fileName = "operator-token"
	// serviceDir is the data directory of the packages and the image. Their accounts have no other
	// place to write to, and root can find the token there.
	serviceDir = "/var/lib/decree"
	// minLength rejects a file that was truncated, or a token that could be guessed from a proof.
	minLength = 26
)

// File is the path of a token file.
type File string

// Open returns the token file of a node with the given data directory, and creates it if necessary.
func Open(dataDir string) (File, error) {
	own := File(filepath.Join(dataDir, fileName))
	if filepath.Clean(dataDir) != serviceDir {
		for _, dir := range accountDirs() {
			f := File(filepath.Join(dir, fileName))
			if os.MkdirAll(dir, 0o700) != nil || !isOwnDir(dir) {
				continue
			}
			// Only a file that cannot be created is skipped, because clients would use an existing one.
			if _, err := f.Token(); !errors.Is(err, errCannotCreate) {
				return f, err
			}
		}
	}
	_, err := own.Token()
	return own, err
}

// accountDirs returns the directories in which an account's nodes keep their token, best first.
func accountDirs() (dirs []string) {
	if base := os.Getenv("XDG_CONFIG_HOME"); filepath.IsAbs(base) {
		dirs = append(dirs, filepath.Join(base, "decree"))
	} else if home, err := os.UserHomeDir(); err == nil && isOwnDir(home+string(filepath.Separator)) { // It may be a link.
		dirs = append(dirs, filepath.Join(home, ".config", "decree"))
	}
	return append(dirs, filepath.Join(os.TempDir(), fmt.Sprintf("decree-%d", os.Geteuid())))
}

// isOwnDir reports whether dir belongs to this account. Anyone can take a name in the temporary directory first.
func isOwnDir(dir string) bool {
	info, err := os.Lstat(dir)
	return err == nil && info.IsDir() && isOwn(info)
}

// Find returns the tokens of the nodes that this account can administer on this machine.
func Find() (tokens []string) {
	dirs := []string{serviceDir}
	if dir := os.Getenv("DECREE_DATA_DIR"); dir != "" {
		dirs = append(dirs, dir)
	}
	for _, dir := range accountDirs() {
		if isOwnDir(dir) {
			dirs = append(dirs, dir)
		}
	}
	for _, dir := range dirs {
		if token, err := File(filepath.Join(dir, fileName)).read(); err == nil {
			tokens = append(tokens, token)
		}
	}
	return tokens
}

var errCannotCreate = errors.New("cannot create the operator token")

// Token reads the file, or generates a token if there is none. Deleting the file therefore replaces
// the token for all nodes that share it.
func (f File) Token() (string, error) {
	token, err := f.read()
	if errors.Is(err, fs.ErrNotExist) {
		if err := f.create(); err != nil {
			return "", fmt.Errorf("%w: %w", errCannotCreate, err)
		}
		token, err = f.read()
	}
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(string(f)); err != nil || !isOwn(info) || !isPrivate(info) {
		return "", fmt.Errorf("other accounts may know the operator token in %s: delete the file, and the node generates a new one", f)
	}
	return token, nil
}

func (f File) read() (string, error) {
	content, err := os.ReadFile(string(f))
	if err != nil {
		return "", fmt.Errorf("read the operator token: %w", err)
	}
	token := strings.TrimSpace(string(content))
	if len(token) < minLength {
		return "", fmt.Errorf("the operator token in %s has fewer than %d characters: delete the file, and the node generates a new one", f, minLength)
	}
	return token, nil
}

// create links a complete file into place, so that nodes that start together agree on one token.
func (f File) create() error {
	dir := filepath.Dir(string(f))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	temporary, err := os.CreateTemp(dir, fileName+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(temporary.Name())
	_, err = temporary.WriteString("decree_" + rand.Text() + "\n")
	if err := errors.Join(err, temporary.Sync(), temporary.Close()); err != nil {
		return err
	}
	if err := os.Link(temporary.Name(), string(f)); err == nil || errors.Is(err, fs.ErrExist) {
		return nil
	}
	return os.Rename(temporary.Name(), string(f)) // Some file systems have no links.
}

// Proof returns a bearer token that is valid only at the node that issued the challenge, and only
// for calls that arrive at address, which has the form IP:port.
func Proof(token, challenge, address string) string {
	mac := hmac.New(sha256.New, []byte(token))
	fmt.Fprintf(mac, "%q %q", challenge, address)
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}
