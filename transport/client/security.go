package client

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/certs"
)

// Security configures TLS and how the caller authenticates, with either a certificate or a
// token. Any non-zero Security enables TLS 1.3. The client reloads the files while it
// runs, so you can rotate them without downtime. If the new files cannot be read, it keeps
// using the previous ones.
type Security struct {
	// CA holds the cluster's CA certificates, as the path of a PEM file or as PEM text. If it is
	// empty, the system's roots are used.
	CA string
	// Certificate and Key identify the caller. Each is the path of a PEM file, or PEM text.
	Certificate, Key string
	// Token is a bearer token to use instead of a certificate. Alternatively, TokenFile is
	// the path of a file that contains the token.
	Token, TokenFile string
}

// tokenReread is how long the contents of a token file are cached.
const tokenReread = 2 * time.Second

// dialOptions returns the credentials for TLS connections.
func (s Security) dialOptions() ([]grpc.DialOption, error) {
	if s.Token != "" && s.TokenFile != "" {
		return nil, errors.New("decree: set either a token or a token file, not both")
	}
	source, err := certs.Open(certs.Files{CA: s.CA, Certificate: s.Certificate, Key: s.Key}, nil)
	if err != nil {
		return nil, fmt.Errorf("decree: %w", err)
	}
	options := []grpc.DialOption{grpc.WithTransportCredentials(source.DialGRPC())}
	if s.Token == "" && s.TokenFile == "" {
		return options, nil
	}
	bearer := &bearer{token: strings.TrimSpace(s.Token), file: s.TokenFile}
	if _, err := bearer.read(); err != nil {
		return nil, err
	}
	return append(options, grpc.WithPerRPCCredentials(bearer)), nil
}

// bearer sends a token with each call.
type bearer struct {
	file string // set once; empty if the token was given directly

	mu    sync.Mutex
	token string    // guarded by mu
	at    time.Time // when it was read; guarded by mu
}

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (b *bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := b.read()
	return map[string]string{"authorization": "Bearer " + token}, err
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (*bearer) RequireTransportSecurity() bool { return true }

func (b *bearer) read() (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.file != "" && time.Since(b.at) > tokenReread {
		content, err := os.ReadFile(b.file)
		token := strings.TrimSpace(string(input.Unmark(content)))
		if err == nil && token != "" {
			b.token, b.at = token, time.Now()
		} else if b.token == "" {
			return "", fmt.Errorf("decree: token file %s: %w", b.file, errors.Join(err, errNoToken))
		}
	}
	return b.token, nil
}

var errNoToken = errors.New("the file contains no token")
