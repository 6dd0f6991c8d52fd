package registrations

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/participants/input"
)

// Decode reads a YAML or JSON file into a value that can be encoded as JSON. It returns nil for
// an empty file.
func Decode(content []byte) (value any, err error) {
	content, err = input.Text(content)
	if err == nil && json.Valid(content) {
		return readJSONValue(content) // JSON has escapes that the YAML library rejects.
	}
	if err != nil {
		return nil, err
	}
	content = input.Lines(content)
	if value, err = decodeYAML(content); err != nil {
		return nil, explainYAML(content, err)
	}
	return value, nil
}

// decodeYAML decodes the only document in content.
func decodeYAML(content []byte) (value any, err error) {
	documents := yaml.NewDecoder(bytes.NewReader(content))
	for {
		var document yaml.Node
		switch err := documents.Decode(&document); {
		case errors.Is(err, io.EOF):
			return value, nil
		case err != nil:
			return nil, syntaxError{err}
		case document.Content[0].Tag == "!!null":
			continue
		case value != nil:
			return nil, fmt.Errorf("line %d: only one YAML document is allowed; remove the ---", document.Line)
		}
		if err := keepAsWritten(&document); err != nil {
			return nil, err
		}
		if err := document.Decode(&value); err != nil {
			return nil, err
		}
	}
}

// syntaxError means that a file is not YAML, or has a key that JSON cannot represent.
type syntaxError struct{ error }

func isSyntaxError(err error) bool {
	_, is := errors.AsType[syntaxError](err)
	return is
}

// placeholder matches a template's {{placeholder}}, whose braces YAML reads as mappings.
var placeholder = regexp.MustCompile(`\{\{[^{}\n]*\}\}`)

// unquotedPlaceholder returns an error for the first placeholder that causes a syntax error, or nil if
// there is none. Whether a placeholder needs quotes depends on its surroundings, so the parser decides:
// the placeholders are replaced with plain text, and then put back one by one.
func unquotedPlaceholder(content []byte) error {
	parsesWithPlaceholdersUpTo := func(end int) bool {
		_, err := decodeYAML(slices.Concat(content[:end], placeholder.ReplaceAll(content[end:], []byte("x"))))
		return !isSyntaxError(err)
	}
	if !parsesWithPlaceholdersUpTo(0) {
		return nil
	}
	for _, at := range placeholder.FindAllIndex(content, -1) {
		if !parsesWithPlaceholdersUpTo(at[1]) {
			return fmt.Errorf(`line %d: YAML reads the braces of %s as a mapping; put the whole value in quotes, as in "%[2]s"`,
				1+bytes.Count(content[:at[0]], []byte("\n")), content[at[0]:at[1]])
		}
	}
	return nil
}

// pasted matches common copy-and-paste errors in YAML: indentation with a tab, a non-ASCII space
// next to a key, and a Markdown code fence.
var pasted = regexp.MustCompile(`(?m)(?:^ *(\t|\x60{3})|(?:^ *|:)([\x{A0}\x{202F}\x{3000}]))`)

// explainYAML adds to a syntax error a likely cause that is hard to see.
func explainYAML(content []byte, err error) error {
	if !isSyntaxError(err) {
		return err
	}
	if unquoted := unquotedPlaceholder(content); unquoted != nil {
		return unquoted
	}
	at := pasted.FindSubmatchIndex(content)
	if at == nil {
		return err
	}
	line := 1 + bytes.Count(content[:at[0]], []byte("\n"))
	return fmt.Errorf("%w; line %d contains %+q where only plain spaces are allowed", err, line, content[max(at[2], at[4]):at[1]])
}

// readJSONValue decodes JSON without rounding numbers, and rejects duplicate keys.
func readJSONValue(content []byte) (value any, err error) {
	if content, err = input.Canonical(content); err != nil {
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(content))
	d.UseNumber()
	err = d.Decode(&value)
	return value, err
}

// leadingZero matches values such as postal codes, which YAML would read as octal numbers.
var leadingZero = regexp.MustCompile(`^[-+]?0\d`)

// keepAsWritten makes dates and keys decode as strings, and rejects numbers that decoding would
// change.
func keepAsWritten(n *yaml.Node) error {
	switch n.Tag {
	case "!!timestamp":
		n.Tag = "!!str"
	case "!!int", "!!float":
		rounded := n.Tag == "!!float" && json.Valid([]byte(n.Value)) && !input.FitsFloat(n.Value)
		if rounded || leadingZero.MatchString(n.Value) {
			return fmt.Errorf("line %d: YAML would change the value %s; put it in quotes if it is a string", n.Line, n.Value)
		}
	}
	var problems []error
	for i, child := range n.Content {
		switch isKey := n.Kind == yaml.MappingNode && i%2 == 0; {
		case isKey && child.Kind == yaml.ScalarNode && child.Tag != "!!merge":
			child.Tag = "!!str"
		case isKey && (child.Kind == yaml.MappingNode || child.Kind == yaml.SequenceNode):
			return syntaxError{fmt.Errorf("line %d: a key must be text, not a mapping or a list; put quotes around text that has braces or brackets", child.Line)}
		}
		problems = append(problems, keepAsWritten(child))
	}
	return errors.Join(problems...)
}
