// Package input parses user input: text, JSON, durations and paths. All of decree's interfaces use
// it, so a value means the same on the command line, in a file, in a payload and over HTTP.
//
// Its errors give the position of a mistake and suggest a correction. It rejects ambiguous input,
// such as a duplicate key. It checks only syntax, and does not interpret the values.
package input

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"golang.org/x/text/encoding/charmap"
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

// The byte-order marks of Unicode's encodings.
var (
	utf8Mark = []byte("\xEF\xBB\xBF")
	utf16LE  = []byte("\xFF\xFE")
	utf16BE  = []byte("\xFE\xFF")
	utf32LE  = []byte("\xFF\xFE\x00\x00")
	utf32BE  = []byte("\x00\x00\xFE\xFF")
)

const saveAsUTF = "save the text as UTF-8"

// Text returns saved as UTF-8 without a byte-order mark. It converts UTF-16 that has a byte-order
// mark. For any other encoding, it returns a Mistake that names the encoding.
func Text(saved []byte) ([]byte, error) {
	switch {
	case bytes.HasPrefix(saved, utf32LE), bytes.HasPrefix(saved, utf32BE):
		return nil, &Mistake{Text: "this is UTF-32: " + saveAsUTF}
	case bytes.HasPrefix(saved, utf16LE):
		return fromUTF16(saved[2:], binary.LittleEndian)
	case bytes.HasPrefix(saved, utf16BE):
		return fromUTF16(saved[2:], binary.BigEndian)
	case len(saved) > 1 && (saved[0] == 0) != (saved[1] == 0):
		return nil, &Mistake{Text: "this looks like UTF-16 without a byte-order mark: " + saveAsUTF}
	}
	text := bytes.TrimPrefix(saved, utf8Mark)
	if utf8.Valid(text) {
		return text, nil
	}
	return nil, wrongEncoding(text)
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

// wrongEncoding guesses the encoding of text that is not UTF-8, and reports it with the first
// offending character.
func wrongEncoding(text []byte) *Mistake {
	first, encoding, known := -1, "Latin-1 (ISO 8859-1)", true
	for at := 0; at < len(text); {
		r, size := utf8.DecodeRune(text[at:])
		if r == utf8.RuneError && size == 1 {
			if first < 0 {
				first = at
			}
			// In Latin-1 these bytes are control characters, which are unlikely in text. DecodeByte
			// returns utf8.RuneError for the bytes that Windows-1252 does not define.
			if text[at] < 0xA0 {
				encoding = "Windows-1252"
				known = known && charmap.Windows1252.DecodeByte(text[at]) != utf8.RuneError
			}
		}
		at += size
	}
	if !known {
		return mistakeAt(text, first, "the byte 0x%X is neither UTF-8 nor Latin-1: %s", text[first], saveAsUTF)
	}
	return mistakeAt(text, first, "not UTF-8: the byte 0x%X would be %c in %s; %s",
		text[first], charmap.Windows1252.DecodeByte(text[first]), encoding, saveAsUTF)
}

func fromUTF16(saved []byte, order binary.ByteOrder) ([]byte, error) {
	text := make([]byte, 0, len(saved)/2+len(saved)/8)
	for i := 0; i+1 < len(saved); i += 2 {
		r := rune(order.Uint16(saved[i:]))
		if utf16.IsSurrogate(r) {
			var next rune
			if i += 2; i+1 < len(saved) {
				next = rune(order.Uint16(saved[i:]))
			}
			if r = utf16.DecodeRune(r, next); r == utf8.RuneError {
				return nil, mistakeAt(text, len(text), "unpaired UTF-16 surrogate, such as a truncated emoji")
			}
		}
		text = utf8.AppendRune(text, r)
	}
	if len(saved)%2 != 0 {
		return nil, mistakeAt(text, len(text), "the UTF-16 text ends in the middle of a character")
	}
	return text, nil
}
