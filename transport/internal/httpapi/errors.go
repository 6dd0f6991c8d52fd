package httpapi

import (
	"encoding/json"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/transport/internal/apierr"
)

// errorBody is an error as JSON.
type errorBody struct {
	Code         string          `json:"code"`
	Reason       string          `json:"reason"`
	Message      string          `json:"message"`
	TxID         string          `json:"txid,omitempty"`
	Participant  string          `json:"participant,omitempty"`
	FirstTxID    string          `json:"first_txid,omitempty"`
	FirstOutcome string          `json:"first_outcome,omitempty"`
	Values       json.RawMessage `json:"values,omitempty"`
	RetryAfter   string          `json:"retry_after,omitempty"`
	Violations   []violationBody `json:"violations,omitempty"`
}

type violationBody struct {
	Field       string `json:"field"`
	Description string `json:"description"`
}

func bodyOf(st *status.Status) errorBody {
	b := errorBody{Code: codeName(st.Code()), Message: st.Message(), Reason: apierr.ReasonInternal}
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			b.Reason, b.TxID = d.GetReason(), d.GetMetadata()[apierr.MetadataTxID]
			b.Participant = d.GetMetadata()[apierr.MetadataParticipant]
			b.FirstTxID, b.FirstOutcome = d.GetMetadata()[apierr.MetadataFirstTxID], d.GetMetadata()[apierr.MetadataFirstOutcome]
			if values := []byte(d.GetMetadata()[apierr.MetadataValues]); json.Valid(values) {
				b.Values = values
			}
		case *errdetails.RetryInfo:
			b.RetryAfter = d.GetRetryDelay().AsDuration().String()
		case *errdetails.BadRequest:
			for _, v := range d.GetFieldViolations() {
				b.Violations = append(b.Violations, violationBody{v.GetField(), v.GetDescription()})
			}
		}
	}
	b.Message += hints[b.Reason]
	return b
}

// hints suggest a follow-up request for some error reasons.
var hints = map[string]string{
	apierr.ReasonUnknownParticipant: "; GET /v1/participants lists the registered participants",
	apierr.ReasonMalformedTxID:      "; GET /v1/transactions?key=... finds a transaction by its key",
}

// codeName formats a code in the style of the gRPC documentation, such as NOT_FOUND.
func codeName(c codes.Code) string {
	var out strings.Builder
	for i, r := range c.String() {
		if i > 0 && r >= 'A' && r <= 'Z' {
			out.WriteByte('_')
		}
		out.WriteRune(r)
	}
	return strings.ToUpper(out.String())
}

// httpStatus follows grpc-gateway's mapping, except that FAILED_PRECONDITION is 409 and an
// oversized request is 413.
func httpStatus(c codes.Code, reason string) int {
	switch {
	case reason == apierr.ReasonTooLarge:
		return http.StatusRequestEntityTooLarge
	case c == codes.FailedPrecondition:
		return http.StatusConflict
	default:
		return runtime.HTTPStatusFromCode(c)
	}
}

func writeError(w http.ResponseWriter, st *status.Status) {
	body := bodyOf(st)
	if wait, err := time.ParseDuration(body.RetryAfter); err == nil {
		w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(wait.Seconds()))))
	}
	writeJSON(w, httpStatus(st.Code(), body.Reason), body)
}

// WriteError writes err in the API's format, with an HTTP status that the caller has chosen.
func WriteError(w http.ResponseWriter, code int, err error) {
	writeJSON(w, code, bodyOf(status.Convert(apierr.Status(err, ""))))
}

func (t routeTable) writeNoRoute(w http.ResponseWriter, r *http.Request) {
	code, body := http.StatusNotFound, errorBody{Code: "NOT_FOUND", Reason: "NO_SUCH_METHOD", Message: t.noRoute(r.Method, r.URL.Path)}
	if methods := t.methodsOf(r.URL.Path); methods != nil {
		code, body.Code = http.StatusMethodNotAllowed, "UNIMPLEMENTED"
		w.Header().Set("Allow", strings.Join(methods, ", "))
	}
	writeJSON(w, code, body)
}
