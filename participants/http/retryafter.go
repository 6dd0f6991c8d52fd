package httpparticipant

import (
	"net/http"
	"strconv"
	"time"
)

// maxRetryAfter keeps a mistaken Retry-After from stopping requests for days.
const maxRetryAfter = time.Hour

// RetryAfter returns the pause that a response asks for, in seconds or as a date. It is at most an hour.
func RetryAfter(response http.Header) (_ time.Duration, ok bool) {
	text := response.Get("Retry-After")
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds >= 0 {
		return time.Duration(min(seconds, maxRetryAfter.Seconds()) * float64(time.Second)), true
	}
	if at, err := http.ParseTime(text); err == nil {
		return min(max(time.Until(at), 0), maxRetryAfter), true
	}
	return 0, false
}
