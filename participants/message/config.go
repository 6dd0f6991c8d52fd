package message

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback"
	"github.com/decree-tx/decree/participants/remote"
)

const (
	maxServers = 32
	// defaultMaxMessage is the default limit of NATS, and roughly that of Kafka.
	defaultMaxMessage = 1 << 20
	maxMaxMessage     = 64 << 20 // a message is held in memory several times
)

// Config holds the settings that all brokers have in common. For example:
//
//	{"servers": ["broker-1.internal:4222"], "user": "decree", "password": "file:/run/secrets/broker"}
//
// The configuration is replicated and displayed, so it contains only references
// to secrets. Each node resolves them whenever it connects.
type Config struct {
	// Servers lists host:port addresses. The node stays connected to one of
	// them.
	Servers  []string               `json:"servers"`
	User     string                 `json:"user,omitempty"`
	Password participants.Reference `json:"password,omitempty"`
	// Insecure selects plain text (true) or TLS (false). The default is plain
	// text if all servers are on loopback and TLS otherwise, so traffic is
	// never sent over a network unencrypted by default.
	Insecure *bool `json:"insecure,omitempty"`
	// CA refers to the PEM certificates of the authorities that are trusted to
	// sign the servers' certificates. The default is the system's roots.
	// Setting CA enables TLS for loopback servers too.
	CA participants.Reference `json:"ca,omitempty"`
	// Certificate and Key refer to the PEM client certificate and key that the
	// node presents.
	Certificate participants.Reference `json:"certificate,omitempty"`
	Key         participants.Reference `json:"key,omitempty"`
	// ServerName is the name to verify in the servers' certificates, if it
	// differs from the host.
	ServerName string `json:"server_name,omitempty"`
	// MaxMessage is the size in bytes, including headers, of the largest
	// message that the broker accepts. Larger messages are rejected at
	// submission. The default is 1 MiB.
	MaxMessage int `json:"max_message,omitempty"`
	// Accept lists the findings despite which messages are published.
	Accept participants.Accepted `json:"accept,omitempty"`

	found    findings
	networks remote.Networks // the networks that brokers are allowed to be in
}

func (c *Config) validate() (problems []error) {
	if len(c.Servers) == 0 || len(c.Servers) > maxServers {
		problems = append(problems, fmt.Errorf("servers: got %d, expected 1 to %d addresses such as broker-1.internal:4222", len(c.Servers), maxServers))
	}
	for _, server := range c.Servers {
		if err := checkServer(server); err != nil {
			problems = append(problems, fmt.Errorf("servers: %w", err))
		}
	}
	if c.Password != "" {
		if err := c.Password.Validate(); err != nil {
			problems = append(problems, fmt.Errorf("password: %w", err))
		}
	}
	if (c.User == "") != (c.Password == "") {
		problems = append(problems, errors.New("user and password must be set together"))
	}
	if c.insecure() && (c.CA != "" || c.Certificate != "" || c.Key != "" || c.ServerName != "") {
		problems = append(problems, errors.New("ca, certificate, key and server_name cannot be used with a plain-text connection"))
	}
	if c.MaxMessage == 0 {
		c.MaxMessage = defaultMaxMessage
	}
	if c.MaxMessage <= ownHeaders || c.MaxMessage > maxMaxMessage {
		problems = append(problems, fmt.Errorf("max_message: %d is out of range; it must be %d to %d bytes", c.MaxMessage, ownHeaders+1, maxMaxMessage))
	}
	return append(problems, c.references().Validate()...)
}

// checkServer validates a host:port. Its errors omit the value, which may be a URL with a password.
func checkServer(server string) error {
	host, port, err := net.SplitHostPort(server)
	if err != nil || host == "" || len(host) > 253 || slices.ContainsFunc([]byte(host), notInHost) {
		return errors.New("expected host:port, such as broker-1.internal:4222")
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return errors.New("the port must be 1 to 65535")
	}
	return nil
}

func notInHost(b byte) bool {
	return (b < '0' || b > '9') && (b < 'a' || b > 'z') && (b < 'A' || b > 'Z') && b != '-' && b != '.' && b != ':' && b != '_'
}

// insecure returns Insecure, or its default if it is not set.
func (c *Config) insecure() bool {
	if c.Insecure != nil {
		return *c.Insecure
	}
	return c.CA == "" && c.Certificate == "" && !slices.ContainsFunc(c.Servers, func(server string) bool {
		host, _, err := net.SplitHostPort(server)
		return err != nil || !loopback.Only(host)
	})
}

// exposesSecrets reports whether a secret crosses a network in the clear.
func (c *Config) exposesSecrets() bool {
	return c.insecure() && slices.ContainsFunc(c.Servers, func(server string) bool {
		host, _, err := net.SplitHostPort(server)
		return err == nil && !loopback.Only(host)
	})
}

func (c *Config) references() remote.References {
	return remote.References{CA: c.CA, Certificate: c.Certificate, Key: c.Key}
}

// security loads the TLS configuration. It returns nil for plain text.
func (c *Config) security() (*tls.Config, error) {
	if c.insecure() {
		return nil, nil
	}
	pem, err := c.references().Resolve()
	if err != nil {
		return nil, err
	}
	security, err := c.references().TLS(pem)
	if err != nil {
		return nil, err
	}
	security.ServerName = c.ServerName
	return security, nil
}

// secret resolves a reference that may be empty.
func secret(field string, r participants.Reference) (string, error) {
	if r == "" {
		return "", nil
	}
	text, err := r.Resolve()
	if err != nil {
		return "", fmt.Errorf("%s: %w", field, err)
	}
	return text, nil
}
