package mysql

import (
	"context"
	"encoding/json"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// literal is an argument that is already SQL.
type literal string

// bind rewrites the arguments of a branch's statements so that the server reads them exactly. It
// runs before the branch's transaction starts. See classify for the two results.
func (p *participant) bind(ctx context.Context, s *session, w *work) (refusal, err error) {
	for i := range w.statements {
		st := &w.statements[i]
		now := time.Now()
		refusal, err := p.bindStatement(ctx, s, st, now.Add(-columnsLifetime))
		if refusal != nil && err == nil { // a no vote is final, so it must not rest on cached column types
			refusal, err = p.bindStatement(ctx, s, st, now)
		}
		if err != nil {
			return classify(err)
		}
		if refusal != nil {
			return fmt.Errorf("%s: %w", st, refusal), nil
		}
	}
	return nil, nil
}

func (p *participant) bindStatement(ctx context.Context, s *session, st *statement, since time.Time) (refusal, err error) {
	if len(st.Args) == 0 && st.Returns == "" {
		return nil, nil
	}
	if st.analysis, err = p.columns.analyze(ctx, s, st.SQL, len(st.Args), since); err != nil {
		return nil, err
	}
	st.bound = make([]any, len(st.Args))
	for i, arg := range st.Args {
		switch t, u := st.TypeOf(i), st.analysis.uses[i]; {
		case t != "":
			st.bound[i], refusal = typedArgument(arg, t, u, s.server)
		case u.class == binaryClass && st.Name != "":
			refusal = fmt.Errorf(`has no type, but belongs to the binary column %q: add %s`, u.name, typeAdvice(p.cfg.Catalogue[st.Name].Params[i]))
		case u.class == binaryClass:
			refusal = fmt.Errorf(`has no type, but belongs to the binary column %q: set its entry in "types" to "bytes" %s`, u.name, bytesOrText)
		default:
			st.bound[i], refusal = inferredArgument(arg, u)
		}
		if refusal != nil {
			return fmt.Errorf("argument %d %w", i+1, refusal), nil
		}
	}
	return st.localize(ctx, s)
}

var numberForm = regexp.MustCompile(`^[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,3})?$`)

// A result has binary data in base64, but the server would store the characters of such a string. Being valid base64
// proves nothing, because "John" and every hexadecimal digest are, so a binary parameter always needs a type.
const bytesOrText = `for base64, which results use, or use "text" to store the characters`

func typeAdvice(param string) string {
	return fmt.Sprintf(`"types": {%q: "bytes"} %s`, param, bytesOrText)
}

// decodeBase64 accepts only what a result could contain. An empty string needs no decoding.
func decodeBase64(text string) ([]byte, bool) {
	if text == "" || len(text)%4 != 0 {
		return nil, false
	}
	return statements.Base64(text)
}

// typedArgument converts an argument that the statements package has validated for its type.
func typedArgument(arg any, t statements.Type, u use, srv *server) (any, error) {
	text := fmt.Sprint(arg)
	switch {
	case arg == nil:
	case t == statements.Decimal, t == statements.IntegerType, t == statements.Bit:
		if exact, ok := exactNumber(text); ok {
			return literal(exact), nil
		}
		return nil, fmt.Errorf("does not fit a DECIMAL, which has at most %d digits, %d of them after the point", maxDigits, maxScale)
	case t == statements.Float:
		return floatLiteral(text, u)
	case t == statements.TimestampType:
		if at, ok := parseInstant(text); ok {
			return at, nil
		}
	case t == statements.JSON && srv == &mysqlServer: // MariaDB's JSON is text
		return jsonValue(text), nil
	}
	return arg, nil
}

// jsonValue is JSON text that MySQL must read as a JSON value instead of a string.
type jsonValue string

// inferredArgument converts an untyped argument according to its use.
func inferredArgument(arg any, u use) (any, error) {
	switch arg := arg.(type) {
	case json.Number:
		exponent := strings.ContainsAny(string(arg), "eE")
		if u.class == floatClass && !u.calculated || exponent && u.needsExactNumber() {
			return numberLiteral(string(arg), u)
		}
	case string:
		return inferredString(arg, u)
	}
	return arg, nil
}

func (u use) needsExactNumber() bool {
	if u.class == floatClass || u.class == doubleClass {
		return false
	}
	return u.calculated || u.class == integerClass || u.class == decimalClass || u.class == bitClass
}

func inferredString(arg string, u use) (any, error) {
	switch {
	case u.class == encodedClass:
		if decoded, ok := decodeBase64(arg); ok {
			return decoded, nil
		}
	case u.class == timestampClass, u.class == datetimeClass:
		if at, ok := parseInstant(arg); ok {
			return at, nil
		}
	case !numberForm.MatchString(arg):
	case u.class == bitClass && !u.calculated:
		// Results have a string only for a number that is too large for JSON.
		returned := statements.Integer(arg) == any(arg) && arg[0] != '0' && len(arg) <= len("18446744073709551615")
		if len(arg) > 1 && strings.Trim(arg, "01") == "" && !returned {
			return nil, fmt.Errorf(`could be binary or decimal digits for the BIT column %q: pass a number, or set its entry in "types" to "bit" for decimal digits`, u.name)
		}
		return numberLiteral(arg, u)
	case u.stored && !u.calculated && u.class != floatClass: // the server converts it exactly
	case u.needsExactNumber(), u.class == floatClass:
		return numberLiteral(arg, u)
	}
	return arg, nil
}

// The limits of DECIMAL. MySQL's columns have a scale of at most 30, and its literals more.
const (
	maxDigits = 65
	maxScale  = 38
)

// quotientScale keeps a quotient at least as precise as a floating-point one. The server derives
// its precision from the operands' scales.
const quotientScale = 18

func numberLiteral(text string, u use) (any, error) {
	if u.class == floatClass {
		return floatLiteral(text, u)
	}
	exact, ok := exactNumber(text)
	switch {
	case !ok && u.class == decimalClass && u.name != "" && !u.stored:
		return nil, fmt.Errorf(`does not fit a DECIMAL, so the server would round the column %q: set its entry in "types" to "float" to allow that`, u.name)
	case !ok:
		return floatLiteral(text, u)
	case !u.calculated:
		return literal(exact), nil
	}
	// With a point, it is a DECIMAL, which cannot overflow like an integer or an unsigned one.
	whole, fraction, _ := strings.Cut(exact, ".")
	if u.divided {
		fraction += strings.Repeat("0", max(0, min(quotientScale, maxDigits-len(whole))-len(fraction)))
	}
	return literal(whole + "." + fraction), nil
}

// exactNumber writes a number without an exponent, which would make it floating-point.
func exactNumber(text string) (string, bool) {
	if !numberForm.MatchString(text) || len(text) > 2*maxNumber {
		return "", false
	}
	n, _ := new(big.Rat).SetString(text)
	scale, _ := n.FloatPrec()
	if _, written, _ := strings.Cut(text, "."); !strings.ContainsAny(text, "eE") {
		scale = max(scale, min(len(written), maxScale))
	}
	exact := n.FloatString(scale)
	digits := len(strings.Replace(strings.TrimLeft(exact, "-0"), ".", "", 1))
	return exact, scale <= maxScale && digits <= maxDigits
}

// floatLiteral writes a floating-point number. The server widens a FLOAT to compare it, so a
// value for such a column is the widened one: 0.1 would not equal the 0.1 that was stored.
func floatLiteral(text string, u use) (any, error) {
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || !numberForm.MatchString(text) {
		return nil, fmt.Errorf("is %.32s, which is not in the range of a DOUBLE", text)
	}
	if single, err := strconv.ParseFloat(text, 32); err == nil && u.class == floatClass {
		if shortest, _ := strconv.ParseFloat(strconv.FormatFloat(single, 'e', -1, 32), 64); shortest == f {
			f = single
		}
	}
	return literal(strconv.FormatFloat(f, 'e', -1, 64)), nil
}

// inlined returns the statement's text with its strings quoted, for a prepared statement.
// Parameters would not do, because MySQL gives them other types than literals have.
func (s statement) inlined(mode string) string {
	escape := strings.NewReplacer(`'`, `''`, `\`, `\\`)
	if strings.Contains(mode, "NO_BACKSLASH_ESCAPES") {
		escape = strings.NewReplacer(`'`, `''`)
	}
	var sql strings.Builder
	rest := s.args
	o, _ := outlineOf(s.text) // compile has accepted the statement, and literals change nothing
	last := len(o.parts) - 1
	for i, part := range o.parts[:last] {
		sql.WriteString(part + "'" + escape.Replace(rest[i].(string)) + "'")
	}
	return sql.String() + o.parts[last]
}
