package sqlblock

import "strings"

// EndsTransaction reports whether any of the PostgreSQL statements in query would end the open
// transaction. This must be known before the query is sent, because the statements after a
// ROLLBACK commit automatically, even those in the same query. A procedure or a DO block cannot
// end a transaction that began with BEGIN.
func EndsTransaction(query string) bool {
	s := pgScanner{query}
	inBody := false // between BEGIN ATOMIC and its END
	for token := s.next(); token != ""; token = s.next() {
		if inBody && isKeyword(token, "END") {
			inBody = false
		} else if startsEnding(token, s) {
			return true
		}
		if token != ";" && !strings.Contains(s.rest, ";") {
			return false
		}
		creates := isKeyword(token, "CREATE")
		for previous := ""; token != ";" && token != ""; previous, token = token, s.next() {
			if creates && isKeyword(previous, "BEGIN") && isKeyword(token, "ATOMIC") {
				inBody = true
				break
			}
		}
	}
	return false
}

// ClosesAllCursors reports whether one of the PostgreSQL statements in query is CLOSE ALL.
func ClosesAllCursors(query string) bool {
	s := pgScanner{query}
	for token := s.next(); token != ""; token = s.next() {
		if isKeyword(token, "CLOSE") && isKeyword(s.next(), "ALL") {
			return true
		}
		if token != ";" && !strings.Contains(s.rest, ";") {
			return false
		}
		for token != ";" && token != "" {
			token = s.next()
		}
	}
	return false
}

// startsEnding reports whether a statement ends the transaction, given its first token and a
// scanner for the rest.
func startsEnding(first string, s pgScanner) bool {
	switch {
	case isKeyword(first, "ROLLBACK"):
		next := s.next()
		if isKeyword(next, "WORK", "TRANSACTION") {
			next = s.next()
		}
		return !isKeyword(next, "TO")
	case isKeyword(first, "PREPARE"): // A prepared statement can be named "transaction".
		return isKeyword(s.next(), "TRANSACTION") && !isKeyword(s.next(), "AS", "(")
	}
	return isKeyword(first, "COMMIT", "END", "ABORT")
}

func isKeyword(token string, keywords ...string) bool {
	for _, keyword := range keywords {
		if strings.EqualFold(token, keyword) {
			return true
		}
	}
	return false
}

// A pgScanner splits SQL text as PostgreSQL does with standard_conforming_strings on, which is
// the default.
type pgScanner struct{ rest string }

// next returns the next word, quoted text or other character, or "" at the end.
func (s *pgScanner) next() string {
	s.skipSpace()
	start := s.rest
	switch {
	case start == "":
	case s.skip("E'") || s.skip("e'"):
		s.skipEscapeString()
	case s.skip("'") || s.skip(`"`): // A doubled quote is read as the start of another token.
		_, s.rest, _ = strings.Cut(s.rest, start[:1])
	case s.skip("$"):
		s.skipWord("0123456789")
		if s.skip("$") {
			_, s.rest, _ = strings.Cut(s.rest, start[:len(start)-len(s.rest)])
		}
	case isLetter(start[0]):
		s.skipWord("0123456789$")
	default:
		s.rest = start[1:]
	}
	return start[:len(start)-len(s.rest)]
}

func (s *pgScanner) skip(prefix string) (found bool) {
	s.rest, found = strings.CutPrefix(s.rest, prefix)
	return found
}

func isLetter(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || c >= 0x80
}

// skipWord skips letters and, after the first letter, the characters in others.
func (s *pgScanner) skipWord(others string) {
	n := 0
	for n < len(s.rest) && (isLetter(s.rest[n]) || n > 0 && strings.IndexByte(others, s.rest[n]) >= 0) {
		n++
	}
	s.rest = s.rest[n:]
}

// skipEscapeString skips the rest of an E'...' constant, and the constants that continue it.
func (s *pgScanner) skipEscapeString() {
	for s.rest != "" {
		switch {
		case s.skip(`\\`) || s.skip(`\'`):
		case s.skip("'"):
			if s.skipSpace(); !s.skip("'") {
				return
			}
		default:
			s.rest = s.rest[1:]
		}
	}
}

// skipSpace skips white space and comments, which can be nested.
func (s *pgScanner) skipSpace() {
	for depth := 0; s.rest != ""; {
		switch {
		case s.skip("/*"):
			depth++
		case depth > 0 && s.skip("*/"):
			depth--
		case depth > 0 || s.rest[0] <= ' ':
			s.rest = s.rest[1:]
		case s.skip("--"):
			s.rest = strings.TrimLeftFunc(s.rest, func(r rune) bool { return r != '\n' && r != '\r' })
		default:
			return
		}
	}
}
