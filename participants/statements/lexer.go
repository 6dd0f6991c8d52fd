package statements

import "strings"

// This file has the lexical rules of PostgreSQL, and of MySQL and MariaDB. The drivers and the Go SDK read SQL
// only through it. The other libraries have their own lexers, and all are tested with transport/sdk/testdata/sql.json.

// Dialect selects the lexical rules of a database.
type Dialect uint8

const (
	// PostgreSQL assumes that standard_conforming_strings is on, which is the default.
	PostgreSQL Dialect = iota
	// MySQL includes MariaDB. It assumes that sql_mode has neither NO_BACKSLASH_ESCAPES nor ANSI_QUOTES.
	MySQL
)

// TokenKind classifies a [Token].
type TokenKind uint8

// The kinds of tokens.
const (
	End          TokenKind = iota // the end of the text
	Word                          // a keyword, an unquoted name, or a MySQL variable
	Number                        // without its sign
	String                        // a quoted constant
	QuotedName                    // in double quotes on PostgreSQL, and in backticks on MySQL
	Placeholder                   // $1 on PostgreSQL, and ? on MySQL
	Symbol                        // an operator or any other character
	Comment                       // includes MySQL's /*! ... */, whose content the server executes
	Unterminated                  // a quote or comment that lacks its end, with the rest of the text
)

// Token is a piece of SQL text, as it was written.
type Token struct {
	Kind TokenKind
	Text string
}

// Is reports whether the token is one of some keywords or symbols, ignoring case.
func (t Token) Is(texts ...string) bool {
	for _, text := range texts {
		if len(t.Text) == len(text) && strings.EqualFold(t.Text, text) {
			return true
		}
	}
	return false
}

// Lexer splits SQL text into tokens without allocating. A copy continues independently.
type Lexer struct {
	dialect Dialect
	sql     string
	at      int
}

// Lex returns a Lexer at the start of sql.
func (d Dialect) Lex(sql string) Lexer { return Lexer{dialect: d, sql: sql} }

// Rest returns the text after the last token.
func (l *Lexer) Rest() string { return l.sql[l.at:] }

// Next returns the next token that is not a comment.
func (l *Lexer) Next() Token {
	for {
		if t := l.NextOrComment(); t.Kind != Comment {
			return t
		}
	}
}

// NextOrComment returns the next token. It skips only white space.
func (l *Lexer) NextOrComment() Token {
	l.skipClass(space)
	start := l.at
	var kind TokenKind
	switch {
	case start == len(l.sql):
	case l.dialect == PostgreSQL:
		kind = l.postgres()
	default:
		kind = l.mysql()
	}
	return Token{kind, l.sql[start:l.at]}
}

func (l *Lexer) postgres() TokenKind {
	switch c := l.sql[l.at]; {
	case c == '\'':
		return l.postgresString(false)
	case (c == 'E' || c == 'e') && l.peek(1) == '\'':
		l.at++
		return l.postgresString(true)
	case classes[c]&letter != 0:
		l.skipClass(letter | digit | dollar)
		return Word
	case classes[c]&digit != 0:
		l.number()
		return Number
	case c == '"':
		return l.quoted(QuotedName, false)
	case c == '$':
		return l.postgresDollar()
	case c == '-' && l.peek(1) == '-':
		return l.lineComment("\r\n")
	case c == '/' && l.peek(1) == '*':
		return l.blockComment(true)
	}
	return l.symbol()
}

// postgresString reads a string and those that continue it on later lines, which follow the same rule for backslashes.
func (l *Lexer) postgresString(backslashes bool) TokenKind {
	for l.quoted(String, backslashes) == String {
		end := l.at
		for l.skipClass(space); strings.HasPrefix(l.Rest(), "--"); l.skipClass(space) {
			l.lineComment("\r\n")
		}
		if l.peek(0) != '\'' || !strings.ContainsAny(l.sql[end:l.at], "\r\n") {
			l.at = end
			return String
		}
	}
	return Unterminated
}

// postgresDollar reads a placeholder, or a string such as $tag$text$tag$.
func (l *Lexer) postgresDollar() TokenKind {
	start := l.at
	if l.at++; l.skipClass(digit) {
		return Placeholder
	}
	if l.skipClass(letter | digit); l.peek(0) != '$' {
		l.at = start + 1
		return Symbol
	}
	l.at++
	_, rest, closed := strings.Cut(l.Rest(), l.sql[start:l.at])
	if l.at = len(l.sql) - len(rest); !closed {
		return Unterminated
	}
	return String
}

