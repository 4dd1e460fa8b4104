package abusereport

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const testKey = "q7secretq7secretq7"

// fakeAbuseIPDB serves the response that a test sets and records the requests.
type fakeAbuseIPDB struct {
	mu       sync.Mutex
	handler  http.HandlerFunc
	requests []url.Values
}

func (d *fakeAbuseIPDB) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.Header.Get("Key") != testKey || r.Header.Get("Accept") != "application/json" {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	_ = r.ParseForm() // a missing value fails the test
	d.requests = append(d.requests, r.Form)
	d.handler(w, r)
}

func respond(code int, body string, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		statusResponse(code, header...)(w, r)
		fmt.Fprint(w, body)
	}
}

// These responses are taken from the API documentation (https://docs.abuseipdb.com/api/v2).
var (
	acceptedResponse  = respond(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":52}}`)
	duplicateResponse = respond(429, `{"errors":[{"detail":"You can only report the same IP address once in 15 minutes.","status":429,"source":{"parameter":"ip"}}]}`)
	rateLimitResponse = respond(429, `{"errors":[{"detail":"Daily rate limit of 1000 requests exceeded for this endpoint.","status":429}]}`, "Retry-After", "29241")
)

func newFakeAbuseIPDB(t *testing.T) (*fakeAbuseIPDB, *AbuseIPDB) {
	d := &fakeAbuseIPDB{handler: acceptedResponse}
	srv := httptest.NewServer(d)
	t.Cleanup(srv.Close)
	return d, NewAbuseIPDB(srv.URL, testKey, "test")
}

func TestAbuseIPDBCheckParsesScoreAndErrors(t *testing.T) {
	d, c := newFakeAbuseIPDB(t)
	a := netip.MustParseAddr("198.18.0.1")
	d.handler = respond(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":87,"totalReports":35,"numDistinctUsers":12,"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
	s, err := c.Check(t.Context(), a)
	if err != nil || s.Confidence != 87 || s.Reports != 35 || s.Reporters != 12 || s.LastReported.Year() != 2026 || d.requests[0].Get("ipAddress") != "198.18.0.1" {
		t.Errorf("%v %+v %v", err, s, d.requests)
	}
	d.handler = respond(200, `{"data":{"abuseConfidenceScore":0,"totalReports":0,"lastReportedAt":null}}`)
	if s, err := c.Check(t.Context(), a); err != nil || s != (Score{}) {
		t.Errorf("%v %+v", err, s)
	}
	for want, f := range map[string]http.HandlerFunc{
		"rejected the API key":     respond(401, `{"errors":[{"detail":"Authentication failed with `+testKey+`","status":401}]}`),
		"returned 500":             respond(500, testKey),
		"invalid response":         respond(200, "<html>"+testKey),
		"larger than":              respond(200, strings.Repeat("x", 1<<17)),
		"AbuseIPDB returned 302 F": respond(302, "", "Location", "/?key="+testKey),
	} {
		d.handler = f
		if _, err := c.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(hint.Text(err), testKey) {
			t.Errorf("%s: %v", want, err)
		}
	}
	requestCount := len(d.requests)
	d.handler = rateLimitResponse
	for range 3 {
		if _, err := c.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), "429 Too Many Requests; retry after") {
			t.Error(err)
		}
	}
	if len(d.requests) != requestCount+1 {
		t.Errorf("%d requests after the daily limit, want 1", len(d.requests)-requestCount)
	}
}

// offender returns the evidence against the i-th test source.
func offender(i int, now time.Time) *Evidence {
	return &Evidence{
		Source: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}),
		First:  now.Add(-time.Minute),
		Last:   now,
		Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 6, maillog.UnknownRecipient: 2, maillog.DNSBLReject: 100},
	}
}

func TestIPReportUsesOnlyFirstHandEvidence(t *testing.T) {
	now := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	n := NewIPReport(offender(1, now), now)
	if n == nil || n.Categories != "18,11" || n.Comment != "Mail server: 6 failed logins, 2 delivery attempts to unknown recipients, 2026-12-23 11:59:00 UTC to 2026-12-23 12:00:00 UTC" {
		t.Errorf("%+v", n)
	}
	few := &Evidence{
		Source: n.Source,
		Last:   now,
		Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 4, maillog.DNSBLReject: 100},
	}
	if n := NewIPReport(few, now); n != nil {
		t.Errorf("DNSBL rejections counted toward a report: %+v", n)
	}
}

// testOutbox is an Outbox with a fake clock.
type testOutbox struct {
	*Outbox
	now time.Time
}

