package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/limits"
)

// This file turns an HTTP request into the message of a gRPC method, and explains its mistakes.

// httpRequest is a request to the API.
type httpRequest struct {
	*http.Request
	server *Server

	// set by read
	route    *route
	values   []string // of the route's parameters
	rpc      string   // the full gRPC method
	query    url.Values
	body     []byte // valid JSON, or empty; dropped by decode
	memory   limits.Reservation
	deadline time.Time // zero if the client set none
	events   bool      // whether the client asked for server-sent events

	decoded bool // set by decode
}

var errNoRoute = errors.New("no such route")

// read receives the body, and checks what does not depend on the message's type.
func (r *httpRequest) read(w http.ResponseWriter) (err error) {
	r.route, r.values = r.server.routes.find(r.URL.Path)
	r.rpc, r.events = r.route.rpcs[r.Method], slices.Contains(r.Header["Accept"], eventStream)
	r.memory = r.server.cfg.Limiter.NewReservation(r.rpc)
	timeout, invalidTimeout := parseTimeout(r.Header.Get(timeoutHeader))
	if timeout > 0 {
		r.deadline = time.Now().Add(timeout)
	}
	if err := r.receive(w); err != nil {
		return err
	}
	if err := r.memory.Decode(r.Context(), r.checkBody); err != nil {
		return err
	}
	if r.query, err = checkTarget(r.Request); err != nil {
		return err
	}
	if _, ok := r.server.handlers[r.rpc]; !ok {
		return errNoRoute
	}
	return invalidTimeout
}

// decode fills the method's message. The path overrides the body. The error is a status.
func (r *httpRequest) decode(message any) error {
	if err := r.memory.Decode(r.Context(), func() error { return r.fill(message.(proto.Message)) }); err != nil {
		return r.reject(err)
	}
	r.body, r.decoded = nil, true
	return nil
}

func (r *httpRequest) fill(m proto.Message) error {
	resource := m // what the body and the path describe
	if put, ok := m.(*decreev1.PutRequest); ok {
		put.Participant = &decreev1.Participant{}
		resource = put.Participant
	}
	var bad apierr.Invalid
	if r.Method == http.MethodPost || r.Method == http.MethodPut {
		bad = decodeBody(r.body, r.Header, resource)
	}
	for i, name := range r.route.parameters {
		if runtime.PopulateFieldFromPath(resource, name, r.values[i]) != nil {
			bad.Add(apierr.ReasonInvalidRequest, name, "must be an integer") // A string cannot fail.
		}
	}
	if len(r.query) > 0 {
		if err := runtime.PopulateQueryParameters(m, r.query, &utilities.DoubleArray{}); err != nil {
			bad.Add(apierr.ReasonInvalidRequest, "query", "%v", err)
		}
	}
	// A branch's JSON is kept in two forms, so the message can be larger than the body.
	if limit := r.server.cfg.Limiter.MaxRequestBytes(); proto.Size(m) > limit {
		bad.Add(apierr.ReasonTooLarge, "body", "must be at most %d bytes after decoding", limit)
	}
	return bad.Err()
}

// reject counts a request that will not reach its handler, and returns err as a status.
func (r *httpRequest) reject(err error) error {
	r.server.cfg.OnReject(r.rpc, r.Request, err)
	return apierr.Status(err, "")
}

func (r *httpRequest) responseType() string {
	if r.events {
		return eventStream
	}
	return "application/json"
}

// timeoutHeader says how long the client will wait, in gRPC's format.
const timeoutHeader = "Grpc-Timeout"

var timeoutUnits = map[byte]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

func parseTimeout(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	unit, known := timeoutUnits[text[len(text)-1]]
	count, err := strconv.ParseUint(text[:len(text)-1], 10, 64)
	if !known || err != nil {
		return 0, apierr.InvalidField(apierr.ReasonInvalidRequest, timeoutHeader, "must be an integer and a unit, such as 9S or 9000m for nine seconds")
	}
	return time.Duration(min(count, uint64(math.MaxInt64/unit))) * unit, nil
}

// maxDiscarded limits how much of a rejected body is read and dropped.
const maxDiscarded = 64 << 20