func (l *Lexer) mysql() TokenKind {
	switch c := l.sql[l.at]; {
	case classes[c]&(letter|dollar) != 0, c == '@':
		l.at++
		l.skipClass(letter | digit | dollar)
		return Word
	case classes[c]&digit != 0, c == '.' && classes[l.peek(1)]&digit != 0 && !l.followsName():
		// A name can start with digits, as in 2fa. After a point or an exponent, a letter starts the next token.
		if whole := l.number(); whole && l.skipClass(letter|digit|dollar) {
			return Word
		}
		return Number
	case c == '\'', c == '"':
		return l.quoted(String, true)
	case c == '`':
		return l.quoted(QuotedName, false)
	case c == '?':
		l.at++
		return Placeholder
	case c == '#', c == '-' && l.peek(1) == '-' && (l.peek(2) <= ' ' || l.peek(2) == 0x7F):
		return l.lineComment("\n")
	case c == '/' && l.peek(1) == '*':
		return l.blockComment(false)
	case c == '\\' && l.peek(1) == 'N': // MariaDB reads it as NULL.
		l.at += 2
		return Symbol
	}
	return l.symbol()
}

func (l *Lexer) followsName() bool {
	return l.at > 0 && (classes[l.sql[l.at-1]]&(letter|digit|dollar) != 0 || l.sql[l.at-1] == '`')
}

// number reads a decimal number, and reports whether it has only digits.
func (l *Lexer) number() (whole bool) {
	l.skipClass(digit)
	digitsEnd := l.at
	if l.peek(0) == '.' {
		l.at++
		l.skipClass(digit)
	}
	if end := l.at; l.peek(0) == 'e' || l.peek(0) == 'E' {
		if l.at++; l.peek(0) == '+' || l.peek(0) == '-' {
			l.at++
		}
		if !l.skipClass(digit) {
			l.at = end
		}
	}
	return l.at == digitsEnd
}

// quoted reads text in quotes, where a doubled quote stands for itself.
func (l *Lexer) quoted(kind TokenKind, backslashes bool) TokenKind {
	sql, quote := l.sql, l.sql[l.at]
	for at := l.at + 1; at < len(sql); at++ {
		switch c := sql[at]; {
		case c == '\\' && backslashes, c == quote && at+1 < len(sql) && sql[at+1] == quote:
			at++
		case c == quote:
			l.at = at + 1
			return kind
		}
	}
	l.at = len(sql)
	return Unterminated
}

func (l *Lexer) lineComment(lineEnds string) TokenKind {
	if n := strings.IndexAny(l.Rest(), lineEnds); n >= 0 {
		l.at += n
	} else {
		l.at = len(l.sql)
	}
	return Comment
}

func (l *Lexer) blockComment(nests bool) TokenKind {
	l.at += 2
	for depth := 1; l.at < len(l.sql); {
		switch rest := l.Rest(); {
		case strings.HasPrefix(rest, "*/"):
			l.at += 2
			if depth--; depth == 0 {
				return Comment
			}
		case nests && strings.HasPrefix(rest, "/*"):
			l.at += 2
			depth++
		default:
			l.at++
		}
	}
	return Unterminated
}

// symbol reads a comparison such as <=, one of -> ->> :: ||, or else a single character.
func (l *Lexer) symbol() TokenKind {
	switch c := l.sql[l.at]; {
	case l.skipClass(comparing):
	case strings.HasPrefix(l.Rest(), "->>"):
		l.at += 3
	case c == '-' && l.peek(1) == '>', (c == ':' || c == '|') && l.peek(1) == c:
		l.at += 2
	default:
		l.at++
	}
	return Symbol
}

// peek returns the byte at an offset from the current position, or 0 past the end.
func (l *Lexer) peek(offset int) byte {
	if l.at+offset < len(l.sql) {
		return l.sql[l.at+offset]
	}
	return 0
}

// skipClass skips the bytes that are in any of some classes, and reports whether there was one.
func (l *Lexer) skipClass(class uint8) bool {
	start, at := l.at, l.at
	for at < len(l.sql) && classes[l.sql[at]]&class != 0 {
		at++
	}
	l.at = at
	return at > start
}

// The classes of bytes. Both databases treat every byte outside ASCII as a letter.
const (
	space = 1 << iota
	letter
	digit
	dollar
	comparing
)

var classes = func() (all [256]uint8) {
	for c := range all {
		switch {
		case c == ' ', '\t' <= c && c <= '\r':
			all[c] = space
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', c == '_', c >= 0x80:
			all[c] = letter
		case '0' <= c && c <= '9':
			all[c] = digit
		case c == '$':
			all[c] = dollar
		case c == '<', c == '=', c == '>', c == '!':
			all[c] = comparing
		}
	}
	return all
}()
