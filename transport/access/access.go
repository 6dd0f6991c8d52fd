// Package access loads a node's access file, which holds callers' tokens and limits. The file is
// reloaded while the node runs.
//
// Each line configures one identity, and # starts a comment:
//
//	operator/ada  token=sha256:9f86d081...
//	client/web    token=sha256:2c26b46b... rate=500 burst=1000 in-flight=200
//	client/batch  rate=50                   # identified by its certificate
//	client/web    participants=orders,stock:catalogue max-timeout=30s
//	reader/shop   participants=orders
//	client/*      participants=             # other clients may use no participant
//
// A file that limits any identity to some participants must have participants= for client/*.
//
// The file stores the SHA-256 of each token. A token is 32 random bytes ([NewToken]) and cannot be
// found by brute force, so a password hash would only slow down every call. To rotate a token, give
// the identity two lines, each with one token.
//
// Each node enforces the limits separately. An identity without its own limits gets the node's
// defaults.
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
	"slices"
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
	// maxFile limits the file's size in bytes. It allows tens of thousands of lines.
	maxFile = 4 << 20
	// tokenBytes is the number of random bytes in a token, which matches the size of its hash.
	tokenBytes = sha256.Size
	// tokenPrefix makes tokens recognizable to people and to programs that search for
	// leaked secrets.
	tokenPrefix = "decree_"
	hashPrefix  = "sha256:"
)

// Limits restricts an identity's calls to one node. Zero means unlimited.
type Limits struct {
	Rate     float64 // calls per second; each submission on a stream counts as one
	Burst    int     // the size of the token bucket; 0 means one second at Rate
	InFlight int     // concurrent calls
}

// hash is the SHA-256 of a token.
type hash [sha256.Size]byte

// table is one parsed version of the file. It is immutable.
type table struct {
	tokens      map[hash]certs.Identity
	limits      map[certs.Identity]Limits
	grants      map[certs.Identity]Grant
	maxTimeouts map[certs.Identity]time.Duration
}

// File holds the last valid content of an access file. A nil File has no tokens and no limits.
// Its methods may be called concurrently.
type File struct {
	path string // set once
	log  hclog.Logger

	table atomic.Pointer[table]
	// reads counts the versions loaded, so that callers can detect when a cached result is stale.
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

// Reload reads the file immediately. On failure, the previous version stays in use and the error
// lists every invalid line.
func (f *File) Reload() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	raw, err := input.ReadFile(f.path, maxFile)
	first := f.table.Load() == nil
	if err == nil && !first && bytes.Equal(raw, f.raw) {
		f.report(nil)
		return nil
	}
	if err == nil && isBlank(raw) {
		err = fmt.Errorf("%s is empty, which would leave every client unlimited: to have no tokens and no limits on purpose, put a comment in it", f.path)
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

// isBlank reports whether a file has not even a comment, like one that is being written in place.
func isBlank(raw []byte) bool { return len(bytes.TrimSpace(input.Lines(raw))) == 0 }

// report logs each new failure once, and logs the recovery.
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

// Limits returns an identity's own limits, or false if it has none.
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

// NewToken generates a token and its line for the access file, without a trailing newline.
func NewToken(who certs.Identity) (token, line string) {
	secret := make([]byte, tokenBytes)
	rand.Read(secret)
	token = tokenPrefix + base64.RawURLEncoding.EncodeToString(secret)
	sum := sha256.Sum256([]byte(token))
	return token, who.String() + " token=" + hashPrefix + hex.EncodeToString(sum[:])
}

// parse parses the file and reports every invalid line. The errors quote no values, in case a line
// has a token instead of its hash.
func parse(raw []byte) (*table, error) {
	t := &table{
		tokens: map[hash]certs.Identity{}, limits: map[certs.Identity]Limits{},
		grants: map[certs.Identity]Grant{}, maxTimeouts: map[certs.Identity]time.Duration{},
	}
	var problems []error
	number := 0
	for line := range strings.Lines(string(input.Lines(raw))) {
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
	// The encoding matters only if a line is invalid. A comment in Latin-1 must not keep a revoked token in use.
	if _, err := input.Text(raw); err != nil && len(problems) > 0 {
		return nil, err
	}
	if len(problems) > 0 {
		return nil, errors.Join(problems...)
	}
	return t, t.checkOtherClients()
}

// add adds one line.
func (t *table) add(fields []string) error {
	who, err := certs.Parse(fields[0])
	if who.Name == wildcard && canBeLimited(who.Role) {
		if len(fields) == 1 || slices.ContainsFunc(fields[1:], func(field string) bool { return !isRestriction(field) }) {
			return fmt.Errorf("%s takes participants= and max-timeout=, and no other setting", who)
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
		case "max-timeout":
			err = t.addMaxTimeout(who, value)
		case "rate":
			limits.Rate, err = positive(value)
		case "burst":
			limits.Burst, err = count(value)
		case "in-flight":
			limits.InFlight, err = count(value)
		default:
			err = errors.New("unknown setting; expected token=, participants=, max-timeout=, rate=, burst= or in-flight=")
		}
		if err != nil {
			return fmt.Errorf("%.20s: %w", name, err)
		}
		limited = limited || name != "token" && !isRestriction(field)
	}
	if seen["token"] && slices.ContainsFunc(fields[1:], isRestriction) {
		return errGrantOnTokenLine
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
