// Package oauth obtains access tokens with the OAuth2 client credentials grant.
package oauth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
)

const (
	// requestTimeout limits a token request whose caller has no earlier deadline.
	requestTimeout = 30 * time.Second
	// From the second failure in a row, the pause between token requests doubles from minPause to maxPause. Payments
	// can resume that much later than the authorization server.
	minPause = 100 * time.Millisecond
	maxPause = 10 * time.Second
)

// Config configures the client credentials grant of RFC 6749.
type Config struct {
	TokenURL     string                 `json:"token_url"`
	ClientID     string                 `json:"client_id"`
	ClientSecret participants.Reference `json:"client_secret"`
	Scopes       []string               `json:"scopes,omitempty"`
	// Params are additional fields of the token request, such as an audience.
	Params map[string]string `json:"params,omitempty"`
	// CredentialsIn is "header" for HTTP Basic authentication, which is the
	// default, or "body" for form fields.
	CredentialsIn string `json:"credentials_in,omitempty"`
}

// Validate reports every problem. Insecure is the registration's setting, which can allow a token
// URL with plain HTTP.
func (o *Config) Validate(insecure *bool) error {
	var problems []error
	server := httpparticipant.Config{URL: o.TokenURL}
	if strings.HasPrefix(o.TokenURL, "http:") {
		server.Insecure = insecure
	}
	if err := server.Validate(); err != nil {
		problems = append(problems, fmt.Errorf("token_%w", err))
	}
	if o.ClientID == "" {
		problems = append(problems, errors.New("client_id: missing"))
	}
	if err := o.ClientSecret.Validate(); err != nil {
		problems = append(problems, fmt.Errorf("client_secret: %w", err))
	}
	if _, ok := o.Params["client_secret"]; ok {
		problems = append(problems, errors.New("params: client_secret would be visible to anyone who can read the registration"))
	}
	if o.CredentialsIn != "" && o.CredentialsIn != "header" && o.CredentialsIn != "body" {
		problems = append(problems, errors.New(`credentials_in: expected "header" or "body"`))
	}
	return errors.Join(problems...)
}

// Source caches an access token. Unlike the sources of package oauth2, it honors the context
// of each call, reads the secret again for each new token, and can drop a token that was revoked.
type Source struct {
	config   Config
	client   *http.Client
	failures *Failures
	held     chan *oauth2.Token // has the cached token or nil, and is empty while a call uses it
}

// NewSource returns a source that sends its requests with client. Sources for the same credentials should
// share their failures.
func NewSource(config Config, client *http.Client, failures *Failures) *Source {
	s := &Source{config: config, client: client, failures: failures, held: make(chan *oauth2.Token, 1)}
	s.held <- nil
	return s
}

// Get returns a valid access token. It requests a new one if the cached one equals rejected. While
// requests are held back, it returns the last failure at once, as a [participants.Throttled] after Retry-After.
func (s *Source) Get(ctx context.Context, rejected string) (_ string, err error) {
	var token *oauth2.Token
	select {
	case token = <-s.held:
		defer func() { s.held <- token }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if !token.Valid() || token.AccessToken == rejected {
		if token, err = s.request(ctx); err != nil {
			return "", fmt.Errorf("get an OAuth2 token: %w", err)
		}
	}
	return token.AccessToken, nil
}

func (s *Source) request(ctx context.Context) (*oauth2.Token, error) {
	if err := s.failures.holdingBack(); err != nil {
		return nil, err
	}
	secret, err := s.config.ClientSecret.Resolve()
	if err != nil {
		return nil, err
	}
	c := clientcredentials.Config{
		TokenURL: s.config.TokenURL, ClientID: s.config.ClientID, ClientSecret: secret, Scopes: s.config.Scopes,
		EndpointParams: url.Values{}, AuthStyle: oauth2.AuthStyleInHeader,
	}
	if s.config.CredentialsIn == "body" {
		c.AuthStyle = oauth2.AuthStyleInParams
	}
	for name, value := range s.config.Params {
		c.EndpointParams.Set(name, value)
	}
	limited, cancel := context.WithTimeout(context.WithValue(ctx, oauth2.HTTPClient, s.client), requestTimeout)
	defer cancel()
	token, err := c.Token(limited)
	if err != nil && ctx.Err() != nil {
		return nil, err // The caller gave up, which says nothing about the server.
	}
	var retryAfter time.Duration
	if refusal, ok := errors.AsType[*oauth2.RetrieveError](err); ok { // its text has the whole body, which may quote the secret
		err = fmt.Errorf("the authorization server answered %d with the error code %.40q", refusal.Response.StatusCode, strings.ReplaceAll(refusal.ErrorCode, secret, "?"))
		retryAfter, _ = httpparticipant.RetryAfter(refusal.Response.Header)
	}
	s.failures.record(err, retryAfter)
	return token, cmp.Or(s.failures.holdingBack(), err)
}

// Failures holds back token requests after they have failed. The zero value is ready to use, and it is safe for
// concurrent use.
type Failures struct {
	mu sync.Mutex
	// Guarded by mu.
	last      error
	next      time.Duration // the pause after the next failure
	notBefore time.Time
	throttled bool // notBefore is from Retry-After
}

// record notes the result of a request.
func (f *Failures) record(err error, retryAfter time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.last = err; err == nil {
		f.next = 0
		return
	}
	f.notBefore, f.throttled = time.Now().Add(max(f.next, retryAfter)), retryAfter > 0
	f.next = min(max(2*f.next, minPause), maxPause)
}

// holdingBack returns the last failure if no request may be sent yet.
func (f *Failures) holdingBack() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch wait := time.Until(f.notBefore); {
	case f.last == nil || wait <= 0:
		return nil
	case f.throttled:
		return &participants.Throttled{Wait: wait, Err: fmt.Errorf("%w, and asked for no requests until %s", f.last, f.notBefore.UTC().Format(time.RFC3339))}
	}
	return f.last
}
