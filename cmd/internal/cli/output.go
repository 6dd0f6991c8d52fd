package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/mattn/go-runewidth"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/transport"
	"github.com/decree-tx/decree/transport/troubles"
)

// format is the output format.
type format string

const (
	formatTable format = "table"
	formatJSON  format = "json"
)

var formats = []string{string(formatTable), string(formatJSON)}

func (f *format) String() string     { return string(*f) }
func (f *format) Type() string       { return "format" }
func (f *format) Set(s string) error { *f = format(s); return nil }

// Printer writes results. It keeps the first write error, which Execute reports, so that a full
// disk does not look like success.
type Printer struct {
	Writer   io.Writer // the destination; errors of direct writes are not recorded in Err
	Coloured bool      // whether output is coloured; set before a command runs
	Err      error     // the first write error

	format format
	colour colouring
	first  func() // if set, is called before anything is written
}

func (p *Printer) check() error {
	if err := p.colour.check(); err != nil {
		return err
	}
	p.Coloured = p.colour.on(p.Writer)
	if p.format != formatTable && p.format != formatJSON {
		bad := p.format
		p.format = formatTable
		return fmt.Errorf("--output %q: must be table or json", string(bad))
	}
	return nil
}

// Print writes b as it is. The caller must escape any untrusted text.
func (p *Printer) Print(b []byte) {
	if p.Err != nil {
		return
	}
	if p.first != nil {
		p.first()
	}
	_, p.Err = p.Writer.Write(b)
}

// Linef writes a formatted line. String arguments are escaped.
func (p *Printer) Linef(format string, args ...any) {
	for i, arg := range args {
		if s, ok := arg.(string); ok {
			args[i] = Escape(s)
		}
	}
	p.Print(fmt.Appendf(nil, format+"\n", args...))
}

// Message writes an API message on one line, in the JSON form of the HTTP API.
func (p *Printer) Message(m proto.Message) {
	b, err := transport.WriteJSON(m)
	if err == nil {
		p.Print(b)
	} else if p.Err == nil {
		p.Err = err
	}
}

// Object writes v as JSON on one line.
func (p *Printer) Object(v any) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		if p.Err == nil {
			p.Err = err
		}
		return
	}
	p.Print(b.Bytes())
}

// emptyCell is printed for an empty cell.
const emptyCell = "-"

// Table writes rows in columns under a header. Cells are escaped.
func (p *Printer) Table(header []string, rows [][]string) {
	p.Print(p.RenderTable(header, rows))
}

// RenderTable returns what Table would write.
func (p *Printer) RenderTable(header []string, rows [][]string) []byte {
	lines := [][]Cell{nil}
	for _, name := range header {
		lines[0] = append(lines[0], Cell{name, Bold})
	}
	for _, row := range rows {
		var line []Cell
		for i, text := range row {
			c := Cell{Escape(text), ColourOf(strings.ToLower(header[i]), text)}
			if text == "" {
				c.Text = emptyCell
			}
			line = append(line, c)
		}
		lines = append(lines, line)
	}
	return RenderColumns(lines, p.Coloured)
}

// Fields writes pairs of name and value, one on each line. It omits empty values.
func (p *Printer) Fields(pairs ...string) {
	p.Print(p.RenderFields(pairs...))
}

// RenderFields returns what Fields would write.
func (p *Printer) RenderFields(pairs ...string) []byte {
	width := 0
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			width = max(width, DisplayWidth(pairs[i]))
		}
	}
	var b strings.Builder
	for i := 0; i+1 < len(pairs); i += 2 {
		name, value := pairs[i], pairs[i+1]
		if value == "" {
			continue
		}
		b.WriteString(name + strings.Repeat(" ", width-DisplayWidth(name)) + ColumnGap)
		first, _, _ := strings.Cut(value, " (")
		shown := Escape(value)
		if name == "error" { // decree's own message
			shown = EscapeLines(value, strings.Repeat(" ", width)+ColumnGap)
		}
		b.WriteString(p.Paint(ColourOf(name, first), shown) + "\n")
	}
	return []byte(b.String())
}

// Paint colours text if colours are enabled. The text must already be escaped.
func (p *Printer) Paint(t Colour, text string) string {
	if !p.Coloured {
		return text
	}
	return t.paint(text)
}

