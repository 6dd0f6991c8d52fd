package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/participants/input"
)

const (
	// maxFile bounds the YAML file: a whole configuration is below 4 KiB.
	maxFile = 1 << 20
	// maxEntries bounds the search for the line of a syntax error. There are only about fifty
	// settings.
	maxEntries = 1000
)

// readYAML returns the top-level mapping of a single-document file, or nil if the file is empty. A
// syntax error is an *input.Mistake with the line number.
func readYAML(path string) (*yaml.Node, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, errors.Unwrap(err) // The caller adds the path.
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxFile+1))
	if err != nil {
		return nil, err
	}
	if len(content) > maxFile {
		return nil, fmt.Errorf("the file is larger than %d bytes", maxFile)
	}
	text, err := input.Text(content)
	if err != nil {
		return nil, err
	}
	text = nonASCIISpace.ReplaceAll(input.Lines(text), []byte("$1 "))
	text = bareIPv6.ReplaceAll(text, []byte(`$1"$2"$3`))
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var document yaml.Node
	if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
		return nil, nil
	} else if err != nil {
		return nil, locateSyntaxError(text, err)
	}
	if err := decoder.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("expected a single YAML document")
	}
	root := document.Content[0]
	if root.Kind == yaml.ScalarNode && root.Tag == "!!null" {
		return nil, nil
	}
	if root.Kind != yaml.MappingNode {
		return nil, errors.New("expected one setting per line, such as node_id: n1")
	}
	return root, nil
}

// nonASCIISpace matches a non-ASCII space after a key, as in text copied from a web page.
var nonASCIISpace = regexp.MustCompile(`(?m)^([ \t]*[\w.-]+:)[\x{A0}\x{202F}\x{3000}]+`)

// bareIPv6 matches an unquoted address such as [::1]:7101, which YAML reads as a list followed by
// stray text.
var bareIPv6 = regexp.MustCompile(`(?m)^(\s*(?:-|[\w.-]+:)[ \t]+)(\[[0-9A-Fa-f:.]+(?:%[\w.-]+)?\]:\d+)([ \t]*(?:[ \t]#.*)?)$`)

var (
	yamlError = regexp.MustCompile(`^yaml: (?:line (\d+): )?`)
	// The parser counts lines from 0, and the scanner below it from 1.
	parserError = regexp.MustCompile(`did not find expected (',' or|'-' indicator|<|key|node content)`)
)

// locateSyntaxError finds the line of a syntax error. The library often reports the first line of the whole
// mapping, so this parses each entry separately until one fails.
func locateSyntaxError(text []byte, whole error) error {
	first, entry, count := 0, []byte(nil), 0
	problem := whole
	lines := slices.Collect(bytes.Lines(text))
	for i := 0; i <= len(lines) && count < maxEntries; i++ {
		if i < len(lines) && !begins(lines[i]) {
			entry = append(entry, lines[i]...)
			continue
		}
		var node yaml.Node
		err := yaml.Unmarshal(entry, &node)
		if err == nil && len(node.Content) > 0 && node.Content[0].Kind != yaml.MappingNode && node.Content[0].Tag != "!!null" {
			err = errors.New("expected a setting, such as node_id: n1")
		}
		if err != nil {
			problem = err
			break
		}
		if i < len(lines) {
			first, entry = i, slices.Clone(lines[i])
			count++
		}
	}
	if problem == whole {
		first = 0
	}
	match := yamlError.FindStringSubmatch(problem.Error())
	if match == nil {
		return &input.Mistake{Line: first + 1, Text: problem.Error()}
	}
	within, _ := strconv.Atoi(match[1])
	if within > 0 && !parserError.MatchString(problem.Error()) {
		within--
	}
	within = min(within, max(0, bytes.Count(bytes.TrimRight(entry, "\n"), []byte("\n"))))
	return &input.Mistake{
		Line: first + within + 1,
		Text: "invalid YAML: " + strings.TrimPrefix(problem.Error(), match[0]) + "; put quotes around a value with special characters",
	}
}

// begins reports whether a line begins an entry of the top mapping.
func begins(line []byte) bool { return !bytes.ContainsAny(line[:1], " \t\n#]}") }
