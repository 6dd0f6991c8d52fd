package httpparticipant

import (
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/loopback"
)

const (
	// defaultConnections equals the coordinator's default limit on concurrent prepares for one
	// participant, so that no prepare waits for a connection.
	defaultConnections = 256
	// maxConnections keeps one participant from taking all of a node's sockets.
	maxConnections = 1024
	// maxURL limits the length of the URL, which is replicated and displayed.
	maxURL = 2048
)

// Config is the JSON configuration of an HTTP participant. For example:
//
//	{"url": "https://orders.internal/decree", "token": "file:/run/secrets/orders"}
//
// The configuration is replicated and displayed, so it contains only references
// to secrets and local files. Each node resolves them itself and reloads them
// while it runs, so they can be rotated without downtime.
type Config struct {
	// URL is the base URL of the service. The name of each operation is
	// appended to its path. It must not have user information, a query or a
	// fragment, because it appears in errors.
	URL string `json:"url"`
	// Insecure allows plain HTTP. By default, plain HTTP is allowed only for a
	// loopback host, so traffic is never sent over a network unencrypted by
	// accident.
	Insecure *bool `json:"insecure,omitempty"`
	// Token refers to the bearer token that is sent with every request.
	Token participants.Reference `json:"token,omitempty"`
	// CA refers to the PEM certificates of the authorities that are trusted to
	// sign the service's certificate. The default is the system's roots.
	CA participants.Reference `json:"ca,omitempty"`
	// Certificate and Key refer to the PEM client certificate and key that the
	// node presents to the service. By default it presents none.
	Certificate participants.Reference `json:"certificate,omitempty"`
	Key         participants.Reference `json:"key,omitempty"`
	// ServerName is the name to verify in the service's certificate, if it
	// differs from the host in URL.
	ServerName string `json:"server_name,omitempty"`
	// MaxConnections limits the connections used for prepares. The same limit
	// applies separately to all other calls. The default is 256.
	MaxConnections int `json:"max_connections,omitempty"`
	// ProxyFromEnvironment enables the proxy that HTTPS_PROXY, HTTP_PROXY and
	// NO_PROXY configure on the node. They are ignored by default, so that a
	// proxy set up for another purpose does not see transaction data.
	ProxyFromEnvironment bool `json:"proxy_from_environment,omitempty"`
}

// parseConfig parses and validates a configuration, and reports every problem. It rejects unknown
// fields and trailing data.
func parseConfig(raw []byte) (Config, error) {
	var c Config
	if err := input.Decode(raw, &c); err != nil {
		return Config{}, fmt.Errorf("config: %w; expected an object such as {\"url\": \"https://orders.internal/decree\"}", err)
	}
	return c, c.Validate()
}

// Validate reports every problem with c.
func (c Config) Validate() error {
	var problems []error
	u, err := c.parseURL()
	if err != nil {
		problems = append(problems, fmt.Errorf("url: %w", err))
	} else {
		problems = append(problems, c.checkSecurity(u)...)
	}
	if c.Token != "" {
		if err := c.Token.Validate(); err != nil {
			problems = append(problems, fmt.Errorf("token: %w", err))
		}
	}
	problems = append(problems, c.references().Validate()...)
	if c.MaxConnections < 0 || c.MaxConnections > maxConnections {
		problems = append(problems, fmt.Errorf("max_connections: %d is out of range; it must be 1 to %d", c.MaxConnections, maxConnections))
	}
	return errors.Join(problems...)
}

// parseURL checks the URL. Its errors do not quote it, since it may hold a password or a token.
func (c Config) parseURL() (*url.URL, error) {
	if c.URL == "" {
		return nil, errors.New("missing; expected a URL such as https://orders.internal/decree")
	}
	u, err := url.Parse(c.URL)
	if err != nil || len(c.URL) > maxURL {
		return nil, fmt.Errorf("must be a valid URL of at most %d bytes", maxURL)
	}
	var problems []error
	if u.Scheme != "https" && u.Scheme != "http" || u.Opaque != "" {
		problems = append(problems, errors.New("expected https://HOST/PATH"))
	}
	if u.Hostname() == "" {
		problems = append(problems, errors.New("the host is missing"))
	}
	if port := u.Port(); port != "" || strings.HasSuffix(u.Host, ":") {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			problems = append(problems, errors.New("the port must be 1 to 65535"))
		}
	}
	if u.User != nil {
		problems = append(problems, errors.New("must not contain a user or password, because registrations are not secret: use token"))
	}
	if u.RawQuery != "" || u.ForceQuery || u.Fragment != "" {
		problems = append(problems, errors.New("must not have a query or a fragment, because operation names are appended to it"))
	}
	return u, errors.Join(problems...)
}

// checkSecurity reports settings that contradict the URL's scheme.
func (c Config) checkSecurity(u *url.URL) []error {
	var problems []error
	if u.Scheme == "https" {
		if c.Insecure != nil && *c.Insecure {
			problems = append(problems, errors.New("insecure: cannot be used with https"))
		}
		return problems
	}
	if !c.insecure(u) {
		problems = append(problems, errors.New("url: plain http to a remote host is unencrypted: use https, or set \"insecure\": true"))
	}
	for name, set := range map[string]bool{
		"ca": c.CA != "", "certificate": c.Certificate != "", "server_name": c.ServerName != "",
	} {
		if set {
			problems = append(problems, fmt.Errorf("%s: cannot be used with a plain-text connection", name))
		}
	}
	return problems
}

// insecure returns Insecure, or its default if it is not set.
func (c Config) insecure(u *url.URL) bool {
	if c.Insecure != nil {
		return *c.Insecure
	}
	return loopback.Only(u.Hostname())
}

// exposesToken reports whether a token crosses a network in the clear.
func (c Config) exposesToken() bool {
	u, err := c.parseURL()
	return err == nil && c.Token != "" && u.Scheme == "http" && !loopback.Only(u.Hostname())
}

// connections returns MaxConnections, or its default if it is not set.
func (c Config) connections() int {
	if c.MaxConnections == 0 {
		return defaultConnections
	}
	return c.MaxConnections
}
