package grpcparticipant

import (
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/loopback"
)

// Config is the JSON configuration of a gRPC participant. For example:
//
//	{"target": "127.0.0.1:7301"}
type Config struct {
	// Target is the host:port of the service. A host name is resolved for each
	// connection.
	Target string `json:"target"`
	// Insecure selects plain text (true) or TLS (false). The default is plain
	// text for a loopback target and TLS otherwise, so traffic is never sent
	// over a network unencrypted by default.
	Insecure *bool `json:"insecure,omitempty"`
	// CA refers to the PEM certificates of the authorities that are trusted to
	// sign the service's certificate. The default is the system's roots.
	// Setting CA enables TLS for a loopback target too.
	CA participants.Reference `json:"ca,omitempty"`
	// Certificate and Key refer to the PEM client certificate and key that the
	// node presents to the service. By default it presents none.
	Certificate participants.Reference `json:"certificate,omitempty"`
	Key         participants.Reference `json:"key,omitempty"`
	// Authority is the name to verify in the service's certificate, if it
	// differs from the host in Target.
	Authority string `json:"authority,omitempty"`
	// ProxyFromEnvironment enables the proxy that HTTPS_PROXY and NO_PROXY
	// configure on the node. They are ignored by default, so that a proxy set
	// up for another purpose does not see transaction data.
	ProxyFromEnvironment bool `json:"proxy_from_environment,omitempty"`
}

// parseConfig parses and validates a configuration. It rejects unknown fields and trailing data.
func parseConfig(raw []byte) (Config, error) {
	var c Config
	if err := input.Decode(raw, &c); err != nil {
		return Config{}, fmt.Errorf("config: %w; expected an object such as {\"target\": \"127.0.0.1:7301\"}", err)
	}
	return c, c.Validate()
}

// Validate reports every problem with c.
func (c Config) Validate() error {
	var problems []error
	if c.Target == "" {
		problems = append(problems, errors.New("target: missing; expected host:port"))
	} else if err := checkTarget(c.Target); err != nil {
		problems = append(problems, fmt.Errorf("target: %w", err))
	}
	for name, set := range map[string]bool{
		"authority": c.Authority != "", "ca": c.CA != "", "certificate": c.Certificate != "", "key": c.Key != "",
	} {
		if set && c.insecure() {
			problems = append(problems, fmt.Errorf("%s: cannot be used with a plain-text connection", name))
		}
	}
	return errors.Join(append(problems, c.references().Validate()...)...)
}

func checkTarget(target string) error {
	host, port, err := net.SplitHostPort(target)
	if err != nil {
		return fmt.Errorf("%w; expected host:port", err)
	}
	if host == "" {
		return fmt.Errorf("%q has no host", target)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("invalid port %q: must be 1 to 65535", port)
	}
	return nil
}

// insecure returns the value of Insecure, or its default.
func (c Config) insecure() bool {
	if c.Insecure != nil {
		return *c.Insecure
	}
	if c.CA != "" || c.Certificate != "" {
		return false
	}
	host, _, err := net.SplitHostPort(c.Target)
	if err != nil {
		return false
	}
	return loopback.Only(host)
}
