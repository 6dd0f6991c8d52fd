package certs

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/input"
)

const (
	// rereadEvery is the reload interval, regardless of the number of handshakes. New certificates
	// take effect within seconds.
	rereadEvery = 2 * time.Second
	// openTries and openPause bound the wait for a matching certificate and key. During a rotation,
	// one file is replaced before the other.
	openTries = 10
	openPause = 50 * time.Millisecond
	// maxFile limits a file's size in bytes. It is large enough for a CA bundle.
	maxFile = 1 << 20
)

// Files holds the paths of the PEM files for a certificate, its key and the CAs. For [Open], a
// field may also hold the PEM text itself.
type Files struct {
	// CA holds the CA certificates that verify peers. During a CA rotation it holds both the old
	// and the new one. A client may leave it empty to use the system's roots.
	CA string
	// Certificate and Key identify this process. The certificate file also holds any intermediate
	// certificates. Both are empty for a client that uses a token.
	Certificate string
	Key         string
}

// IsPEM reports whether a setting holds PEM text instead of a path. Such a value can be a private
// key, so it must not appear in any output.
func IsPEM(setting string) bool { return strings.Contains(setting, "-----BEGIN") }

// Source holds the last valid contents of Files. If the files are unreadable or do not match, it
// keeps the previous contents, because a rotation replaces them one at a time. It is safe for
// concurrent use.
type Source struct {
	// set once
	files Files     // with a description in place of any PEM text
	text  [3][]byte // the PEM text of each field of files, or nil for a path
	log   hclog.Logger
	check func(*contents) error // additional validation of new contents

	current atomic.Pointer[contents]

	mu      sync.Mutex
	readAt  time.Time // guarded by mu
	raw     [3][]byte // the bytes from which current was parsed; guarded by mu
	failure string    // the last failure, "" if there was none; guarded by mu
}

// contents is one parsed version of the files. It is immutable.
type contents struct {
	authorities []*x509.Certificate
	pool        *x509.CertPool    // nil means the system's roots
	pair        []tls.Certificate // one, or none
}

// Open reads the files of a client or a participant.
func Open(files Files, log hclog.Logger) (*Source, error) {
	return open(files, log, func(*contents) error { return nil })
}

// OpenNode reads the files of a node. All three are required, and the certificate must have the
// node role and be signed by one of the CAs.
func OpenNode(files Files, log hclog.Logger) (*Source, error) {
	if files.CA == "" || files.Certificate == "" {
		return nil, errors.New("a node needs a certificate, its key and a CA certificate")
	}
	if IsPEM(files.CA) || IsPEM(files.Certificate) || IsPEM(files.Key) {
		return nil, errors.New("a node needs the paths of PEM files, not PEM text, so that it can reload them")
	}
	return open(files, log, checkNode)
}

func checkNode(h *contents) error {
	leaf := h.pair[0].Leaf
	who, err := Of(leaf)
	if err != nil {
		return err
	}
	if who.Role != Node {
		return fmt.Errorf("the certificate belongs to %s, not to a node", who)
	}
	err = verify(h.pool, append([]*x509.Certificate{leaf}, intermediates(h.pair[0])...), x509.ExtKeyUsageServerAuth)
	if err != nil {
		return fmt.Errorf("not a valid server certificate for any CA in the node's CA file: %w", err)
	}
	return nil
}

func intermediates(pair tls.Certificate) (chain []*x509.Certificate) {
	for _, der := range pair.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, c)
		}
	}
	return chain
}

func open(files Files, log hclog.Logger, check func(*contents) error) (*Source, error) {
	if log == nil {
		log = hclog.NewNullLogger()
	}
	if (files.Certificate == "") != (files.Key == "") {
		return nil, errors.New("the certificate and key must be set together")
	}
	s := &Source{files: files, log: log, check: check}
	for i, setting := range []*string{&s.files.CA, &s.files.Certificate, &s.files.Key} {
		if IsPEM(*setting) {
			s.text[i], *setting = bytes.TrimSpace(input.Unmark([]byte(*setting))), "(PEM text)"
		}
	}
	err := s.Reload()
	for tries := 0; tries < openTries && errors.As(err, new(mismatchError)); tries++ {
		time.Sleep(openPause)
		err = s.Reload()
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Reload reads the files immediately. On failure, the previous contents stay in use.
func (s *Source) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reload()
}

// reload is Reload with mu held.
func (s *Source) reload() error {
	s.readAt = time.Now()
	raw, err := s.read()
	if err == nil && s.current.Load() != nil && slices.EqualFunc(raw[:], s.raw[:], bytes.Equal) {
		s.report(nil)
		return nil
	}
	var h *contents
	if err == nil {
		if h, err = s.files.parse(raw); err == nil {
			err = s.check(h)
		}
		if err != nil && h != nil {
			err = fmt.Errorf("%s: %w", s.files.Certificate, err)
		}
	}
	if first := s.current.Load() == nil; !first {
		s.report(err)
	}
	if err != nil {
		return err
	}
	if s.current.Swap(h) != nil {
		s.log.Info("reloaded the certificates", "certificate", s.files.Certificate, "ca", s.files.CA, "expires", h.expires())
	}
	s.raw = raw
	return nil
}

// report logs each new failure once, and logs the recovery.
func (s *Source) report(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	switch {
	case text == s.failure:
	case err != nil:
		s.log.Warn("cannot reload the certificates; keeping the previous ones", "error", err)
	default:
		s.log.Info("the certificates are readable again")
	}
	s.failure = text
}

// Watch reloads the files every few seconds until ctx ends, so that invalid files are logged
// without waiting for a connection. Without Watch, they are reloaded on use.
func (s *Source) Watch(ctx context.Context) {
	tick := time.NewTicker(rereadEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			s.Reload()
		case <-ctx.Done():
			return
		}
	}
}