func (o *testOutbox) add(i int) { o.Add(NewIPReport(offender(i, o.now), o.now), o.now) }

// advance moves the clock forward by d and sends the reports that become due.
func (o *testOutbox) advance(t *testing.T, d time.Duration) {
	for end := o.now.Add(d); o.now.Before(end); o.now = o.now.Add(time.Minute) {
		for o.ProcessNext(t.Context(), o.now) {
		}
	}
}

func allowAll(netip.Addr) bool { return true }

// An address is reported once a day, even across a restart, and not at all if it was unblocked. The test also covers
// both meanings of status 429: a duplicate report and the daily limit.
func TestOutboxSendsOneReportPerAddressPerDay(t *testing.T) {
	d, c := newFakeAbuseIPDB(t)
	unblocked := netip.MustParseAddr("198.18.0.9")
	may := func(a netip.Addr) bool { return a != unblocked }
	o := &testOutbox{NewOutbox(c, policyWithoutUnblocks(may), nil), time.Now()}
	o.add(1)
	o.add(1)
	o.add(9)
	if o.ProcessNext(t.Context(), o.now) {
		t.Error("a report was sent before reportDelay had passed")
	}
	o.advance(t, 10*time.Minute)
	if len(d.requests) != 1 || d.requests[0].Get("ip") != "198.18.0.1" || d.requests[0].Get("categories") != "18,11" || d.requests[0].Get("timestamp") == "" {
		t.Fatalf("%v", d.requests)
	}
	saved, ok := o.Save()
	if !ok {
		t.Fatal("Save reported no change")
	}
	o.Outbox = NewOutbox(c, policyWithoutUnblocks(may), saved)
	o.add(1)
	o.advance(t, time.Hour)
	if len(d.requests) != 1 {
		t.Errorf("reported again after a restart: %v", d.requests)
	}

	d.handler = duplicateResponse
	o.add(2)
	o.advance(t, time.Hour)
	if s := o.Status(o.now); len(d.requests) != 2 || s.Waiting != 0 || s.Problem != "" {
		t.Errorf("after a duplicate report: %d requests, %+v", len(d.requests), s)
	}

	d.handler = rateLimitResponse
	o.add(3)
	o.advance(t, 10*time.Minute)
	s := o.Status(o.now)
	if len(d.requests) != 3 || s.Waiting != 1 || !s.RateLimited || s.NextAttempt.Before(o.now.Add(5*time.Hour)) {
		t.Errorf("at the daily limit: %d requests, %+v", len(d.requests), s)
	}
	saved, _ = o.Save()
	o.Outbox = NewOutbox(c, policyWithoutUnblocks(may), saved)
	d.handler = acceptedResponse
	o.advance(t, time.Hour)
	if len(d.requests) != 3 {
		t.Error("the rate limit was lost in a restart")
	}
	o.advance(t, 8*time.Hour)
	if s := o.Status(o.now); len(d.requests) != 4 || s.Waiting != 0 || s.Sent != 3 || s.Problem != "" {
		t.Errorf("after the rate limit ended: %d requests, %+v", len(d.requests), s)
	}
	o.advance(t, 25*time.Hour)
	o.add(1)
	o.advance(t, time.Hour)
	if len(d.requests) != 5 {
		t.Error("the address was not reported again on the next day")
	}
}

// While the service fails, the outbox backs off and keeps its reports. The status gives the reason without revealing
// the API key.
func TestOutboxBacksOffOnServiceErrors(t *testing.T) {
	for want, f := range map[string]http.HandlerFunc{
		"rejected the API key": respond(401, testKey),
		"returned 502":         respond(502, testKey),
		"invalid response":     respond(200, testKey),
		"larger than":          respond(200, strings.Repeat("x", 1<<17)),
	} {
		d, c := newFakeAbuseIPDB(t)
		d.handler = f
		o := &testOutbox{NewOutbox(c, policyWithoutUnblocks(allowAll), nil), time.Now()}
		for i := range 50 {
			o.add(i)
		}
		o.advance(t, 12*time.Hour)
		s := o.Status(o.now)
		if len(d.requests) > 10 || s.Waiting != 50 || !strings.Contains(s.Problem, want) || s.RateLimited || strings.Contains(s.Problem, testKey) || !s.NextAttempt.After(o.now) {
			t.Errorf("%s: %d requests, %+v", want, len(d.requests), s)
		}
		d.handler = acceptedResponse
		o.advance(t, 7*time.Hour)
		if s := o.Status(o.now); s.Waiting != 0 || s.Sent != 50 {
			t.Errorf("%s: %+v", want, s)
		}
	}
	slow, c := newFakeAbuseIPDB(t)
	c.client = fetch.New(fetch.Options{Timeout: 50 * time.Millisecond, Secrets: []string{testKey}})
	slow.handler = func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	late := &testOutbox{NewOutbox(c, policyWithoutUnblocks(allowAll), nil), time.Now()}
	late.add(1)
	late.advance(t, 4*time.Minute)
	if s := late.Status(late.now); s.Waiting != 1 || !strings.Contains(s.Problem, "request timed out") {
		t.Errorf("after a timeout: %+v", s)
	}
	d, c := newFakeAbuseIPDB(t)
	d.handler = respond(422, `{"errors":[{"detail":"The ip must be a valid IP address.","status":422}]}`)
	o := &testOutbox{NewOutbox(c, policyWithoutUnblocks(allowAll), nil), time.Now()}
	o.add(1)
	o.advance(t, 12*time.Hour)
	if s := o.Status(o.now); len(d.requests) != 1 || s.Waiting != 0 {
		t.Errorf("an invalid report was sent %d times, want 1", len(d.requests))
	}
}

