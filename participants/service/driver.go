// Package service drives services that know nothing of decree. A registration names the
// service's own endpoints for prepare, commit and abort (see [Config]).
//
//   - All three are a reservation and its end.
//   - Prepare and abort are a step and its undo: others see it before the decision.
//   - Commit alone is what nobody can refuse and what must not come early. It is asked for
//     after the commit, until the service has answered.
//
// # What is sent twice
//
// Every request has an idempotency key, made of the cluster, the txid, the branch's number and the
// operation. The service must answer a repeated key as it did the first time, and do nothing. All that
// follows rests on that:
//
//   - A prepare whose answer was lost is sent again, by the next leader too.
//   - An abort begins with the prepare: its answer has the id of what is to be undone. A no ends
//     the abort. It also makes the key known to the service, so that a prepare that comes later,
//     from a leader of before, does nothing.
//   - A commit finds the ids in the decision's log entry.
//
// Without that, a lost answer can mean a second authorization, which nobody captures or voids.
//
// # After a restore
//
// No service lists what it holds prepared. What was prepared after the backup stays as it is: the
// service's own list has it, and its keys.
package service

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/remote"
)

// Driver opens participants whose registrations carry a [Config].
type Driver struct {
	Networks remote.Networks // in which services may be
}

var _ interface {
	participants.ModeDriver
	participants.PayloadChecker
	participants.PromiseDriver
	participants.WarningProber
} = Driver{}

// Check implements participants.Driver.
func (Driver) Check(config []byte) error {
	_, err := readConfig(config)
	return err
}

// Mode implements participants.ModeDriver.
func (Driver) Mode(config []byte) txn.Mode {
	if p, err := readConfig(config); err == nil && p.prepare == nil {
		return txn.Deferred
	}
	return txn.WithPayload
}

// Promise implements participants.PromiseDriver.
func (Driver) Promise(config []byte) string {
	p, err := readConfig(config)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("for %s it answers a repeated %s as the first time, and does nothing; without that, a lost answer can make it act twice",
		spoken(p.KeepsKeys), p.KeyHeader)
}

// spoken is a duration without what is 0.
func spoken(d input.Duration) string {
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(time.Duration(d).String())
}

// CheckPayload implements participants.PayloadChecker: it fills all requests once.
func (Driver) CheckPayload(config, payload []byte) error {
	p, err := readConfig(config)
	if err != nil {
		return err
	}
	v, err := newValues(participants.Branch{Payload: payload})
	if err != nil {
		return err
	}
	v.draft, v.key = true, "draft"
	for _, e := range []*endpoint{p.prepare, p.commit, p.abort} {
		if e == nil {
			continue
		}
		if _, err := e.request(v); err != nil {
			return err
		}
	}
	return nil
}

// Probe implements participants.Prober. It finds no identity: a service has none.
func (d Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (string, error) {
	_, _, err := d.ProbeWarnings(ctx, r, log)
	return "", err
}

// ProbeWarnings implements participants.WarningProber.
func (Driver) ProbeWarnings(_ context.Context, r participants.Registration, _ hclog.Logger) (identity string, warnings []string, err error) {
	p, err := readConfig(r.Config)
	if err != nil {
		return "", nil, err
	}
	if time.Duration(p.KeepsKeys) < shortKeys {
		warnings = append(warnings, fmt.Sprintf("the service forgets idempotency keys after %s: "+
			"a request that decree repeats later, because the service was away for so long, can act a second time", spoken(p.KeepsKeys)))
	}
	return "", warnings, nil
}

// Open implements participants.Driver.
func (d Driver) Open(_ context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := readConfig(r.Config)
	if err != nil {
		return nil, err
	}
	return &service{plan: p, Conn: httpparticipant.Connect(p.Config.Config, log, d.allow)}, nil
}

// allow refuses, where the node has no networks of its own, addresses at which no service is, but
// machines tell their secrets: clouds have their metadata at link-local ones.
func (d Driver) allow(to netip.Addr) error {
	if len(d.Networks) > 0 {
		return d.Networks.Allow(to)
	}
	if to.IsLinkLocalUnicast() || to.IsMulticast() || to.IsUnspecified() {
		return fmt.Errorf("%s is no address of a service", to)
	}
	return nil
}

// service is one open participant.
type service struct {
	*plan
	*httpparticipant.Conn
}

// maxAnswer bounds an answer's body.
const maxAnswer = 256 << 10

// Prepare implements participants.Participant.
func (s *service) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if s.prepare == nil {
		return participants.Vote{}, errors.New("nothing is asked of this service before the commit")
	}
	v, err := newValues(b)
	if err != nil {
		return participants.No("%s", err), nil
	}
	a, err := s.send(ctx, "prepare", s.prepare, b, v)
	switch {
	case errors.Is(err, errRequest):
		return participants.No("%s", err), nil
	case err != nil:
		return participants.Vote{}, err
	case slices.Contains(s.prepare.Retry, a.Status):
		return participants.Conflict("%s", a), nil
	case slices.Contains(s.prepare.No, a.Status), a.done() && !a.expected(s.prepare.Expect):
		return participants.No("%s", a), nil
	case !a.done():
		return participants.Vote{}, a
	}
	result, err := s.result(a, v)
	if err != nil { // the abort that follows each no undoes it
		return participants.No("its answer does not fit the registration: %s", err), nil
	}
	return participants.Vote{Kind: txn.VoteCommit, Result: result}, nil
}

