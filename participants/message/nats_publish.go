package message

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

const (
	// natsReplyTimeout bounds the wait for a reply, which NATS does not promise. It is below the
	// default delivery timeout, so that the call can report the cause.
	natsReplyTimeout = 4 * time.Second
	// natsSettleTime is how long a stream gets to finish replicating an earlier copy of a message.
	natsSettleTime = time.Second
)

// JetStream's error codes.
const (
	natsNotEnabledForAccount = 10039
	natsStreamNotFound       = 10059
	natsNotEnabled           = 10076
	natsDuplicateInProgress  = 10158
)

// errUnsettled means that a stream knows a message's id, but has not stored the message.
var errUnsettled = errors.New("the stream reports a duplicate that it has not stored")

// natsAnswer is JetStream's reply to a message or a request.
type natsAnswer struct {
	Stream    string `json:"stream"`
	Sequence  uint64 `json:"seq"`
	Duplicate bool   `json:"duplicate"`
	Error     *struct {
		Code        int    `json:"err_code"`
		Description string `json:"description"`
	} `json:"error"`
}

func (a *natsAnswer) code() int {
	if a.Error == nil {
		return 0
	}
	return a.Error.Code
}

// publish implements session.
//
// Since version 2.10, the leader of a replicated stream notes a message's id before it replicates
// the message. If the message is then rejected or lost, the id can stay for the whole duplicate
// window, and no repeat is stored. Such a message is sent under a new id. That makes a duplicate if
// the first copy was only slow, so the stream gets some time first.
func (s *natsSession) publish(ctx context.Context, m *outgoing) error {
	// This can only fail if the message was submitted while the participant had another driver.
	if err := natsControls(m); err != nil {
		return &participants.Undeliverable{Err: err}
	}
	if err := s.checkStream(ctx, m.Destination); err != nil {
		return err
	}
	err := s.store(ctx, m, m.id)
	if !errors.Is(err, errUnsettled) {
		return err
	}
	if !async.Sleep(ctx, natsSettleTime) {
		return errConnectionLost
	}
	if err = s.store(ctx, m, m.id); !errors.Is(err, errUnsettled) {
		return err
	}
	return s.store(ctx, m, m.id+"#"+rand.Text()[:8])
}

// store sends a message once. It returns nil only if a stream names the position at which it has it.
func (s *natsSession) store(ctx context.Context, m *outgoing, id string) error {
	out := &nats.Msg{Subject: m.Destination, Data: m.body, Header: nats.Header{}}
	for name, value := range m.Headers {
		out.Header.Set(name, value)
	}
	for _, h := range [][2]string{
		{nats.MsgIdHdr, id}, {keyHeader, m.Key}, {sequenceHeader, m.sequence},
		{"traceparent", m.traceparent}, {"tracestate", m.tracestate},
	} {
		if h[1] != "" {
			out.Header.Set(h[0], h[1])
		}
	}
	reply, err := s.request(ctx, out)
	if err != nil {
		return s.explain(ctx, m, err)
	}
	var a natsAnswer
	switch err = json.Unmarshal(reply.Data, &a); {
	case err != nil || a.Stream == "" && a.Error == nil:
		err = errors.New("the reply did not come from a stream: publish to a subject that no service listens on")
	case a.code() == natsDuplicateInProgress || a.Error == nil && a.Duplicate && a.Sequence == 0:
		err = errUnsettled
	case a.Error != nil:
		err = fmt.Errorf("stream %s rejected the message: %s", a.Stream, a.Error.Description)
	case a.Sequence == 0:
		err = fmt.Errorf("stream %s replied without a sequence number, so the message may not be stored", a.Stream)
	default:
		return nil
	}
	return &participants.Undeliverable{Err: err}
}

// request waits for the reply to a message, or until the server denies its subject.
func (s *natsSession) request(ctx context.Context, out *nats.Msg) (*nats.Msg, error) {
	ctx, deny := context.WithCancelCause(ctx)
	defer deny(nil)
	ctx, cancel := context.WithTimeout(ctx, natsReplyTimeout)
	defer cancel()
	s.mu.Lock()
	s.waiting[out] = deny
	s.mu.Unlock()
	reply, err := s.conn.RequestMsgWithContext(ctx, out)
	s.mu.Lock()
	delete(s.waiting, out)
	s.mu.Unlock()
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return reply, err
}

// serverError handles an error that is not a reply. A denied publish is reported only this way.
func (s *natsSession) serverError(err error) {
	_, quoted, _ := strings.Cut(err.Error(), "Violation for Publish to ")
	subject, unquoteErr := strconv.Unquote(quoted)
	s.mu.Lock()
	defer s.mu.Unlock()
	if unquoteErr != nil {
		s.reported = err
		return
	}
	for out, deny := range s.waiting {
		if out.Subject == subject {
			deny(err)
			delete(s.waiting, out)
		}
	}
}

// explain says why a message got no reply, and whether that concerns only this message.
func (s *natsSession) explain(ctx context.Context, m *outgoing, err error) error {
	s.mu.Lock()
	reported := s.reported
	s.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return errConnectionLost
	case errors.Is(err, nats.ErrNoResponders):
		// An operator pastes this command into a shell, which must not expand the client's subject.
		subject := "'" + strings.ReplaceAll(m.Destination, "'", `'\''`) + "'"
		err = fmt.Errorf("no stream matches the subject, or its stream has no leader; run nats stream add NAME --subjects %s to create one", subject)
	case errors.Is(err, nats.ErrPermissionViolation):
		err = fmt.Errorf("%w: allow the user to publish to the subject", err)
	case errors.Is(err, nats.ErrMaxPayload):
		err = fmt.Errorf("the message exceeds the server's limit of %d bytes: raise its max_payload", s.conn.MaxPayload())
	case reported != nil:
		return fmt.Errorf("%w; the server reported: %w", err, reported)
	case errors.Is(err, context.DeadlineExceeded) && s.conn.FlushTimeout(askTimeout) == nil:
		// The server answers a ping, so other subjects may work.
		err = fmt.Errorf("no acknowledgement within %s: check that a stream matches the subject and that most of its replicas are up", natsReplyTimeout)
	default:
		return fmt.Errorf("the server did not acknowledge the message: %w", err)
	}
	return &participants.Undeliverable{Err: err}
}
