// Package registrations reads the YAML or JSON in which users describe their participants.
package registrations

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Load reads the file at path with read, and parses it.
func Load(path string, read func(path string) ([]byte, error)) ([]*decreev1.Participant, error) {
	content, err := read(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return Parse(path, content)
}

// Parse reads a map from names to settings. The error lists every problem, each after the name of the source.
func Parse(source string, content []byte) ([]*decreev1.Participant, error) {
	document, err := Decode(content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	byName, ok := document.(map[string]any)
	if !ok {
		return nil, fmt.Errorf("%s: expected a map from participant names to settings, such as bank: {driver: kv, path: data/bank.db}", source)
	}
	var all []*decreev1.Participant
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		participant, err := participantFrom(name, byName[name])
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %s: %w", source, name, err))
		}
		all = append(all, participant)
	}
	if len(problems) > 0 {
		return nil, errors.Join(problems...)
	}
	return all, nil
}

// jsonPosition matches the position in a driver's error. It refers to the generated JSON, not to the
// user's file.
var jsonPosition = regexp.MustCompile(`line 1, column \d+: `)

// participantFrom builds a registration from a driver name and its configuration fields.
func participantFrom(name string, value any) (*decreev1.Participant, error) {
	fields, ok := value.(map[string]any)
	if !ok {
		return nil, errors.New("expected a driver and its configuration, such as {driver: kv, path: data/mail.db}")
	}
	driver, ok := fields["driver"].(string)
	if !ok {
		return nil, errors.New("driver: missing")
	}
	delete(fields, "driver")
	text, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	if err := drivers.All().Check(participants.Registration{Name: name, Driver: driver, Config: text}); err != nil {
		return nil, errors.New(strings.ReplaceAll(jsonPosition.ReplaceAllString(err.Error(), ""), "\n", "; "))
	}
	config := &structpb.Struct{}
	if err := transport.ReadJSON(text, config); err != nil {
		return nil, err
	}
	return &decreev1.Participant{Name: name, Driver: driver, Config: config}, nil
}
