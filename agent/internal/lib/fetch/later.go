package fetch

import (
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Later is the error if a server wants to be asked later: it answers 429, or 503 with a time.
type Later struct {
	Until time.Time // between a minute and a day from now
	Says  string    // the status
}

func (l *Later) Error() string {
	return "it answers " + l.Says + ", and wants to be asked again after " + l.Until.UTC().Format("2006-01-02 15:04 MST")
}

// Bounds of what a server may ask for.
const (
	soonest = time.Minute
	unsaid  = time.Hour // it says 429, and no time
	latest  = 24 * time.Hour
)

// laterOf returns nil if the answer does not ask to come later.
func laterOf(a *Answer, now time.Time) error {
	if a.Status != http.StatusTooManyRequests && a.Status != http.StatusServiceUnavailable {
		return nil
	}
	wait, said := waitOf(a.Header, now)
	switch {
	case said:
		wait = min(max(wait, soonest), latest)
	case a.Status == http.StatusServiceUnavailable:
		return nil
	default:
		wait = unsaid
	}
	return &Later{Until: now.Add(wait), Says: a.Says()}
}

// waitOf reads how long to wait. Retry-After has seconds or a date (RFC 9110, section 10.2.3). X-RateLimit-Reset is in no standard: most
// services write the Unix time there (AbuseIPDB's documentation of its API, "Daily Rate Limits"; GitHub), some the seconds from now.
func waitOf(h http.Header, now time.Time) (time.Duration, bool) {
	server := now
	if t, err := http.ParseTime(h.Get("Date")); err == nil {
		server = t // its clock may be another than ours
	}
	if text := strings.TrimSpace(h.Get("Retry-After")); text != "" {
		if wait, ok := seconds(text); ok {
			return wait, true
		}
		if t, err := http.ParseTime(text); err == nil {
			return t.Sub(server), true
		}
	}
	const unixTime = 1_000_000_000 // a larger number is no number of seconds from now
	wait, ok := seconds(strings.TrimSpace(h.Get("X-RateLimit-Reset")))
	if ok && wait >= unixTime*time.Second {
		return time.Unix(int64(wait/time.Second), 0).Sub(server), true
	}
	return wait, ok
}

// seconds reads a number of seconds. One that is too large for a duration becomes a large one.
func seconds(text string) (time.Duration, bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, false
	}
	const most = 1 << 33 // beyond the year 2200
	return time.Duration(min(n, most)) * time.Second, true
}
