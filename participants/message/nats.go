package message

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/remote"
)

// NATSConfig is the JSON object of a registration with the driver nats:
//
//	{"servers": ["nats-1.internal:4222", "nats-2.internal:4222"], "credentials": "file:/run/secrets/nats.creds"}
type NATSConfig struct {
	Config
	// Credentials refers to a .creds file's text, Token to a token. The alternative to both is
	// a user with a password.
	Credentials participants.Reference `json:"credentials,omitempty"`
	Token       participants.Reference `json:"token,omitempty"`
}

// NATS is the driver for NATS JetStream, for servers in certain networks.
func NATS(networks remote.Networks) Driver { return Driver{readNATS, networks} }

func readNATS(raw []byte) (broker, error) {
	c := &NATSConfig{}
	if err := input.Decode(raw, c); err != nil {
		return nil, fmt.Errorf(`config: %w; want an object such as {"servers": ["nats-1.internal:4222"]}`, err)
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
		problems = append(problems, errors.New("want one of credentials, token, and user with password"))
	}
	return c, errors.Join(problems...)
}

func (c *NATSConfig) common() *Config { return &c.Config }

// check keeps clients from what NATS does by a subject or a header: its administration, the
// requests of others, a stream that is emptied.
func (c *NATSConfig) check(m *outgoing) error {
	var problems []error
	if strings.HasPrefix(m.Destination, "$") || strings.HasPrefix(m.Destination, "_") {
		problems = append(problems, fmt.Errorf("destination: %q belongs to NATS itself: want a subject that begins with neither $ nor _", m.Destination))
	}
	if strings.Contains("."+m.Destination+".", "..") {
		problems = append(problems, fmt.Errorf("destination: %q is no subject: a word between its dots is empty", m.Destination))
	}
	if strings.Trim(m.Key, " ") != m.Key {
		problems = append(problems, errors.New("key: it begins or ends with a space, which would be lost"))
	}
	for name := range m.Headers {
		if len(name) >= 5 && strings.EqualFold(name[:5], "Nats-") {
			problems = append(problems, fmt.Errorf("headers: %s is an order to NATS: want another name", name))
		}
	}
	return errors.Join(problems...)
}

// natsSession is a connection that is not made again by the library: so credentials are read anew
// for each, and nothing is kept for a server that is away.
type natsSession struct {
	conn   *nats.Conn
	lost   chan struct{}
	refuse atomic.Pointer[refusal]
}

// refusal is an error that the server has sent without saying which message it is about.
type refusal struct {
	at  time.Time
	err error
}

func (c *NATSConfig) connect(ctx context.Context) (session, error) {
	s := &natsSession{lost: make(chan struct{})}
	o := nats.GetDefaultOptions()
	for _, server := range c.Servers {
		o.Servers = append(o.Servers, (&url.URL{Scheme: "nats", Host: server}).String())
	}
	o.Name = "decree"
	o.AllowReconnect = false
	o.SkipHostLookup = true // the dialer does it, with its context
	d := &dialer{ctx: ctx, networks: c.networks}
	o.CustomDialer = d
	o.Timeout = connectTimeout
	o.FlusherTimeout = writeTimeout
	o.PingInterval, o.MaxPingsOut = 10*time.Second, 2
	o.ClosedCB = func(*nats.Conn) { close(s.lost) }
	o.AsyncErrorCB = func(_ *nats.Conn, _ *nats.Subscription, err error) { s.refuse.Store(&refusal{time.Now(), err}) }
	if err := c.secure(&o); err != nil {
		return nil, err
	}
	var err error
	if s.conn, err = o.Connect(); errors.Is(err, nats.ErrNoServers) && d.err != nil {
		err = d.err
	}
	if err != nil {
		return nil, fmt.Errorf("connect to NATS at %s: %w", strings.Join(c.Servers, ", "), err)
	}
	return s, nil
}

// secure reads what the connection is secured with.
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

// natsAnswer is what a stream answers to a message.
type natsAnswer struct {
	Stream string `json:"stream"`
	Error  *struct {
		Description string `json:"description"`
	} `json:"error"`
}

func (s *natsSession) publish(ctx context.Context, m *outgoing) error {
	out := &nats.Msg{Subject: m.Destination, Data: m.body, Header: nats.Header{}}
	if m.traceparent != "" {
		out.Header["traceparent"] = []string{m.traceparent}
	}
	for name, value := range m.Headers {
		out.Header[name] = []string{value}
	}
	if m.Key != "" {
		out.Header[keyHeader] = []string{m.Key}
	}
	out.Header[nats.MsgIdHdr] = []string{m.id}

	began := time.Now()
	reply, err := s.conn.RequestMsgWithContext(ctx, out)
	switch {
	case errors.Is(err, nats.ErrNoResponders):
		return fmt.Errorf("no stream takes the subject: create one, such as: nats stream add NAME --subjects %q", m.Destination)
	case err != nil:
		if r := s.refuse.Load(); r != nil && r.at.After(began) {
			err = fmt.Errorf("%w; the server has said: %w", err, r.err)
		}
		return err
	}
	var a natsAnswer
	switch err := json.Unmarshal(reply.Data, &a); {
	case err == nil && a.Error != nil:
		return fmt.Errorf("the stream %s does not take it: %s", a.Stream, a.Error.Description)
	case err != nil || a.Stream == "":
		return errors.New("something else than a stream has answered: publish to a subject on which no service listens")
	default:
		return nil
	}
}

func (s *natsSession) ended() <-chan struct{} { return s.lost }
func (s *natsSession) close()                 { s.conn.Close() }

// askTimeout bounds a question whose answer a user may not be allowed to see.
const askTimeout = 2 * time.Second

func (c *NATSConfig) fit(ctx context.Context, at session) error {
	s := at.(*natsSession)
	if most := s.conn.MaxPayload(); most < int64(c.MaxMessage) {
		return fmt.Errorf(`the server takes at most %d bytes: register with "max_message": %d, or raise its max_payload`, most, most)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if _, err := s.conn.RequestWithContext(ctx, "$JS.API.INFO", nil); errors.Is(err, nats.ErrNoResponders) {
		return errors.New("JetStream is off, without which a message is lost where nobody listens: start the server with --jetstream, or enable it for the account")
	}
	return nil
}
