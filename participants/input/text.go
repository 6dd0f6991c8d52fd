// Package input parses user input: text, JSON, durations and paths. All of decree's interfaces use
// it, so a value means the same on the command line, in a file, in a payload and over HTTP.
//
// Its errors give the position of a mistake and suggest a correction. It rejects ambiguous input,
// such as a duplicate key. It checks only syntax, and does not interpret the values.
package input

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Mistake is an error in a text.
type Mistake struct {
	// Line and Column count from 1, and Column counts characters. Line is 0 if the error has no
	// position.
	Line, Column int
	// Field is the path of the affected value, such as branches[0].json. It is empty if the error
	// concerns the whole text.
	Field string
	Text  string
}

func (m *Mistake) Error() string {
	text := m.Text
	if m.Field != "" {
		text = m.Field + ": " + text
	}
	if m.Line == 0 {
		return text
	}
	return fmt.Sprintf("line %d, column %d: %s", m.Line, m.Column, text)
}

// mistakeAt returns a Mistake at a byte offset in text.
func mistakeAt(text []byte, offset int, format string, args ...any) *Mistake {
	before := withLF(text[:min(offset, len(text))])
	begin := bytes.LastIndexByte(before, '\n') + 1
	return &Mistake{
		Line:   bytes.Count(before, []byte("\n")) + 1,
		Column: utf8.RuneCount(before[begin:]) + 1,
		Text:   fmt.Sprintf(format, args...),
	}
}

// At returns a Mistake at a byte offset in a JSON text, for the value at the given JSON pointer.
func At(text []byte, offset int, in jsontext.Pointer, problem string) *Mistake {
	m := mistakeAt(text, offset, "%s", problem)
	m.Field = field(in)
	return m
}

// Text returns saved as UTF-8 without a byte-order mark. It converts UTF-16 that has a byte-order
// mark. For anything else, it returns a Mistake at the first invalid character.
func Text(saved []byte) ([]byte, error) {
	text := saved
	if len(saved) > 0 && saved[0] >= utf8.RuneSelf { // No mark starts with ASCII, so a payload is not copied.
		text, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), saved) // Its decoders do not fail.
	}
	// The decoder replaces invalid UTF-16 with U+FFFD, so that character is valid only if it was saved.
	// No text has a NUL, but UTF-16 without a mark and UTF-32 would be misread as text that does.
	converted := !bytes.HasSuffix(saved, text)
	if !converted && utf8.Valid(text) && bytes.IndexByte(text, 0) < 0 {
		return text, nil
	}
	for at := 0; at < len(text); {
		r, size := utf8.DecodeRune(text[at:])
		if r == 0 || r == utf8.RuneError && (size == 1 || converted) {
			return nil, mistakeAt(text, at, "not UTF-8: save the text as UTF-8")
		}
		at += size
	}
	return text, nil
}

// Unmark is like Text, but returns the input unchanged instead of failing. It is for values that
// may be binary, such as secrets.
func Unmark(saved []byte) []byte {
	if text, err := Text(saved); err == nil {
		return text
	}
	return saved
}

// Lines is like Unmark, but also converts CR LF and CR line ends to LF. It is for line-based formats,
// such as PEM and YAML. Secrets and payloads must keep their bytes.
func Lines(saved []byte) []byte { return withLF(Unmark(saved)) }

func withLF(text []byte) []byte {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
}

// ReadFile reads a file and passes it through Unmark. It fails if the file is larger than most
// bytes.
func ReadFile(path string, most int64) ([]byte, error) {
	file, err := os.Open(path) // The path comes from an operator.
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, most+1))
	if err == nil && int64(len(content)) > most {
		err = fmt.Errorf("%s: the file is larger than %d bytes", path, most)
	}
	return Unmark(content), err
}