// reread returns the current contents, after reloading them if rereadEvery has passed.
func (s *Source) reread() *contents {
	if s.mu.TryLock() { // Other callers do not wait for the reload.
		if time.Since(s.readAt) > rereadEvery {
			s.reload()
		}
		s.mu.Unlock()
	}
	return s.current.Load()
}

// Expiry describes when a certificate expires.
type Expiry struct {
	Use     string // "certificate" or "ca"
	Subject string
	Until   time.Time
}

// Expiry returns the expiry of every certificate in use.
func (s *Source) Expiry() []Expiry {
	h := s.current.Load()
	var all []Expiry
	for _, c := range h.pair {
		all = append(all, Expiry{"certificate", c.Leaf.Subject.String(), c.Leaf.NotAfter})
	}
	for _, c := range h.authorities {
		all = append(all, Expiry{"ca", c.Subject.String(), c.NotAfter})
	}
	return all
}

// mismatchError reports that a certificate and a key do not form a valid pair.
type mismatchError struct{ error }

func (u mismatchError) Unwrap() error { return u.error }

// expires returns the expiry time of this process's own certificate, or "" if it has none.
func (h *contents) expires() string {
	if len(h.pair) == 0 {
		return ""
	}
	return h.pair[0].Leaf.NotAfter.UTC().Format(time.RFC3339)
}

func (s *Source) read() (raw [3][]byte, err error) {
	var problems []error
	for i, path := range []string{s.files.CA, s.files.Certificate, s.files.Key} {
		if path == "" || s.text[i] != nil {
			raw[i] = s.text[i]
			continue
		}
		content, err := input.ReadFile(path, maxFile)
		problems = append(problems, err)
		raw[i] = content
	}
	return raw, errors.Join(problems...)
}

// parse parses the files. Its errors name the files and quote nothing from them.
func (f Files) parse(raw [3][]byte) (*contents, error) {
	h := &contents{}
	if f.CA != "" {
		var err error
		if h.authorities, err = parseAuthorities(raw[0]); err != nil {
			return nil, fmt.Errorf("%s: %w", f.CA, err)
		}
		h.pool = x509.NewCertPool()
		for _, c := range h.authorities {
			h.pool.AddCert(c)
		}
	}
	if f.Certificate != "" {
		pair, err := tls.X509KeyPair(input.Lines(raw[1]), input.Lines(raw[2]))
		if err != nil {
			return nil, mismatchError{fmt.Errorf("certificate %s and key %s: %w", f.Certificate, f.Key, err)}
		}
		if now := time.Now(); now.After(pair.Leaf.NotAfter) {
			return nil, fmt.Errorf("%s: expired on %s", f.Certificate, pair.Leaf.NotAfter.UTC().Format(time.RFC3339))
		} else if now.Before(pair.Leaf.NotBefore) {
			return nil, fmt.Errorf("%s: not valid before %s, but this machine's clock says %s", f.Certificate,
				pair.Leaf.NotBefore.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
		}
		h.pair = []tls.Certificate{pair}
	}
	return h, nil
}

// parseAuthorities reads a bundle. A damaged block is an error, because a missing authority
// would be noticed only when it is needed.
func parseAuthorities(bundle []byte) (all []*x509.Certificate, err error) {
	bundle = input.Lines(bundle)
	for {
		var block *pem.Block
		if block, bundle = pem.Decode(bundle); block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			return nil, fmt.Errorf("unexpected %s block in the CA file", block.Type)
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	if len(all) == 0 || len(bytes.TrimSpace(bundle)) > 0 {
		return nil, errors.New("the file must contain only PEM certificates")
	}
	return all, nil
}
