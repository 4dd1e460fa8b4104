package fetch

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// RetryAfterError is returned if a server responds with 429, or with 503 and a retry time.
type RetryAfterError struct {
	Until  time.Time // earliest retry, between a minute and a day from now
	Status string    // HTTP status, as in "429 Too Many Requests"
}

func (e *RetryAfterError) Error() string {
	return "the server returned " + e.Status + "; retry after " + hint.Time(e.Until.Local())
}

// Limits for the retry delay that a server may request.
const (
	minRetryDelay     = time.Minute
	defaultRetryDelay = time.Hour // used for a 429 response without a retry time
	maxRetryDelay     = 24 * time.Hour
)

// checkRetryAfter returns a RetryAfterError if the response requests a later retry, and nil otherwise.
func checkRetryAfter(response *Response, now time.Time) error {
	wait, hasDelay := parseRetryDelay(response.Header, now)
	isRateLimited := response.Status == http.StatusTooManyRequests
	// Without a retry time, 503 is an ordinary failure.
	isPlannedOutage := response.Status == http.StatusServiceUnavailable && hasDelay
	if !isRateLimited && !isPlannedOutage {
		return nil
	}

	if !hasDelay {
		wait = defaultRetryDelay
	}
	wait = min(max(wait, minRetryDelay), maxRetryDelay)
	return &RetryAfterError{Until: now.Add(wait), Status: response.StatusText()}
}

// parseRetryDelay returns the retry delay from the response headers. Retry-After holds seconds or a date (RFC 9110,
// section 10.2.3). X-RateLimit-Reset is not standardized: most services send a Unix time (AbuseIPDB's API
// documentation, "Daily Rate Limits"; GitHub), and some send seconds from now.
func parseRetryDelay(header http.Header, now time.Time) (time.Duration, bool) {
	serverNow := now
	if t, err := http.ParseTime(header.Get("Date")); err == nil {
		serverNow = t // the server's clock may differ from the local one
	}

	retryAfter := strings.TrimSpace(header.Get("Retry-After"))
	if wait, ok := parseSeconds(retryAfter); ok {
		return wait, true
	}
	if t, err := http.ParseTime(retryAfter); err == nil {
		return t.Sub(serverNow), true
	}

	const unixTime = 1_000_000_000 // header values from this number on are Unix times, not delays in seconds
	wait, ok := parseSeconds(strings.TrimSpace(header.Get("X-RateLimit-Reset")))
	if ok && wait >= unixTime*time.Second {
		return time.Unix(int64(wait/time.Second), 0).Sub(serverNow), true
	}
	return wait, ok
}

// parseSeconds parses a number of seconds. It caps values that would overflow a time.Duration.
func parseSeconds(text string) (time.Duration, bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, false
	}

	const maxSeconds = 1 << 33 // large enough for Unix times until after the year 2200
	return time.Duration(min(n, maxSeconds)) * time.Second, true
}