// Escape escapes control characters and other unprintable ones, such as bidirectional overrides, so
// that untrusted text can neither control the terminal nor forge a line.
func Escape(s string) string {
	if !strings.ContainsFunc(s, unprintable) && utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); {
		r, n := utf8.DecodeRuneInString(s[i:])
		if unprintable(r) || r == utf8.RuneError && n == 1 {
			b.WriteString(strings.Trim(strconv.QuoteToASCII(s[i:i+n]), `"`))
		} else {
			b.WriteString(s[i : i+n])
		}
		i += n
	}
	return b.String()
}

// EscapeLines is Escape for text with several lines. It indents all lines but the first, so that
// none can pass for decree's own output.
func EscapeLines(s, indent string) string {
	lines := strings.Split(strings.ReplaceAll(s, "\r\n", "\n"), "\n")
	for i, line := range lines {
		cells := strings.Split(line, "\t")
		for j, cell := range cells {
			cells[j] = Escape(cell)
		}
		lines[i] = strings.Join(cells, "\t")
	}
	return strings.Join(lines, "\n"+indent)
}

// unprintable reports whether r must be escaped. Unicode spaces occur in normal text and are
// allowed.
func unprintable(r rune) bool { return !unicode.IsPrint(r) && !unicode.Is(unicode.Zs, r) }

// FormatTime formats t in local time to the millisecond, in a form that --since accepts. It returns
// "" for an unset time.
func FormatTime(t time.Time) string {
	if t.IsZero() || t.Unix() == 0 {
		return ""
	}
	return t.Local().Format("2006-01-02T15:04:05.000")
}

// YesNo returns "yes" or "no".
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// ColumnGap separates the columns of a table.
const ColumnGap = "  "

// Cell is the escaped text and the colour of one table cell.
type Cell struct {
	Text   string
	Colour Colour
}

// RenderColumns lays out rows in columns as wide as their widest cell. Numbers are right-aligned,
// except in the first column. Lines have no trailing spaces.
func RenderColumns(rows [][]Cell, tinted bool) []byte {
	widths, toRight := measure(rows)
	var b strings.Builder
	for _, row := range rows {
		var line strings.Builder
		pending := "" // spaces that only matter when something follows
		for i, c := range row {
			pad := strings.Repeat(" ", widths[i]-DisplayWidth(c.Text))
			if toRight[i] {
				pending, pad = pending+pad, ""
			}
			if c.Text != "" {
				line.WriteString(pending)
				pending = ""
				if tinted {
					line.WriteString(c.Colour.paint(c.Text))
				} else {
					line.WriteString(c.Text)
				}
			}
			pending += pad + ColumnGap
		}
		b.WriteString(line.String() + "\n")
	}
	return []byte(b.String())
}

// measure gives each column's width, and whether it holds numbers below its first row.
func measure(rows [][]Cell) (widths []int, toRight []bool) {
	numbers := map[int]int{}
	words := map[int]bool{}
	for r, row := range rows {
		for i, c := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], DisplayWidth(c.Text))
			switch {
			case r == 0 || c.Text == emptyCell:
			case isNumber(c.Text):
				numbers[i]++
			default:
				words[i] = true
			}
		}
	}
	toRight = make([]bool, len(widths))
	for i := range widths {
		toRight[i] = i > 0 && numbers[i] > 0 && !words[i]
	}
	return widths, toRight
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

// DisplayWidth returns the number of terminal columns that s takes. It does not depend on the locale.
func DisplayWidth(s string) int {
	return (&runewidth.Condition{StrictEmojiNeutral: true}).StringWidth(s)
}

// ReportChange reports a successful change, as the API's response in JSON mode and as a formatted
// line otherwise. It always returns nil.
func (e *Env) ReportChange(answer proto.Message, format string, args ...any) error {
	if e.Out.IsJSON() {
		e.Out.Message(answer)
	} else {
		e.Out.Linef(format, args...)
	}
	return nil
}

// Trouble writes a problem, its consequence and its remedy on one line.
func (p *Printer) Trouble(t troubles.Trouble) {
	p.Print([]byte(p.Paint(Red, Escape(t.Problem)) + strings.TrimRight(" "+Escape(t.Lost)+" "+Escape(t.Remedy), " ") + "\n"))
}

// IsJSON reports whether the user asked for JSON output.
func (p *Printer) IsJSON() bool { return p.format == formatJSON }