// receive reads the body within the memory budget.
func (r *httpRequest) receive(w http.ResponseWriter) (err error) {
	limit := r.server.cfg.Limiter.MaxRequestBytes()
	switch size := r.ContentLength; {
	case size < 0:
		r.body, err = r.memory.ReadUnsized(r.Body, func(size int) error { return r.reserve(w, size) })
	case size <= int64(limit):
		if err = r.reserve(w, int(size)); err == nil {
			r.body = make([]byte, size)
			if _, err := io.ReadFull(r.Body, r.body); err != nil {
				return limits.Unreadable(err)
			}
		}
	}
	if r.ContentLength > int64(limit) || len(r.body) > limit {
		err = apierr.InvalidField(apierr.ReasonTooLarge, "body", fmt.Sprintf("must be at most %d bytes", limit))
	}
	if err != nil {
		r.discard()
		return err
	}
	// The body has been read, so only writes need a deadline. If the read deadline stayed,
	// net/http's background read would time out and cancel a long call.
	if err := http.NewResponseController(w).SetReadDeadline(time.Time{}); err != nil {
		return fmt.Errorf("clear the read deadline: %w", err)
	}
	return nil
}

// reserve waits for memory, and then gives the client its full time to send the body, even if that
// will be discarded.
func (r *httpRequest) reserve(w http.ResponseWriter, size int) error {
	if size <= limits.SmallRequest {
		return nil
	}
	ctx := r.Context()
	if !r.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, r.deadline)
		defer cancel()
	}
	buffered := limits.StreamWindow
	if r.ProtoMajor == 1 {
		buffered = limits.SmallRequest // The rest stays in the socket.
	}
	err := r.memory.Reserve(ctx, size, buffered)
	return cmp.Or(err, http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)))
}

// discard drops a rejected body. Many clients read the response only after they have sent everything,
// and would otherwise see a reset connection. One that waits for 100 Continue has sent nothing.
func (r *httpRequest) discard() {
	r.body = nil
	r.memory.Release()
	if r.ContentLength < 0 || r.ContentLength <= maxDiscarded && r.Header.Get("Expect") == "" {
		io.CopyN(io.Discard, r.Body, maxDiscarded) // The client may be gone.
	}
}

// checkBody makes sure that the body is empty or valid JSON, and converts it to UTF-8.
func (r *httpRequest) checkBody() (err error) {
	sent := r.body
	if len(bytes.TrimSpace(sent)) == 0 {
		r.body = nil
		return nil
	}
	if r.body, err = input.JSON(sent); err != nil {
		return explainBody(r.Request, sent, err)
	}
	if r.Method == http.MethodGet && bytes.Contains(r.body, []byte(`"branches"`)) {
		return apierr.InvalidField(apierr.ReasonInvalidRequest, "method", "use POST to submit a transaction; GET only reads transactions")
	}
	return r.server.cfg.Limiter.CheckJSON(r.body)
}

// bodyExample shows the most common request body in error messages.
const bodyExample = `such as {"branches": [...]}`

var (
	fileName = regexp.MustCompile(`^[\w./-]+\.json\s*$`)
	// otherFormat matches the start of form data, YAML and XML, but never a JSON object.
	otherFormat = regexp.MustCompile(`^\s*[\w<%-]`)
)

// explainBody says what is wrong with a body that is not JSON.
func explainBody(r *http.Request, body []byte, err error) error {
	var bad apierr.Invalid
	switch encoding := r.Header.Get("Content-Encoding"); {
	case encoding != "" && !strings.EqualFold(encoding, "identity"):
		bad.Add(apierr.ReasonInvalidRequest, "body", "compression is not supported; send the body without Content-Encoding")
	case fileName.Match(body):
		bad.Add(apierr.ReasonInvalidRequest, "body", "looks like a file name; use curl -d @%s to send the file's contents", bytes.TrimSpace(body))
	case otherFormat.Match(body):
		bad.Add(apierr.ReasonInvalidRequest, "body", "want JSON, %s", bodyExample)
	default:
		return invalidBody(err)
	}
	return bad
}