// Ten thousand attackers in an hour cause no more reports than the daily limit, and the queue stays bounded.
func TestOutboxEnforcesDailyLimit(t *testing.T) {
	sent := 0
	o := &testOutbox{NewOutbox(serviceFunc(func() error {
		sent++
		return nil
	}), policyWithoutUnblocks(allowAll), nil), time.Now()}
	for i := range 10_000 {
		o.add(i)
	}
	o.advance(t, 23*time.Hour)
	if sent != MaxReportsPerDay || o.Status(o.now).Waiting > maxQueuedReports {
		t.Errorf("%d sent, %+v", sent, o.Status(o.now))
	}
	o.advance(t, 48*time.Hour)
	if s := o.Status(o.now); s.Waiting != 0 {
		t.Errorf("expired reports are still queued: %+v", s)
	}
	ctx, cancel := context.WithCancel(t.Context())
	o.Outbox = NewOutbox(serviceFunc(func() error {
		cancel()
		return errors.New("canceled")
	}), policyWithoutUnblocks(allowAll), nil)
	o.add(1)
	o.now = o.now.Add(time.Hour)
	if o.ProcessNext(ctx, o.now) || o.Status(o.now).Waiting != 1 {
		t.Error("a report was lost on shutdown")
	}
}

// serviceFunc is a ReportService that calls the function for each request.
type serviceFunc func() error

func (r serviceFunc) Report(context.Context, *IPReport) error    { return r() }
func (r serviceFunc) Withdraw(context.Context, netip.Addr) error { return r() }

// policyWithoutUnblocks returns a Policy under which no source counts as unblocked.
func policyWithoutUnblocks(may func(netip.Addr) bool) Policy {
	return Policy{MayReport: may, UnblockedSince: func(netip.Addr, time.Time) bool { return false }}
}

// A report is withdrawn once after an operator unblocks the source, even if the first request is rate-limited.
func TestOutboxWithdrawsReportAfterUnblock(t *testing.T) {
	var requests []string
	statusCode := http.StatusTooManyRequests
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests = append(requests, r.Method+" "+r.URL.String())
		if r.Method == http.MethodDelete && statusCode != http.StatusOK {
			w.Header().Set("Retry-After", "7200")
			w.WriteHeader(statusCode)
		}
		fmt.Fprint(w, `{"data":{"numReportsDeleted":1}}`)
	}))
	defer srv.Close()
	source := netip.MustParseAddr("198.18.0.1")
	unblocked := false
	rules := policyWithoutUnblocks(allowAll)
	rules.UnblockedSince = func(a netip.Addr, _ time.Time) bool { return unblocked && a == source }
	o := NewOutbox(NewAbuseIPDB(srv.URL, "key", "mxshield"), rules, nil)
	now := time.Now()
	for i := range 3 {
		o.Add(&IPReport{Source: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), SendAfter: now}, now)
	}
	for o.ProcessNext(t.Context(), now) {
	}
	unblocked = true
	for range 3 {
		o.ProcessNext(t.Context(), now)
	}
	statusCode = http.StatusOK
	for range 3 {
		o.ProcessNext(t.Context(), now.Add(3*time.Hour))
	}
	const back = "DELETE /clear-address?ipAddress=198.18.0.1"
	if want := []string{"POST /report", "POST /report", "POST /report", back, back}; !slices.Equal(requests, want) {
		t.Errorf("%q", requests)
	}
}
