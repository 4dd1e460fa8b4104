package abusereport

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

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

func (f *fakeAbuseIPDB) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if r.Header.Get("Key") != testKey || r.Header.Get("Accept") != "application/json" {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}

	_ = r.ParseForm() // a missing value fails the test
	f.requests = append(f.requests, r.Form)
	f.handler(w, r)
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
	duplicateResponse = respond(429, `{"errors":[{"detail":"You can only report the same IP address once in 15 minutes.",
"status":429,"source":{"parameter":"ip"}}]}`)
	rateLimitResponse = respond(429, `{"errors":[{"detail":"Daily rate limit of 1000 requests exceeded for this endpoint.",
"status":429}]}`, "Retry-After", "29241")
)

func newFakeAbuseIPDB(t *testing.T) (*fakeAbuseIPDB, *AbuseIPDB) {
	fake := &fakeAbuseIPDB{handler: acceptedResponse}
	srv := httptest.NewServer(fake)
	t.Cleanup(srv.Close)
	return fake, NewAbuseIPDB(srv.URL, testKey, "test")
}

func TestAbuseIPDBCheckParsesScoreAndErrors(t *testing.T) {
	fake, client := newFakeAbuseIPDB(t)
	a := netip.MustParseAddr("198.18.0.1")

	fake.handler = respond(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":87,"totalReports":35,`+
		`"numDistinctUsers":12,"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
	got, err := client.Check(t.Context(), a)
	if err != nil {
		t.Fatalf("Check(%s): %v", a, err)
	}
	want := Score{Confidence: 87, Reports: 35, Reporters: 12, LastReported: time.Date(2026, 12, 1, 10, 0, 0, 0, time.UTC)}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("Check(%s) mismatch (-want +got):\n%s", a, diff)
	}
	if queried := fake.requests[0].Get("ipAddress"); queried != a.String() {
		t.Errorf("Check(%s) queried %q, want the same address", a, queried)
	}

	fake.handler = respond(200, `{"data":{"abuseConfidenceScore":0,"totalReports":0,"lastReportedAt":null}}`)
	if s, err := client.Check(t.Context(), a); err != nil || s != (Score{}) {
		t.Errorf("Check of an address without reports = %+v, %v, want a zero score", s, err)
	}

	for want, handler := range map[string]http.HandlerFunc{
		"rejected the API key": respond(401, `{"errors":[{"detail":"Authentication failed with `+
			testKey+`","status":401}]}`),
		"returned 500":             respond(500, testKey),
		"invalid response":         respond(200, "<html>"+testKey),
		"larger than":              respond(200, strings.Repeat("x", 1<<17)),
		"AbuseIPDB returned 302 F": respond(302, "", "Location", "/?key="+testKey),
	} {
		fake.handler = handler
		_, err := client.Check(t.Context(), a)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(hint.Text(err), testKey) {
			t.Errorf("Check = %v, want an error that contains %q but not the key", err, want)
		}
	}

	requestCount := len(fake.requests)
	fake.handler = rateLimitResponse
	for range 3 {
		const want = "429 Too Many Requests; retry after"
		if _, err := client.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check at the daily limit = %v, want an error that contains %q", err, want)
		}
	}
	if len(fake.requests) != requestCount+1 {
		t.Errorf("%d requests after the daily limit, want 1", len(fake.requests)-requestCount)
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
	report := NewIPReport(offender(1, now), now)
	want := &IPReport{
		Source:     netip.MustParseAddr("198.18.0.1"),
		Categories: "18,11",
		Comment: "Mail server: 6 failed logins, 2 delivery attempts to unknown recipients, " +
			"2026-12-23 11:59:00 UTC to 2026-12-23 12:00:00 UTC",
		Time:      now,
		SendAfter: now.Add(reportDelay),
	}
	if diff := cmp.Diff(want, report, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Fatalf("NewIPReport mismatch (-want +got):\n%s", diff)
	}

	few := &Evidence{
		Source: report.Source,
		Last:   now,
		Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 4, maillog.DNSBLReject: 100},
	}
	if report := NewIPReport(few, now); report != nil {
		t.Errorf("NewIPReport = %+v, want nil, because DNSBL rejections are no evidence", report)
	}
}

// testOutbox is an Outbox with a fake clock.
type testOutbox struct {
	*Outbox
	now time.Time
}

// newTestOutbox returns an empty outbox that may report every address.
func newTestOutbox(service ReportService) *testOutbox {
	return &testOutbox{NewOutbox(service, policyWithoutUnblocks(allowAll), nil), time.Now()}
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
	fake, client := newFakeAbuseIPDB(t)
	unblocked := netip.MustParseAddr("198.18.0.9")
	may := func(a netip.Addr) bool { return a != unblocked }
	o := &testOutbox{NewOutbox(client, policyWithoutUnblocks(may), nil), time.Now()}

	o.add(1)
	o.add(1)
	o.add(9)
	if o.ProcessNext(t.Context(), o.now) {
		t.Error("a report was sent before reportDelay had passed")
	}

	o.advance(t, 10*time.Minute)
	if len(fake.requests) != 1 {
		t.Fatalf("requests = %v, want one", fake.requests)
	}
	form := fake.requests[0]
	if form.Get("ip") != "198.18.0.1" || form.Get("categories") != "18,11" || form.Get("timestamp") == "" {
		t.Fatalf("request = %v, want the address 198.18.0.1, the categories 18,11 and a timestamp", form)
	}

	saved, ok := o.Save()
	if !ok {
		t.Fatal("Save reported no change")
	}
	o.Outbox = NewOutbox(client, policyWithoutUnblocks(may), saved)
	o.add(1)
	o.advance(t, time.Hour)
	if len(fake.requests) != 1 {
		t.Errorf("requests after a restart = %v, want only the first", fake.requests)
	}

	fake.handler = duplicateResponse
	o.add(2)
	o.advance(t, time.Hour)
	if s := o.Status(o.now); len(fake.requests) != 2 || s.Waiting != 0 || s.Problem != "" {
		t.Errorf("after a duplicate report: %d requests and %+v, want 2, an empty queue and no problem", len(fake.requests), s)
	}

	fake.handler = rateLimitResponse
	o.add(3)
	o.advance(t, 10*time.Minute)
	s := o.Status(o.now)
	if len(fake.requests) != 3 || s.Waiting != 1 || !s.RateLimited || s.NextAttempt.Before(o.now.Add(5*time.Hour)) {
		t.Errorf("at the daily limit: %d requests and %+v, want 3 and a report that waits for hours", len(fake.requests), s)
	}

	saved, _ = o.Save()
	o.Outbox = NewOutbox(client, policyWithoutUnblocks(may), saved)
	fake.handler = acceptedResponse
	o.advance(t, time.Hour)
	if len(fake.requests) != 3 {
		t.Error("the rate limit was lost in a restart")
	}
	o.advance(t, 8*time.Hour)
	if s := o.Status(o.now); len(fake.requests) != 4 || s.Waiting != 0 || s.Sent != 3 || s.Problem != "" {
		t.Errorf("after the rate limit: %d requests and %+v, want 4, and 3 reports sent", len(fake.requests), s)
	}

	o.advance(t, 25*time.Hour)
	o.add(1)
	o.advance(t, time.Hour)
	if len(fake.requests) != 5 {
		t.Error("the address was not reported again on the next day")
	}
}

// While the service fails, the outbox backs off and keeps its reports. The status gives the reason without revealing
// the API key.
func TestOutboxBacksOffOnServiceErrors(t *testing.T) {
	for want, handler := range map[string]http.HandlerFunc{
		"rejected the API key": respond(401, testKey),
		"returned 502":         respond(502, testKey),
		"invalid response":     respond(200, testKey),
		"larger than":          respond(200, strings.Repeat("x", 1<<17)),
	} {
		fake, client := newFakeAbuseIPDB(t)
		fake.handler = handler
		o := newTestOutbox(client)
		for i := range 50 {
			o.add(i)
		}

		o.advance(t, 12*time.Hour)
		s := o.Status(o.now)
		if len(fake.requests) > 10 {
			t.Errorf("%s: %d requests in 12 hours, want at most 10", want, len(fake.requests))
		}
		if s.Waiting != 50 || s.RateLimited || !s.NextAttempt.After(o.now) {
			t.Errorf("%s: status = %+v, want 50 reports that wait for a retry, without a rate limit", want, s)
		}
		if !strings.Contains(s.Problem, want) || strings.Contains(s.Problem, testKey) {
			t.Errorf("problem = %q, want it to contain %q but not the key", s.Problem, want)
		}

		fake.handler = acceptedResponse
		o.advance(t, 7*time.Hour)
		if s := o.Status(o.now); s.Waiting != 0 || s.Sent != 50 {
			t.Errorf("%s: status after the recovery = %+v, want all 50 reports sent", want, s)
		}
	}

	// A timeout is retried too.
	slow, client := newFakeAbuseIPDB(t)
	client.client = fetch.New(fetch.Options{Timeout: 50 * time.Millisecond, Secrets: []string{testKey}})
	slow.handler = func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	late := newTestOutbox(client)
	late.add(1)
	late.advance(t, 4*time.Minute)
	if s := late.Status(late.now); s.Waiting != 1 || !strings.Contains(s.Problem, "request timed out") {
		t.Errorf("status after a timeout = %+v, want one report waiting and the timeout as the problem", s)
	}

	// An invalid report is not.
	fake, client := newFakeAbuseIPDB(t)
	fake.handler = respond(422, `{"errors":[{"detail":"The ip must be a valid IP address.","status":422}]}`)
	o := newTestOutbox(client)
	o.add(1)
	o.advance(t, 12*time.Hour)
	if s := o.Status(o.now); len(fake.requests) != 1 || s.Waiting != 0 {
		t.Errorf("an invalid report was sent %d times, want 1", len(fake.requests))
	}
}

// Ten thousand attackers in an hour cause no more reports than the daily limit, and the queue stays bounded.
func TestOutboxEnforcesDailyLimit(t *testing.T) {
	sent := 0
	o := newTestOutbox(serviceFunc(func() error {
		sent++
		return nil
	}))

	for i := range 10_000 {
		o.add(i)
	}
	o.advance(t, 23*time.Hour)
	if sent != MaxReportsPerDay {
		t.Errorf("%d reports were sent in a day, want %d", sent, MaxReportsPerDay)
	}
	if waiting := o.Status(o.now).Waiting; waiting > maxQueuedReports {
		t.Errorf("%d reports are queued, want at most %d", waiting, maxQueuedReports)
	}

	o.advance(t, 48*time.Hour)
	if s := o.Status(o.now); s.Waiting != 0 {
		t.Errorf("%d reports are queued after they expired, want none", s.Waiting)
	}

	// A report that is interrupted by a shutdown stays queued.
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
	policy := policyWithoutUnblocks(allowAll)
	policy.UnblockedSince = func(a netip.Addr, _ time.Time) bool { return unblocked && a == source }
	o := NewOutbox(NewAbuseIPDB(srv.URL, "key", "mxshield"), policy, nil)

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

	const withdrawal = "DELETE /clear-address?ipAddress=198.18.0.1"
	want := []string{"POST /report", "POST /report", "POST /report", withdrawal, withdrawal}
	if diff := cmp.Diff(want, requests); diff != "" {
		t.Errorf("requests mismatch (-want +got):\n%s", diff)
	}
}
