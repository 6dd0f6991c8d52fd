package message

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	httpparticipant "github.com/decree-tx/decree/participants/http"
	tokens "github.com/decree-tx/decree/participants/internal/oauth"
)

// validateLogin checks the SASL settings and fills in the default mechanism.
func (c *KafkaConfig) validateLogin() (problems []error) {
	bearer := c.Token != "" || c.OAuth2 != nil
	if c.Token != "" && c.OAuth2 != nil || bearer && c.User != "" {
		problems = append(problems, errors.New("set only one of user, token and oauth2"))
	}
	if err := c.Token.Validate(); err != nil && c.Token != "" {
		problems = append(problems, fmt.Errorf("token: %w", err))
	}
	if c.OAuth2 != nil {
		if err := c.OAuth2.Validate(c.Insecure); err != nil {
			problems = append(problems, fmt.Errorf("oauth2: %w", err))
		}
	}
	if len(c.Extensions) > 0 && !bearer {
		problems = append(problems, errors.New("extensions: requires token or oauth2"))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Extensions)) {
		if name == "" || name == "auth" || strings.ContainsFunc(name, notInName) || strings.Contains(c.Extensions[name], "\x01") {
			problems = append(problems, fmt.Errorf("extensions: %.64q has an invalid name or value", name))
		}
	}
	switch c.Mechanism {
	case "":
		if bearer {
			c.Mechanism = "OAUTHBEARER"
		} else if c.User != "" {
			c.Mechanism = "SCRAM-SHA-512"
		}
	case "OAUTHBEARER":
		if !bearer {
			problems = append(problems, errors.New("mechanism: OAUTHBEARER requires token or oauth2"))
		}
	case "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512":
		if c.User == "" {
			problems = append(problems, errors.New("mechanism: requires user and password"))
		}
	default:
		problems = append(problems, fmt.Errorf("mechanism: invalid value %.32q; use one of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER", c.Mechanism))
	}
	return problems
}

// login returns the SASL mechanism, if there is one, for a session that lasts as long as ctx. The
// secret is read again for each connection, and whenever a broker asks to reauthenticate.
func (c *KafkaConfig) login(ctx context.Context) []sasl.Mechanism {
	scramAuth := func(context.Context) (scram.Auth, error) {
		password, err := secret("password", c.Password)
		return scram.Auth{User: c.User, Pass: password}, err
	}
	switch c.Mechanism {
	case "SCRAM-SHA-256":
		return []sasl.Mechanism{scram.Sha256(scramAuth)}
	case "SCRAM-SHA-512":
		return []sasl.Mechanism{scram.Sha512(scramAuth)}
	case "PLAIN":
		return []sasl.Mechanism{plain.Plain(func(context.Context) (plain.Auth, error) {
			password, err := secret("password", c.Password)
			return plain.Auth{User: c.User, Pass: password}, err
		})}
	case "OAUTHBEARER":
		token := c.bearerToken(ctx)
		return []sasl.Mechanism{oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
			text, err := token(ctx)
			return oauth.Auth{Token: text, Extensions: c.Extensions}, err
		})}
	}
	return nil
}

// bearerToken returns the function that provides the token. The cache of an OAuth2 token ends with
// the session, and a session ends when no broker accepts it, so a revoked token is replaced.
func (c *KafkaConfig) bearerToken(ctx context.Context) func(context.Context) (string, error) {
	if c.OAuth2 == nil {
		return func(context.Context) (string, error) { return secret("token", c.Token) }
	}
	server := httpparticipant.Connect(httpparticipant.Config{URL: c.OAuth2.TokenURL}, hclog.NewNullLogger(), c.allowTokenServer)
	context.AfterFunc(ctx, server.Close)
	source := tokens.NewSource(*c.OAuth2, server.Client(), &c.tokenFailures)
	return func(ctx context.Context) (string, error) { return source.Get(ctx, "") }
}

// allowTokenServer applies the node's networks. Without any, it still refuses link-local
// addresses, where clouds serve a machine's own credentials over HTTP.
func (c *KafkaConfig) allowTokenServer(to netip.Addr) error {
	if len(c.networks) == 0 && (to.IsLinkLocalUnicast() || to.IsMulticast() || to.IsUnspecified()) {
		return fmt.Errorf("%s is not a valid address for an authorization server", to)
	}
	return c.networks.Allow(to)
}

// explainLogin adds what to check to the error of a connection.
func (c *KafkaConfig) explainLogin(err error) error {
	_, closedAtOnce := errors.AsType[*kgo.ErrFirstReadEOF](err)
	// Some brokers close the connection instead of saying that the credentials are wrong.
	refused := errors.Is(err, kerr.SaslAuthenticationFailed) || errors.Is(err, io.EOF) && !closedAtOnce
	switch {
	case errors.Is(err, kerr.UnsupportedSaslMechanism):
		return fmt.Errorf("the broker does not support the mechanism %s: see its sasl.enabled.mechanisms", c.Mechanism)
	case errors.Is(err, kerr.IllegalSaslState):
		return errors.New("this broker port does not use SASL authentication: register another port, or remove the credentials")
	case refused && c.User != "":
		return fmt.Errorf("authentication failed for user %q: %w", c.User, err)
	case refused && c.Mechanism != "":
		return fmt.Errorf("authentication with the token failed: %w", err)
	case errors.Is(err, io.EOF) && c.Mechanism == "":
		return fmt.Errorf("the broker closed the connection: it may require user and password; also check whether the port uses TLS: %w", err)
	}
	return err
}