// Commit implements participants.Participant.
func (s *service) Commit(ctx context.Context, b participants.Branch) error {
	if s.commit == nil {
		return nil // it was seen at once
	}
	if b.Result == "" && len(s.results) > 0 { // an operator has decided it, after a restore
		switch vote, err := s.Prepare(ctx, b); {
		case err != nil:
			return fmt.Errorf("finding out what is to be committed: %w", err)
		case vote.Kind != txn.VoteCommit:
			return &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: vote.Reason}
		default:
			b.Result = vote.Result
		}
	}
	v, err := newValues(b)
	if err == nil && b.Result != "" {
		v.result, err = readValue([]byte(b.Result))
	}
	if err != nil {
		return err
	}
	a, err := s.send(ctx, "commit", s.commit, b, v)
	switch {
	case err != nil:
		return err
	case slices.Contains(s.commit.Lost, a.Status):
		return &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: a.String()}
	case a.done() && a.expected(s.commit.Expect), slices.Contains(s.commit.Gone, a.Status):
		return nil
	default:
		return a
	}
}

// Abort implements participants.Participant.
func (s *service) Abort(ctx context.Context, b participants.Branch) error {
	if s.abort == nil {
		return nil // nothing was asked of it
	}
	v, err := newValues(b)
	if err != nil {
		return err
	}
	// A payload that does not do was looked at when it was submitted: the service was registered
	// anew since, and may hold the branch.
	a, err := s.send(ctx, "prepare", s.prepare, b, v)
	switch {
	case err != nil:
		return fmt.Errorf("finding out what is to be undone: %w", err)
	case slices.Contains(s.prepare.Retry, a.Status), slices.Contains(s.prepare.No, a.Status):
		return nil
	case !a.done():
		return fmt.Errorf("finding out what is to be undone: %w", a)
	}
	v.result, _ = readValue(a.Body) // what the abort needs of it is missed when it is filled
	refused := !a.expected(s.prepare.Expect)
	a, err = s.send(ctx, "abort", s.abort, b, v)
	switch {
	case refused && errors.Is(err, errRequest): // there is nothing with a name
		return nil
	case err != nil:
		return err
	case a.done() && a.expected(s.abort.Expect), slices.Contains(s.abort.Gone, a.Status):
		return nil
	default:
		return a
	}
}

// Recover implements participants.Participant. It tells whether the service can be reached.
func (s *service) Recover(ctx context.Context, _ string) ([]participants.Branch, error) {
	if err := s.Reach(ctx); err != nil {
		return nil, err
	}
	if s.prepare == nil {
		return nil, nil
	}
	return nil, fmt.Errorf("%w: the service has no list of what it holds prepared", errors.ErrUnsupported)
}

// Recovers implements participants.Participant.
func (s *service) Recovers() bool { return false }

// Close implements participants.Participant.
func (s *service) Close() error {
	s.Conn.Close()
	return nil
}

// errRequest is wrapped where a branch's values make no request.
var errRequest = errors.New("no request can be made")

// send makes a request and sends it, with the operation's idempotency key.
func (s *service) send(ctx context.Context, operation string, e *endpoint, b participants.Branch, v *values) (answer, error) {
	token, err := s.Token()
	if err != nil {
		return answer{}, fmt.Errorf("%s %s: %w", operation, b.Name(), err)
	}
	v.key, v.token = idempotencyKey(operation, b), token
	r, err := e.request(v)
	if err != nil {
		return answer{}, fmt.Errorf("%w: %w", errRequest, err)
	}
	r.Header["Idempotency-Key"] = nil // net/http sends it again then where a connection was idle for too long
	r.Header.Set(s.KeyHeader, v.key)
	if b.Traceparent != "" {
		r.Header.Set("Traceparent", b.Traceparent)
	}
	r.Prepare, r.Limit = operation == "prepare", maxAnswer
	a, err := s.Send(ctx, r)
	if err != nil {
		return answer{}, fmt.Errorf("%s %s: %w", operation, b.Name(), err)
	}
	return answer{a, operation, token}, nil
}

// idempotencyKey names one operation on one branch, as a UUID, which every service takes.
func idempotencyKey(operation string, b participants.Branch) string {
	name := fmt.Sprintf("%s\n%s\n%d\n%s", b.Cluster, b.TxID, b.Number, operation)
	return uuid.NewHash(sha256.New(), uuid.NameSpaceURL, []byte(name), 8).String()
}

func newValues(b participants.Branch) (*values, error) {
	v := &values{txid: b.TxID.String()}
	if len(b.Payload) == 0 {
		return v, nil
	}
	text, err := input.JSON(b.Payload)
	if err != nil {
		return nil, err
	}
	v.payload, err = readValue(text)
	return v, err
}

// request fills an endpoint's places.
func (e *endpoint) request(v *values) (r httpparticipant.Request, err error) {
	path, err := e.path.text(v, asSegment)
	if err != nil {
		return r, err
	}
	query, err := e.query.text(v, asQuery)
	if err != nil {
		return r, err
	}
	r = httpparticipant.Request{Method: e.method, Path: path + query, Header: http.Header{"Accept": {"application/json"}}}
	switch {
	case e.Body != nil:
		value, err := fill(e.body, v)
		if err != nil {
			return r, err
		}
		r.Header.Set("Content-Type", "application/json")
		if r.Body, err = writeValue(value); err != nil {
			return r, err
		}
	case e.Form != nil:
		form := make(url.Values, len(e.form))
		for name, t := range e.form {
			text, err := t.text(v, asItIs)
			if err != nil {
				return r, err
			}
			form.Set(name, text)
		}
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Body = []byte(form.Encode())
	}
	r.HasToken = e.headers.haveToken()
	return r, e.headers.fill(r.Header, v)
}
