package httpparticipant

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// maxRequest limits the size of a request body. It is well above the base64 size of a 1 MiB
// payload, the largest that a cluster accepts by default.
const maxRequest = 4 << 20

// Options configures a [Handler]. The zero value accepts every caller, which is
// appropriate on loopback, or behind mutual TLS or authenticating middleware.
type Options struct {
	// Tokens refer to the accepted bearer tokens. List more than one to rotate
	// a token without downtime. They are resolved for each request.
	Tokens []participants.Reference
	// Log receives errors from resolving Tokens. By default nothing is logged.
	Log hclog.Logger
}

// Handler returns a handler that serves p at the paths /prepare, /commit,
// /abort, /status and /recover, as specified in openapi.yaml. Use
// [http.StripPrefix] to serve them below another path. The handler validates
// each request, so p receives only valid branches. The caller owns p and should
// close it after the HTTP server has stopped.
//
// The handler is safe for concurrent use. It limits the size of requests, but
// the [http.Server] must limit their number and duration.
func Handler(p participants.Participant, o Options) http.Handler {
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	s := &server{participant: p, options: o}
	mux := http.NewServeMux()
	for op, do := range map[operation]operationFunc{
		opPrepare: s.prepare,
		opCommit:  s.commit,
		opAbort:   s.abort,
		opStatus:  s.status,
		opRecover: s.recover,
	} {
		mux.HandleFunc("/"+string(op), func(w http.ResponseWriter, r *http.Request) { s.serve(w, r, do) })
	}
	return mux
}

// server holds the arguments of Handler.
type server struct {
	participant participants.Participant
	options     Options
}

// operationFunc performs one operation, given the request body.
type operationFunc func(ctx context.Context, body []byte) (response, error)

// response is a status code and the body that goes with it.
type response struct {
	code int
	body any
}

func ok(body any) response       { return response{http.StatusOK, body} }
func conflict(body any) response { return response{http.StatusConflict, body} }

// refusal is an error with the HTTP status and the error code to respond with.
type refusal struct {
	code  int
	word  string
	cause error
}

func (r *refusal) Error() string { return r.cause.Error() }

func refuse(code int, word, format string, args ...any) error {
	return &refusal{code, word, fmt.Errorf(format, args...)}
}

func invalid(err error) error { return &refusal{http.StatusBadRequest, errorInvalid, err} }

// serve answers one request.
func (s *server) serve(w http.ResponseWriter, r *http.Request, do operationFunc) {
	body, err := s.admit(w, r)
	var answer response
	if err == nil {
		answer, err = do(r.Context(), body)
	}
	if err != nil {
		answer = errorToWire(err)
	}
	write(w, answer)
}

func write(w http.ResponseWriter, answer response) {
	text, err := encode(answer.body)
	if err != nil { // The response types always encode.
		panic(fmt.Sprintf("encode %T: %v", answer.body, err))
	}
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Cache-Control", "no-store")
	switch answer.code {
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", "Bearer")
	case http.StatusMethodNotAllowed:
		w.Header().Set("Allow", http.MethodPost)
	}
	w.WriteHeader(answer.code)
	w.Write(text) // If this fails, the caller retries.
}

// errorToWire builds the response for an error. The coordinator interprets only a stale epoch. The
// text of other errors is for operators.
func errorToWire(err error) response {
	var r *refusal
	code, word := http.StatusInternalServerError, errorInternal
	switch {
	case errors.As(err, &r):
		code, word = r.code, r.word
	case errors.Is(err, participants.ErrStaleEpoch):
		code, word = http.StatusConflict, errorStaleEpoch
	case errors.Is(err, errors.ErrUnsupported):
		code, word = http.StatusNotImplemented, errorUnsupported
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		code, word = http.StatusServiceUnavailable, errorUnavailable
	}
	detail := strings.TrimPrefix(err.Error(), participants.ErrStaleEpoch.Error()+": ")
	return response{code, errorAnswer{word, cleanReason(detail)}}
}

// admit checks the method, the caller and the content type, and reads the body.
func (s *server) admit(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	if r.Method != http.MethodPost {
		return nil, refuse(http.StatusMethodNotAllowed, errorInvalid, "method %s is not allowed; use POST", r.Method)
	}
	if err := s.authenticate(r); err != nil {
		return nil, err
	}
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != contentType {
		return nil, refuse(http.StatusUnsupportedMediaType, errorInvalid, "the content type must be %s", contentType)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequest))
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return nil, refuse(http.StatusRequestEntityTooLarge, errorInvalid, "the body is larger than %d bytes", maxRequest)
	case err != nil:
		return nil, invalid(fmt.Errorf("the body was truncated: %w", err))
	}
	return body, nil
}

func (s *server) authenticate(r *http.Request) error {
	if len(s.options.Tokens) == 0 {
		return nil
	}
	kind, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	presented := sha256.Sum256([]byte(token)) // Hashes have equal length, so comparing them takes constant time.
	for _, reference := range s.options.Tokens {
		taken, err := reference.Resolve()
		if err != nil {
			s.options.Log.Error("failed to read a configured bearer token", "error", err)
			continue
		}
		expected := sha256.Sum256([]byte(taken))
		if subtle.ConstantTimeCompare(presented[:], expected[:]) == 1 && strings.EqualFold(kind, "Bearer") {
			return nil
		}
	}
	return refuse(http.StatusUnauthorized, errorUnauthenticated, "missing or invalid bearer token")
}
