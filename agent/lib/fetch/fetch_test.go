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

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const secret = "s3cret+key"

// maxBytes is the size limit of a response in these tests.
const maxBytes = 1000

// getWithSecrets sends a request with secrets in the user info, the query string and a header.
func getWithSecrets(t *testing.T, c *Client, base, path string) (*Response, error) {
	t.Helper()
	target := strings.Replace(base, "://", "://user:s3cret-password@", 1) + path + "?key=s3cret-query"
	r, err := http.NewRequest(http.MethodGet, target, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("X-Api-Key", secret)

	response, err := c.Do(t.Context(), r)
	if err != nil && strings.Contains(err.Error(), "s3cret") {
		t.Errorf("the error contains a secret: %v", err)
	}
	return response, err
}

func startServer(t *testing.T, h http.HandlerFunc) string {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	return srv.URL
}

// startFaultyServer returns the URL of a server that misbehaves in a different way on each path.
func startFaultyServer(t *testing.T) string {
	other := startServer(t, func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another host got a request with a key: %s", r.URL)
	})
	return startServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/good":
			_, _ = io.WriteString(w, r.UserAgent())
		case "/large":
			_, _ = w.Write(make([]byte, maxBytes+1))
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
}

// Whatever the server does, the response is limited in size, and the error gives the reason.
func TestClientEnforcesLimits(t *testing.T) {
	base := startFaultyServer(t)
	client := New(Options{
		UserAgent:       "mxshield/1",
		MaxBytes:        maxBytes,
		Timeout:         time.Minute,
		Secrets:         []string{secret},
		FollowRedirects: true,
	})

	got, err := getWithSecrets(t, client, base, "/good")
	if err != nil || string(got.Body) != "mxshield/1" {
		t.Errorf("GET /good = %+v, %v; want the user agent as the body", got, err)
	}
	got, err = getWithSecrets(t, client, base, "/missing")
	if err != nil || got.StatusText() != "404 Not Found" {
		t.Errorf("GET /missing = %+v, %v; want 404 Not Found", got, err)
	}

	for path, want := range map[string]string{
		"/large":   "larger than 1000 bytes",
		"/bomb":    "larger than 1000 bytes",
		"/headers": "header",
		"/loop":    "too many redirects",
		"/away":    "another host",
		"/nowhere": "invalid URL",
		"/short":   "EOF",
	} {
		_, err := getWithSecrets(t, client, base, path)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("GET %s returned error %v, want %q", path, err, want)
		}
	}
}

func TestEndlessResponseTimesOut(t *testing.T) {
	client := New(Options{Timeout: 50 * time.Millisecond, Secrets: []string{secret}})

	_, err := getWithSecrets(t, client, startFaultyServer(t), "/endless")

	if !errors.Is(err, context.DeadlineExceeded) || err.Error() != "request timed out" {
		t.Errorf("GET /endless returned error %v, want a timeout", err)
	}
}

func TestRedirectIsNotFollowedByDefault(t *testing.T) {
	got, err := getWithSecrets(t, New(Options{}), startFaultyServer(t), "/away")

	if err != nil || got.Status != http.StatusFound {
		t.Errorf("GET /away = %+v, %v; want status 302", got, err)
	}
}

func TestClosedPortReturnsErrNotReached(t *testing.T) {
	closed := httptest.NewServer(nil)
	closed.Close()

	_, err := getWithSecrets(t, New(Options{}), closed.URL, "/")

	if !errors.Is(err, ErrNotReached) || !strings.Contains(err.Error(), "refused") {
		t.Errorf("GET from a closed port returned error %v, want ErrNotReached for a refused connection", err)
	}
}

// TestRetryAfterHeaderParsing covers Retry-After and X-RateLimit-Reset with valid and invalid numbers and dates.
func TestRetryAfterHeaderParsing(t *testing.T) {
	now := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	date := func(d time.Duration) string { return now.Add(d).Format(http.TimeFormat) }
	unix := func(d time.Duration) string { return strconv.FormatInt(now.Add(d).Unix(), 10) }
	for _, tt := range []struct {
		status  int
		headers string // "name: value" pairs, separated by |
		wait    time.Duration
	}{
		{429, "", time.Hour},
		{429, "Retry-After: 300", 5 * time.Minute},
		{429, "Retry-After: " + date(2*time.Hour), 2 * time.Hour},
		// The server's clock is ahead.
		{429, "Retry-After: " + date(2*time.Hour) + "|Date: " + date(time.Hour), time.Hour},
		{429, "X-RateLimit-Reset: " + unix(3*time.Hour), 3 * time.Hour},
		{429, "X-RateLimit-Reset: 120", 2 * time.Minute},
		{429, "Retry-After: 600|X-RateLimit-Reset: " + unix(3*time.Hour), 10 * time.Minute},
		{429, "Retry-After: soon|X-RateLimit-Reset: 1200", 20 * time.Minute},

		// The delay is between a minute and a day. Without a valid value, which must fit a uint64, it is an hour.
		{429, "Retry-After: 0", time.Minute},
		{429, "Retry-After: -5", time.Hour},
		{429, "Retry-After: " + date(-time.Hour), time.Minute},
		{429, "Retry-After: 18446744073709551615", 24 * time.Hour},
		{429, "Retry-After: 99999999999999999999999", time.Hour},
		{429, "X-RateLimit-Reset: 18446744073709551615", 24 * time.Hour},

		// Of the other statuses, only 503 can request a delay.
		{503, "Retry-After: 300", 5 * time.Minute},
		{503, "", 0},
		{500, "Retry-After: 300", 0},
		{200, "X-RateLimit-Reset: 300", 0},
	} {
		header := http.Header{}
		for line := range strings.SplitSeq(tt.headers, "|") {
			name, value, _ := strings.Cut(line, ": ")
			header.Set(name, value)
		}

		var got time.Duration
		err := checkRetryAfter(&Response{Status: tt.status, Header: header}, now)
		if retry, ok := errors.AsType[*RetryAfterError](err); ok {
			got = retry.Until.Sub(now)
		}
		if got != tt.wait {
			t.Errorf("delay after status %d with %q = %v, want %v", tt.status, tt.headers, got, tt.wait)
		}
	}
}

// The response is returned along with the error, because some services put details in the body.
func TestRateLimitedResponseKeepsBody(t *testing.T) {
	base := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, "daily limit")
	})

	response, err := getWithSecrets(t, New(Options{}), base, "/")

	if _, ok := errors.AsType[*RetryAfterError](err); !ok || !strings.Contains(err.Error(), "429 Too Many Requests") {
		t.Errorf("got error %v, want a RetryAfterError with the status", err)
	}
	if response == nil || string(response.Body) != "daily limit" {
		t.Errorf("got the response %+v, want its body", response)
	}
}

// A secret is masked in plain and in URL-encoded form. A URL is reduced to its host, or masked if it has none.
func TestRedactRemovesSecretsAndURLs(t *testing.T) {
	c := New(Options{Secrets: []string{secret, ""}})
	text := fmt.Sprintf("no %s, s3cret%%2Bkey at http://u:s3cret@a.example:81/s3cret?s3cret, (ftp://s3cret@/x)", secret)
	if got, want := c.Redact(text), "no ***, *** at a.example:81 (***"; got != want {
		t.Errorf("Redact(%q) = %q, want %q", text, got, want)
	}
}