// checkTarget rejects a URL that has invalid UTF-8, which gRPC cannot carry, or unknown or invalid
// parameters. It returns the query parameters.
func checkTarget(r *http.Request) (url.Values, error) {
	var bad apierr.Invalid
	if !utf8.ValidString(r.URL.Path) {
		bad.Add(apierr.ReasonInvalidRequest, "path", "not UTF-8")
	}
	if r.URL.RawQuery == "" {
		return nil, bad.Err()
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	known := parametersOf(r)
	for name, values := range query {
		i := slices.IndexFunc(known, func(f protoreflect.FieldDescriptor) bool { return f.TextName() == name || f.JSONName() == name })
		if i < 0 {
			bad.Add(apierr.ReasonInvalidRequest, strings.ToValidUTF8(name, "\uFFFD"), "unknown parameter%s", parameterHint(name, known))
			continue
		}
		for at, value := range values {
			var mistake string
			if values[at], mistake = readParameter(known[i], value); mistake != "" {
				bad.Add(apierr.ReasonInvalidRequest, name, "%s", mistake)
			}
		}
	}
	if err != nil && len(known) > 0 {
		bad.Add(apierr.ReasonInvalidRequest, "query", "%v", err)
	}
	return query, bad.Err()
}

// parametersOf returns the fields that a request may have as parameters.
func parametersOf(r *http.Request) []protoreflect.FieldDescriptor {
	var request proto.Message
	names := []protoreflect.Name{"reason", "replace"} // the fields that are not in the body of a PUT
	switch target := r.Method + " " + r.URL.Path; {
	case target == "GET /v1/transactions":
		request, names = &decreev1.ListRequest{}, nil
	case strings.HasPrefix(target, "GET /v1/transactions/") && strings.HasSuffix(target, "/timeline"):
		request, names = &decreev1.GetTimelineRequest{}, []protoreflect.Name{"unstaged"}
	case target == "GET /v1/verdicts":
		request, names = &decreev1.ListVerdictsRequest{}, nil
	case target == "GET /v1/transactions:watch":
		request, names = &decreev1.WatchRequest{}, nil
	case target == "GET /v1/cluster":
		request, names = &decreev1.StatusRequest{}, nil
	case target == "GET /v1/live":
		request, names = &decreev1.LookRequest{}, nil
	case target == "GET /v1/live:watch":
		request, names = &decreev1.WatchClusterRequest{}, nil
	case target == "GET /v1/deliveries":
		request, names = &decreev1.ListDeliveriesRequest{}, nil
	case target == "GET /v1/audit":
		request, names = &decreev1.ListAuditRequest{}, nil
	case r.Method == http.MethodPut:
		request = &decreev1.PutRequest{}
	case r.Method == http.MethodDelete:
		request = &decreev1.DeleteRequest{}
	default:
		return nil
	}
	var fields []protoreflect.FieldDescriptor
	all := request.ProtoReflect().Descriptor().Fields()
	for i := range all.Len() {
		if names == nil || slices.Contains(names, all.Get(i).Name()) {
			fields = append(fields, all.Get(i))
		}
	}
	return fields
}

// parameterHint returns a hint to append to the error about an unknown parameter.
func parameterHint(name string, known []protoreflect.FieldDescriptor) string {
	names := make([]string, len(known))
	for i, f := range known {
		names[i] = f.TextName()
	}
	if near := input.Near(name, names); near != "" {
		return "; did you mean " + near + "?"
	}
	if len(names) == 0 {
		return "; this request takes its fields in the body"
	}
	return "; valid parameters are " + strings.Join(names, ", ")
}

// readParameter converts a parameter's value to the form that grpc-gateway expects, or describes
// why it is invalid.
func readParameter(f protoreflect.FieldDescriptor, value string) (read, mistake string) {
	var err error
	switch f.Kind() {
	case protoreflect.EnumKind:
		if _, err = strconv.Atoi(value); err != nil {
			read, words := apijson.FindValue(f.Enum(), value)
			if read == "" {
				return "", "must be one of " + words
			}
			return read, ""
		}
	case protoreflect.BoolKind:
		if _, err = strconv.ParseBool(value); err != nil {
			return "", "must be true or false"
		}
	case protoreflect.MessageKind:
		if _, err = time.Parse(time.RFC3339, value); err != nil && f.Message().FullName() == "google.protobuf.Timestamp" {
			return "", "must be a time such as 2006-01-02T15:04:05Z"
		}
	case protoreflect.Uint32Kind:
		if _, err = strconv.ParseUint(value, 10, 32); err != nil {
			return "", "must be an integer"
		}
	case protoreflect.Uint64Kind:
		if _, err = strconv.ParseUint(value, 10, 64); err != nil {
			return "", "must be an integer"
		}
	}
	if !utf8.ValidString(value) {
		return "", "not UTF-8"
	}
	return value, ""
}
