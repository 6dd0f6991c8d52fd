package message

// A stream is examined before a message is published, and not when its acknowledgement names the stream. By then
// the stream would remember the ID of a message that it has discarded, and would drop the retry as a duplicate.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/singleflight"

	"github.com/decree-tx/decree/participants"
)

const (
	// streamAge is how long it can take to notice that a stream or its consumers have changed.
	streamAge = time.Second
	// deniedAge is how long a question that the server has denied is not asked again, because it logs each one.
	deniedAge = time.Minute
)

// natsStreams is what a session knows about the streams to which it publishes.
type natsStreams struct {
	reading singleflight.Group // by the stream's name

	// Guarded by natsSession.mu.
	known       map[string]natsStream // by name
	deniedUntil time.Time             // no further streams are looked for until then
}

type natsStream struct {
	Config struct {
		Name      string          `json:"name"`
		Subjects  []string        `json:"subjects"`
		Storage   string          `json:"storage"`
		Retention string          `json:"retention"`
		Transform json.RawMessage `json:"subject_transform"`
	} `json:"config"`
	State struct {
		Consumers int `json:"consumer_count"`
	} `json:"state"`

	kept    []string // the subjects, with wildcards, whose messages it does not discard
	expires time.Time
}

// checkStream returns an error if a message to the subject must wait.
func (s *natsSession) checkStream(ctx context.Context, subject string) error {
	stream, ok, err := s.streamOf(ctx, subject)
	switch {
	case err != nil && s.conn.FlushTimeout(askTimeout) != nil:
		return fmt.Errorf("the server did not answer: %w", err)
	case err != nil:
		return &participants.Undeliverable{Err: fmt.Errorf("look up the subject's stream: %w; check that most of the servers are up", err)}
	}
	var found []participants.Finding
	name := stream.Config.Name
	if ok && stream.Config.Storage == "memory" {
		found = append(found, participants.Finding{
			Name:   memoryStream + ":" + name,
			Detail: fmt.Sprintf("stream %s is stored in memory, so a restart loses its messages: create it again with file storage", name),
		})
	}
	if ok && !matchesAny(stream.kept, subject) {
		found = append(found, participants.Finding{
			Name:   noConsumer + ":" + name,
			Detail: fmt.Sprintf("stream %s has interest retention, and discards messages to a subject that has no consumer: add the consumer", name),
		})
	}
	return s.config.holdFor(subject, found...)
}

// streamOf returns the stream of a subject. It returns false if there is none, or if the user may not know.
func (s *natsSession) streamOf(ctx context.Context, subject string) (_ natsStream, ok bool, _ error) {
	var stream natsStream
	s.mu.Lock()
	for _, known := range s.streams.known {
		if matchesAny(known.Config.Subjects, subject) && known.expires.After(stream.expires) {
			stream, ok = known, true
		}
	}
	denied := time.Now().Before(s.streams.deniedUntil)
	s.mu.Unlock()
	if ok && time.Now().After(stream.expires) {
		stream, _ = s.readStream(ctx, stream.Config.Name) // After a failure, it returns what was known.
	}
	if ok = matchesAny(stream.Config.Subjects, subject); ok || denied {
		return stream, ok, nil
	}
	var names struct {
		Streams []string `json:"streams"`
	}
	err := s.ask(ctx, "STREAM.NAMES", map[string]any{"subject": subject}, &names)
	if err == nil && len(names.Streams) > 0 {
		stream, err = s.readStream(ctx, names.Streams[0])
	}
	if errors.Is(err, nats.ErrPermissionViolation) {
		s.mu.Lock()
		s.streams.deniedUntil, err = time.Now().Add(deniedAge), nil
		s.mu.Unlock()
	}
	return stream, matchesAny(stream.Config.Subjects, subject), err
}

// readStream updates and returns what is known about a stream, which is nothing if it does not exist.
func (s *natsSession) readStream(ctx context.Context, name string) (natsStream, error) {
	read, err, _ := s.streams.reading.Do(name, func() (any, error) {
		stream := natsStream{kept: []string{">"}}
		err := s.ask(ctx, "STREAM.INFO."+name, nil, &stream)
		if err == nil && stream.Config.Retention == "interest" {
			err = s.readConsumers(ctx, &stream)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if err != nil {
			stream = s.streams.known[name]
		}
		stream.expires = time.Now().Add(streamAge)
		if s.streams.known[name] = stream; stream.Config.Name == "" {
			delete(s.streams.known, name)
		}
		return stream, err
	})
	return read.(natsStream), err
}

// readConsumers narrows stream.kept to the subjects that have a consumer, as far as they can be known.
func (s *natsSession) readConsumers(ctx context.Context, stream *natsStream) error {
	var filters []string
	for offset, total := 0, stream.State.Consumers; offset < total; {
		var page struct {
			Total     int `json:"total"`
			Consumers []struct {
				Config struct {
					Subject  string   `json:"filter_subject"`
					Subjects []string `json:"filter_subjects"`
				} `json:"config"`
			} `json:"consumers"`
		}
		err := s.ask(ctx, "CONSUMER.LIST."+stream.Config.Name, map[string]any{"offset": offset}, &page)
		switch {
		case errors.Is(err, nats.ErrPermissionViolation), stream.Config.Transform != nil: // The filters apply to other subjects.
			return nil
		case err != nil:
			return err
		case len(page.Consumers) == 0 && offset < page.Total:
			return errors.New("some of its consumers did not answer")
		}
		for _, c := range page.Consumers {
			if c.Config.Subject == "" && len(c.Config.Subjects) == 0 {
				return nil
			}
			filters = append(append(filters, c.Config.Subject), c.Config.Subjects...)
		}
		offset, total = offset+len(page.Consumers), page.Total
	}
	stream.kept = filters
	return nil
}

// ask sends a request to the JetStream API. It leaves answer as it is if there is no such stream or no JetStream,
// which publishing then reports.
func (s *natsSession) ask(ctx context.Context, api string, request map[string]any, answer any) error {
	out := &nats.Msg{Subject: "$JS.API." + api}
	if request != nil {
		out.Data, _ = json.Marshal(request) // It has only strings and numbers.
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	reply, err := s.request(ctx, out)
	if errors.Is(err, nats.ErrNoResponders) {
		return nil
	}
	var a natsAnswer
	if err == nil {
		err = json.Unmarshal(reply.Data, &a)
	}
	switch {
	case err != nil:
		return err
	case a.Error == nil:
		return json.Unmarshal(reply.Data, answer)
	case slices.Contains([]int{natsStreamNotFound, natsNotEnabled, natsNotEnabledForAccount}, a.code()):
		return nil
	}
	return errors.New(a.Error.Description)
}

// matchesAny reports whether a subject matches one of the patterns, which may have NATS's wildcards.
func matchesAny(patterns []string, subject string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		for rest := subject; pattern != "" && rest != ""; {
			var want, token string
			want, pattern, _ = strings.Cut(pattern, ".")
			token, rest, _ = strings.Cut(rest, ".")
			switch {
			case want != token && want != "*":
				return want == ">"
			case pattern == "" && rest == "":
				return true
			}
		}
		return false
	})
}
