package fetch

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"
)

const secret = "s3cret+key"

// getWithSecrets sends a request with secrets in the user info, the query string and a header.
func getWithSecrets(t *testing.T, c *Client, base, path string) (*Response, error) {
	t.Helper()
	r, err := http.NewRequest(http.MethodGet, strings.Replace(base, "://", "://user:"+"s3cret-password@", 1)+path+"?key=s3cret-query", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("X-Api-Key", secret)
	a, err := c.Do(t.Context(), r)
	if err != nil && strings.Contains(err.Error(), "s3cret") {
		t.Errorf("the error contains a secret: %v", err)
	}
	return a, err
}

func startServer(t *testing.T, h http.HandlerFunc) string {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	return srv.URL
}

// Whatever the server does, the response is limited in size and time, and the error gives the reason.
func TestClientEnforcesLimits(t *testing.T) {
	other := startServer(t, func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another host got a request with a key: %s", r.URL)
	})
	base := startServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/good":
			_, _ = io.WriteString(w, r.UserAgent())
		case "/large":
			_, _ = w.Write(make([]byte, 1001))
		case "/bomb":
			w.Header().Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(w)
			for range 10_000 { // 100 MB compressed to 100 kB
				if _, err := z.Write(make([]byte, 10_000)); err != nil {
					return
				}
			}
			_ = z.Close()
		case "/endless":
			w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		case "/headers":
			w.Header().Set("X-Long", strings.Repeat("x", 100<<10))
		case "/loop":
			http.Redirect(w, r, "/loop?key=s3cret-query", http.StatusFound)
		case "/away":
			http.Redirect(w, r, other+"/?key=s3cret-query", http.StatusFound)
		case "/nowhere":
			w.Header().Set("Location", "/s3cret-query%zz")
			w.WriteHeader(http.StatusFound)
		case "/short":
			w.Header().Set("Content-Length", "100")
		case "/missing":
			http.NotFound(w, r)
		}
	})
	c := New(Options{UserAgent: "mxshield/1", MaxBytes: 1000, Timeout: time.Minute, Secrets: []string{secret}, FollowRedirects: true})
	if a, err := getWithSecrets(t, c, base, "/good"); err != nil || string(a.Body) != "mxshield/1" {
		t.Errorf("%v %v", a, err)
	}
	if a, err := getWithSecrets(t, c, base, "/missing"); err != nil || a.StatusText() != "404 Not Found" {
		t.Errorf("%v %v", a, err)
	}
	for path, want := range map[string]string{
		"/large": "larger than 1000 bytes", "/bomb": "larger than 1000 bytes", "/headers": "header", "/loop": "too many redirects", "/away": "another host",
		"/nowhere": "invalid URL", "/short": "EOF",
	} {
		if _, err := getWithSecrets(t, c, base, path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
	}
	c.opts.Timeout = 50 * time.Millisecond
	if _, err := getWithSecrets(t, c, base, "/endless"); !errors.Is(err, context.DeadlineExceeded) || err.Error() != "request timed out" {
		t.Errorf("stalled response body: %v", err)
	}
	noRedirects := New(Options{})
	if a, err := getWithSecrets(t, noRedirects, base, "/away"); err != nil || a.Status != http.StatusFound {
		t.Errorf("redirects disabled: %v %v", a, err)
	}
	if _, err := getWithSecrets(t, noRedirects, "http://127.0.0.1:1", "/"); !errors.Is(err, ErrNotReached) || !strings.Contains(err.Error(), "refused") {
		t.Errorf("closed port: %v", err)
	}
}

// TestRetryAfterHeaderParsing covers Retry-After and X-RateLimit-Reset with valid and invalid numbers and dates.
func TestRetryAfterHeaderParsing(t *testing.T) {
	now := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	date := func(d time.Duration) string { return now.Add(d).Format(http.TimeFormat) }
	unix := func(d time.Duration) string { return strconv.FormatInt(now.Add(d).Unix(), 10) }
	for _, x := range []struct {
		status  int
		headers string // "name: value" pairs, separated by |
		wait    time.Duration
	}{
		{429, "", time.Hour},
		{429, "Retry-After: 300", 5 * time.Minute},
		{429, "Retry-After: " + date(2*time.Hour), 2 * time.Hour},
		{429, "Retry-After: " + date(2*time.Hour) + "|Date: " + date(time.Hour), time.Hour}, // the server's clock is ahead
		{429, "X-RateLimit-Reset: " + unix(3*time.Hour), 3 * time.Hour},
		{429, "X-RateLimit-Reset: 120", 2 * time.Minute},
		{429, "Retry-After: 600|X-RateLimit-Reset: " + unix(3*time.Hour), 10 * time.Minute},
		{429, "Retry-After: soon|X-RateLimit-Reset: 1200", 20 * time.Minute},
		{429, "Retry-After: 0", time.Minute},
		{429, "Retry-After: -5", time.Hour},
		{429, "Retry-After: " + date(-time.Hour), time.Minute},
		{429, "Retry-After: 18446744073709551615", 24 * time.Hour},
		{429, "Retry-After: 99999999999999999999999", time.Hour},
		{429, "X-RateLimit-Reset: 18446744073709551615", 24 * time.Hour},
		{503, "Retry-After: 300", 5 * time.Minute},
		{503, "", 0},
		{500, "Retry-After: 300", 0},
		{200, "X-RateLimit-Reset: 300", 0},
	} {
		h := http.Header{}
		for line := range strings.SplitSeq(x.headers, "|") {
			name, value, _ := strings.Cut(line, ": ")
			h.Set(name, value)
		}
		err := checkRetryAfter(&Response{Status: x.status, Header: h}, now)
		var l *RetryAfterError
		if !errors.As(err, &l) {
			l = &RetryAfterError{Until: now}
		}
		if got := l.Until.Sub(now); got != x.wait {
			t.Errorf("%d %q: %v, want %v", x.status, x.headers, got, x.wait)
		}
	}
}

// The response is returned along with the error, because some services put details in the body.
func TestRateLimitedResponseKeepsBody(t *testing.T) {
	base := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, "daily limit")
	})
	a, err := getWithSecrets(t, New(Options{}), base, "/")
	var l *RetryAfterError
	if !errors.As(err, &l) || a == nil || string(a.Body) != "daily limit" || !strings.Contains(err.Error(), "429 Too Many Requests") {
		t.Errorf("%v %v", a, err)
	}
}

func TestRedactRemovesSecretsAndURLs(t *testing.T) {
	c := New(Options{Secrets: []string{secret, ""}})
	text := fmt.Sprintf("no %s, s3cret%%2Bkey at http://u:s3cret@a.example:81/s3cret?s3cret, (ftp://s3cret@/x)", secret)
	if got, want := c.Redact(text), "no ***, *** at a.example:81 (***"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
