// Package access reads a node's access file, which holds the tokens by which callers are known
// and the limits of what each may ask for. It is read again while it is used.
//
// Each line is for one identity; # begins a comment:
//
//	operator/ada  token=sha256:9f86d081...
//	client/web    token=sha256:2c26b46b... rate=500 burst=1000 in-flight=200
//	client/batch  rate=50                   # known by its certificate
//	client/web    participants=orders,stock:catalogue
//	client/*      participants=             # other clients may use no participant
//
// The file holds a token's SHA-256. That is enough, because a token is 32 random bytes
// ([NewToken]) and not a password: nobody can try them all, and a slow hash would only make
// each call slow. While a token is replaced, an identity has two lines, each with a token.
//
// Limits hold for an identity at each node that it calls. The node's defaults hold for an
// identity without limits of its own.
package access

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/certs"
)

const (
	// rereadEvery is how often the file is read again.
	rereadEvery = 2 * time.Second
	// maxFile bounds it in bytes: some tens of thousands of lines.
	maxFile = 4 << 20
	// tokenBytes is how many random bytes a token has: as many as its hash.
	tokenBytes = sha256.Size
	// tokenPrefix makes tokens recognizable to people and to programs that search for
	// leaked secrets.
	tokenPrefix = "decree_"
	hashPrefix  = "sha256:"
)

// Limits bound what an identity may ask of one node. Zero means no bound.
type Limits struct {
	Rate     float64 // calls a second, a submission of a stream counting as one
	Burst    int     // calls at once after a pause; 0 means a second's
	InFlight int     // calls under way
}

// hash is that of a token.
type hash [sha256.Size]byte

// table is what the file held at one time. It does not change.
type table struct {
	tokens map[hash]certs.Identity
	limits map[certs.Identity]Limits
	grants map[certs.Identity]Grant
}

// File holds the last valid content of an access file. A nil File has no tokens and no limits.
// Its methods may be called concurrently.
type File struct {
	path string // set once
	log  hclog.Logger

	table atomic.Pointer[table]
	// reads counts the changes of the content, so that a caller knows whether an earlier
	// answer still holds.
	reads atomic.Uint64
	stale atomic.Bool

	mu      sync.Mutex
	raw     []byte // guarded by mu
	failure string // guarded by mu
}

// Open reads an access file.
func Open(path string, log hclog.Logger) (*File, error) {
	if log == nil {
		log = hclog.NewNullLogger()
	}
	f := &File{path: path, log: log}
	return f, f.Reload()
}

// Reload reads the file now. After an error, which names every bad line, what was read
// before stays in use.
func (f *File) Reload() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	raw, err := input.ReadFile(f.path, maxFile)
	first := f.table.Load() == nil
	if err == nil && !first && bytes.Equal(raw, f.raw) {
		f.report(nil)
		return nil
	}
	var t *table
	if err == nil {
		if t, err = parse(raw); err != nil {
			err = fmt.Errorf("%s: %w", f.path, err)
		}
	}
	if !first {
		f.report(err)
	}
	if err != nil {
		return err
	}
	f.raw = raw
	f.table.Store(t)
	f.reads.Add(1)
	if !first {
		f.log.Info("reloaded the access file", "file", f.path, "tokens", len(t.tokens), "participant_limits", len(t.grants))
	}
	return nil
}

// report logs a failure once, and its end.
func (f *File) report(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	switch {
	case text == f.failure:
	case err != nil:
		f.log.Warn("cannot reload the access file; keeping the previous version", "error", err)
	default:
		f.log.Info("the access file is readable again", "file", f.path)
	}
	f.failure = text
	f.stale.Store(err != nil)
}

// Stale reports whether the last reload failed, so that an earlier version of the file applies.
func (f *File) Stale() bool { return f != nil && f.stale.Load() }

// Watch reads the file again every few seconds until ctx ends.
func (f *File) Watch(ctx context.Context) {
	tick := time.NewTicker(rereadEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f.Reload()
		case <-ctx.Done():
			return
		}
	}
}

// Identify returns the identity that a token is for.
func (f *File) Identify(token string) (certs.Identity, bool) {
	if f == nil {
		return certs.Identity{}, false
	}
	who, ok := f.table.Load().tokens[sha256.Sum256([]byte(token))]
	return who, ok
}

