package bank

import "fmt"

// maxFindings bounds the number of findings that an audit describes. More would add little.
const maxFindings = 20

// Findings lists the violations that an audit found.
type Findings struct {
	Texts []string
	Count int // may be more than there are texts
}

// Note records a finding.
func (f *Findings) Note(format string, args ...any) {
	if f.Count++; f.Count <= maxFindings {
		f.Texts = append(f.Texts, fmt.Sprintf(format, args...))
	}
}

// Add merges the findings of another audit.
func (f *Findings) Add(other Findings) {
	f.Texts = append(f.Texts, other.Texts[:min(len(other.Texts), maxFindings-len(f.Texts))]...)
	f.Count += other.Count
}

// Check is one part of an audit's report.
type Check struct {
	Name     string   `json:"name"`
	Passed   bool     `json:"passed"`
	Text     string   `json:"text"` // printed if the check passed
	Findings int      `json:"findings"`
	Examples []string `json:"examples,omitempty"`
}

// NewCheck returns a check that passes if there are no findings.
func NewCheck(name, text string, found Findings) Check {
	return Check{Name: name, Passed: found.Count == 0, Text: text, Findings: found.Count, Examples: found.Texts}
}

// Print writes the check's lines, padding its name to width.
func (c Check) Print(width int, line func(format string, args ...any)) {
	if c.Passed {
		line("  ok     %-*s %s", width, c.Name, c.Text)
		return
	}
	for _, text := range c.Examples {
		line("  WRONG  %-*s %s", width, c.Name, text)
	}
	if more := c.Findings - len(c.Examples); more > 0 {
		line("  WRONG  %-*s ... and %d more", width, c.Name, more)
	}
}
