package sim

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/input"
)

const (
	// maxRandomDelay is the upper limit of DelayMax.
	maxRandomDelay = 100 * time.Millisecond
	// maxDelay limits the fixed delays, which demos use to pause a transaction at one step. A
	// longer delay would not demonstrate anything more.
	maxDelay = time.Minute
)

// Config is the JSON configuration of a simulated participant. Each field's
// comment gives its default.
type Config struct {
	// SuccessRate is the probability, from 0 to 1, that a call succeeds. The
	// default is 1. A failed prepare votes no. A failed commit or abort returns
	// an error and is retried.
	SuccessRate *float64 `json:"success_rate"`
	// These rates override SuccessRate for one kind of call. With a commit
	// success rate of 0, transactions never finish.
	PrepareSuccessRate *float64 `json:"prepare_success_rate"`
	CommitSuccessRate  *float64 `json:"commit_success_rate"`
	AbortSuccessRate   *float64 `json:"abort_success_rate"`

	// DelayMax is the maximum random delay of a call. The default is 0 and the
	// limit is 100ms. The fixed delays below, each at most 1m, are added to it.
	DelayMax     input.Duration `json:"delay_max"`
	PrepareDelay input.Duration `json:"prepare_delay"`
	CommitDelay  input.Duration `json:"commit_delay"`
	AbortDelay   input.Duration `json:"abort_delay"`

	// Seed makes a run reproducible. With the same seed, the nth call of a
	// given kind on a given branch has the same outcome, however calls
	// interleave. By default a random seed is chosen and logged.
	Seed *uint64 `json:"seed"`

	// Result is the JSON that every yes vote returns, unless the payload has a
	// result of its own. By default there is none.
	Result json.RawMessage `json:"result"`
}

// Validate reports every problem with c.
func (c Config) Validate() error {
	var problems []error
	for _, r := range []struct {
		name string
		rate *float64
	}{
		{"success_rate", c.SuccessRate},
		{"prepare_success_rate", c.PrepareSuccessRate},
		{"commit_success_rate", c.CommitSuccessRate},
		{"abort_success_rate", c.AbortSuccessRate},
	} {
		if r.rate != nil && !(*r.rate >= 0 && *r.rate <= 1) {
			problems = append(problems, fmt.Errorf("%s is %v; it must be 0 to 1", r.name, *r.rate))
		}
	}
	for _, d := range []struct {
		name  string
		delay input.Duration
		most  time.Duration
	}{
		{"delay_max", c.DelayMax, maxRandomDelay},
		{"prepare_delay", c.PrepareDelay, maxDelay},
		{"commit_delay", c.CommitDelay, maxDelay},
		{"abort_delay", c.AbortDelay, maxDelay},
	} {
		if d.delay < 0 || time.Duration(d.delay) > d.most {
			problems = append(problems, fmt.Errorf("%s is %s; it must be 0 to %s", d.name, time.Duration(d.delay), d.most))
		}
	}
	if len(c.Result) > txn.MaxResult {
		problems = append(problems, fmt.Errorf("result is %d bytes; the limit is %d", len(c.Result), txn.MaxResult))
	}
	return errors.Join(problems...)
}

// resultText returns a JSON value as a vote's result. A null means that there is no result.
func resultText(value json.RawMessage) string {
	if string(value) == "null" {
		return ""
	}
	return string(value)
}

func parseConfig(config []byte) (Config, error) {
	var c Config
	if len(bytes.TrimSpace(config)) == 0 {
		return c, nil
	}
	err := input.Decode(config, &c)
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		return Config{}, fmt.Errorf("sim configuration: %w", err)
	}
	return c, nil
}

// rate is the chance of success of a kind of call.
func (c Config) rate(o op) float64 {
	own := [...]*float64{prepare: c.PrepareSuccessRate, commit: c.CommitSuccessRate, abort: c.AbortSuccessRate}[o]
	switch {
	case own != nil:
		return *own
	case c.SuccessRate != nil:
		return *c.SuccessRate
	default:
		return 1
	}
}

func (c Config) delay(o op) time.Duration {
	return time.Duration([...]input.Duration{prepare: c.PrepareDelay, commit: c.CommitDelay, abort: c.AbortDelay}[o])
}

// behaviour holds the instructions that a payload can give the service. Any other payload is
// treated as data.
type behaviour struct {
	Vote   string // "commit", "read-only" or "abort"
	Reason string // for an abort vote
	Retry  bool   // makes an abort vote retryable
	Result string // JSON, for the other votes
	// These are added to the configured delays of prepare, commit and abort.
	Delay, CommitDelay, AbortDelay input.Duration
}

func isObject(payload []byte) bool {
	return json.Valid(payload) && bytes.HasPrefix(bytes.TrimSpace(payload), []byte("{"))
}

// parseBehaviour parses the instructions in a payload, and returns an error if they are invalid.
func parseBehaviour(payload []byte) (behaviour, error) {
	var w behaviour
	var result json.RawMessage
	fields := map[string]any{
		"vote": &w.Vote, "reason": &w.Reason, "retry": &w.Retry, "result": &result, "delay": &w.Delay, "commit_delay": &w.CommitDelay, "abort_delay": &w.AbortDelay,
	}
	if !isObject(payload) {
		return w, nil
	}
	if err := input.EachField(payload, func(name string, value []byte) error {
		into, known := fields[strings.ToLower(name)]
		if !known {
			return nil
		}
		if err := input.Value(value, into); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	}); err != nil {
		return behaviour{}, fmt.Errorf("payload: %w", err)
	}
	w.Result = resultText(result)
	switch w.Vote {
	case "", "commit", "read-only", "abort":
	default:
		return behaviour{}, fmt.Errorf("payload: invalid vote %.32q: use commit, read-only or abort", w.Vote)
	}
	for _, d := range []input.Duration{w.Delay, w.CommitDelay, w.AbortDelay} {
		if d < 0 || time.Duration(d) > maxDelay {
			return behaviour{}, fmt.Errorf("payload: delay %s is out of range; it must be 0 to %s", time.Duration(d), maxDelay)
		}
	}
	return w, nil
}