// Limits returns an identity's own limits; false where it has none.
func (f *File) Limits(who certs.Identity) (Limits, bool) {
	if f == nil {
		return Limits{}, false
	}
	l, ok := f.table.Load().limits[who]
	return l, ok
}

// Reads returns a number that changes whenever the content does.
func (f *File) Reads() uint64 {
	if f == nil {
		return 0
	}
	return f.reads.Load()
}

// NewToken makes a token, and its line for the access file, without a line end.
func NewToken(who certs.Identity) (token, line string) {
	secret := make([]byte, tokenBytes)
	rand.Read(secret)
	token = tokenPrefix + base64.RawURLEncoding.EncodeToString(secret)
	sum := sha256.Sum256([]byte(token))
	return token, who.String() + " token=" + hashPrefix + hex.EncodeToString(sum[:])
}

// parse reads all lines, and reports everything that is wrong. It quotes no values, in case
// somebody wrote a token in place of its hash.
func parse(raw []byte) (*table, error) {
	t := &table{tokens: map[hash]certs.Identity{}, limits: map[certs.Identity]Limits{}, grants: map[certs.Identity]Grant{}}
	var problems []error
	number := 0
	for line := range strings.Lines(string(raw)) {
		number++
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if err := t.add(fields); err != nil {
			problems = append(problems, fmt.Errorf("line %d: %w", number, err))
		}
	}
	return t, errors.Join(problems...)
}

// add adds one line.
func (t *table) add(fields []string) error {
	who, err := certs.Parse(fields[0])
	if who == otherClients {
		if len(fields) != 2 || !strings.HasPrefix(fields[1], "participants=") {
			return errOtherClients
		}
	} else if err != nil {
		return errors.New(strings.ReplaceAll(err.Error(), "\n", "; ")) // Each line of the result is one mistake.
	}
	var limits Limits
	limited, seen := false, map[string]bool{}
	for _, field := range fields[1:] {
		name, value, _ := strings.Cut(field, "=")
		if seen[name] {
			return fmt.Errorf("duplicate setting %.20s", name)
		}
		seen[name] = true
		var err error
		switch name {
		case "token":
			err = t.addToken(who, value)
		case "participants":
			err = t.addGrant(who, field)
		case "rate":
			limits.Rate, err = positive(value)
		case "burst":
			limits.Burst, err = count(value)
		case "in-flight":
			limits.InFlight, err = count(value)
		default:
			err = errors.New("unknown setting; expected token=, participants=, rate=, burst= or in-flight=")
		}
		if err != nil {
			return fmt.Errorf("%.20s: %w", name, err)
		}
		limited = limited || name != "token" && name != "participants"
	}
	if seen["token"] && seen["participants"] {
		return errGrantBesideToken
	}
	if !limited {
		return nil
	}
	if limits.Burst > 0 && limits.Rate == 0 {
		return errors.New("burst: requires rate")
	}
	if _, twice := t.limits[who]; twice {
		return fmt.Errorf("limits for %s are already set on another line", who)
	}
	t.limits[who] = limits
	return nil
}

func (t *table) addToken(who certs.Identity, value string) error {
	digits, ok := strings.CutPrefix(value, hashPrefix)
	sum, err := hex.DecodeString(digits)
	if !ok || err != nil || len(sum) != sha256.Size {
		return errors.New("expected the token's hash (sha256: followed by 64 hexadecimal digits), not the token itself")
	}
	if who.Role == certs.Node {
		return errors.New("nodes must authenticate with a certificate, not a token")
	}
	h := hash(sum)
	if other, twice := t.tokens[h]; twice {
		return fmt.Errorf("already assigned to %s", other)
	}
	t.tokens[h] = who
	return nil
}

func positive(s string) (float64, error) {
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || !(f > 0) || f > 1e9 {
		return 0, errors.New("must be a positive number of calls per second")
	}
	return f, nil
}

func count(s string) (int, error) {
	n, err := strconv.ParseUint(s, 10, 31)
	if err != nil || n == 0 {
		return 0, errors.New("must be a positive integer")
	}
	return int(n), nil
}
