package message

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/remote"
)

// NATSConfig is the JSON configuration for the nats driver. For example:
//
//	{"servers": ["nats-1.internal:4222", "nats-2.internal:4222"], "credentials": "file:/run/secrets/nats.creds"}
type NATSConfig struct {
	Config
	// Credentials refers to the contents of a .creds file, and Token refers to
	// a token. Alternatively, set a user and password.
	Credentials participants.Reference `json:"credentials,omitempty"`
	Token       participants.Reference `json:"token,omitempty"`
}

// NATS returns the driver for NATS JetStream. It connects only to addresses
// that networks allows.
func NATS(networks remote.Networks) Driver {
	return Driver{parse: readNATS, networks: networks, findings: []string{memoryStream, noConsumer}}
}

func readNATS(raw []byte) (broker, error) {
	c := &NATSConfig{}
	if err := input.Decode(raw, c); err != nil {
		return nil, fmt.Errorf(`config: %w; expected an object such as {"servers": ["nats-1.internal:4222"]}`, err)
	}
	problems := c.validate()
	ways := 0
	for field, reference := range map[string]participants.Reference{"credentials": c.Credentials, "token": c.Token} {
		if reference == "" {
			continue
		}
		ways++
		if err := reference.Validate(); err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", field, err))
		}
	}
	if c.User != "" {
		ways++
	}
	if ways > 1 {
		problems = append(problems, errors.New("set only one of credentials, token, or user and password"))
	}
	return c, errors.Join(problems...)
}

func (c *NATSConfig) common() *Config { return &c.Config }

// natsControls returns an error for a message that NATS would treat as a command: one to an
// administrative subject or another client's reply inbox, or with a header that can purge a stream.
func natsControls(m *outgoing) error {
	var problems []error
	if strings.HasPrefix(m.Destination, "$") || strings.HasPrefix(m.Destination, "_") {
		problems = append(problems, fmt.Errorf("destination: %q is reserved for NATS: use a subject that does not begin with $ or _", m.Destination))
	}
	for name := range m.Headers {
		if len(name) >= 5 && strings.EqualFold(name[:5], "Nats-") {
			problems = append(problems, fmt.Errorf("headers: %s is a NATS control header: use another name", name))
		}
	}
	return errors.Join(problems...)
}

func (c *NATSConfig) check(m *outgoing) error {
	problems := []error{natsControls(m)}
	if strings.Contains("."+m.Destination+".", "..") {
		problems = append(problems, fmt.Errorf("destination: invalid subject %q: it has an empty token between dots", m.Destination))
	}
	if strings.Trim(m.Key, " ") != m.Key {
		problems = append(problems, errors.New("key: begins or ends with a space, which would be lost"))
	}
	if m.Tombstone {
		problems = append(problems, errors.New("tombstone: only Kafka supports tombstones"))
	}
	if m.Properties != nil {
		problems = append(problems, errors.New("properties: only RabbitMQ supports properties: use headers instead"))
	}
	return errors.Join(problems...)
}

// natsSession is one connection to NATS. The library's reconnection is disabled, so that each
// connection reloads the credentials and no messages are buffered while the server is down.
type natsSession struct {
	config  *Config
	conn    *nats.Conn
	lost    chan struct{}
	streams natsStreams

	mu sync.Mutex
	// Guarded by mu.
	waiting  map[*nats.Msg]context.CancelCauseFunc // the requests that have no reply yet
	reported error                                 // the server's last error that names no message
}

func (c *NATSConfig) connect(ctx context.Context) (session, error) {
	s := &natsSession{config: &c.Config, lost: make(chan struct{}), waiting: map[*nats.Msg]context.CancelCauseFunc{}}
	s.streams.known = map[string]natsStream{}
	o := nats.GetDefaultOptions()
	for _, server := range c.Servers {
		o.Servers = append(o.Servers, (&url.URL{Scheme: "nats", Host: server}).String())
	}
	o.Name = "decree"
	o.AllowReconnect = false
	o.SkipHostLookup = true // The dialer resolves names, and honors its context.
	d := &dialer{ctx: ctx, networks: c.networks}
	o.CustomDialer = d
	o.Timeout = connectTimeout
	o.FlusherTimeout = writeTimeout
	o.PingInterval, o.MaxPingsOut = 10*time.Second, 2
	o.ClosedCB = func(*nats.Conn) { close(s.lost) }
	o.AsyncErrorCB = func(_ *nats.Conn, _ *nats.Subscription, err error) { s.serverError(err) }
	if err := c.secure(&o); err != nil {
		return nil, err
	}
	var err error
	if s.conn, err = o.Connect(); errors.Is(err, nats.ErrNoServers) && d.err != nil {
		err = d.err
	}
	if err != nil {
		return nil, fmt.Errorf("connect to NATS at %s: %w", strings.Join(c.Servers, ", "), remote.ExplainTLS(err))
	}
	return s, nil
}

// secure loads the TLS settings and credentials into o.
func (c *NATSConfig) secure(o *nats.Options) (err error) {
	if o.TLSConfig, err = c.security(); err != nil {
		return err
	}
	o.Secure = o.TLSConfig != nil
	var errPassword, errToken error
	o.User = c.User
	o.Password, errPassword = secret("password", c.Password)
	o.Token, errToken = secret("token", c.Token)
	credentials, err := secret("credentials", c.Credentials)
	if err := errors.Join(errPassword, errToken, err); err != nil || credentials == "" {
		return err
	}
	if err := nats.UserCredentialBytes([]byte(credentials))(o); err != nil {
		return fmt.Errorf("credentials: %s: %w", c.Credentials, err)
	}
	return nil
}

func (s *natsSession) ended() <-chan struct{} { return s.lost }
func (s *natsSession) close()                 { s.conn.Close() }

// askTimeout limits a request that may get no reply because the user lacks permission.
const askTimeout = 2 * time.Second

func (c *NATSConfig) checkServerSetup(ctx context.Context, at session) error {
	s := at.(*natsSession)
	if most := s.conn.MaxPayload(); most < int64(c.MaxMessage) {
		return fmt.Errorf(`the server accepts at most %d bytes: register with "max_message": %d, or raise its max_payload`, most, most)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	reply, err := s.conn.RequestWithContext(ctx, "$JS.API.INFO", nil)
	if errors.Is(err, nats.ErrNoResponders) {
		return errors.New("JetStream is disabled, so messages without a subscriber would be lost: start the server with --jetstream, or enable it for the account")
	}
	// Other errors prove nothing: the user may not be allowed to ask, or an election may be in progress.
	var a natsAnswer
	if err == nil && json.Unmarshal(reply.Data, &a) == nil && (a.code() == natsNotEnabledForAccount || a.code() == natsNotEnabled) {
		return errors.New(`JetStream is disabled for this user's account: add "jetstream: enabled" to the account, or register another user`)
	}
	return nil
}
