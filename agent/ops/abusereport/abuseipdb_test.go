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

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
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

// wantRequests checks the total number of requests.
func (f *fakeAbuseIPDB) wantRequests(t *testing.T, when string, want int) {
	t.Helper()
	if len(f.requests) != want {
		t.Fatalf("%s: got %d requests, want %d: %v", when, len(f.requests), want, f.requests)
	}
}

// respond returns a handler that sends a fixed response. header has pairs of names and values.
func respond(code int, body string, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		statusResponse(code, header...)(w, r)
		fmt.Fprint(w, body)
	}
}

// These responses are taken from the API documentation (https://docs.abuseipdb.com/api/v2).
var (
	acceptedResponse  = respond(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":52}}`)
	duplicateResponse = respond(429, `{"errors":[{`+
		`"detail":"You can only report the same IP address once in 15 minutes.",`+
		`"status":429,"source":{"parameter":"ip"}}]}`)
	rateLimitResponse = respond(429, `{"errors":[{`+
		`"detail":"Daily rate limit of 1000 requests exceeded for this endpoint.",`+
		`"status":429}]}`, "Retry-After", "29241") // about eight hours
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
	want := Score{
		Confidence:   87,
		Reports:      35,
		Reporters:    12,
		LastReported: time.Date(2026, 12, 1, 10, 0, 0, 0, time.UTC),
	}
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
}

// An error gives the reason, but never the API key, even if the service echoes it.
func TestAbuseIPDBCheckHidesKeyInErrors(t *testing.T) {
	fake, client := newFakeAbuseIPDB(t)
	a := netip.MustParseAddr("198.18.0.1")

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
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check = %v, want an error that contains %q", err, want)
		} else if text := hint.Text(err); strings.Contains(text, testKey) {
			t.Errorf("Check = %q, want an error without the key", text)
		}
	}
}

func TestAbuseIPDBCheckSendsNothingAfterDailyLimit(t *testing.T) {
	fake, client := newFakeAbuseIPDB(t)
	fake.handler = rateLimitResponse

	for range 3 {
		const want = "429 Too Many Requests; retry after"
		_, err := client.Check(t.Context(), netip.MustParseAddr("198.18.0.1"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check at the daily limit = %v, want an error that contains %q", err, want)
		}
	}

	fake.wantRequests(t, "after three checks", 1)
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
		Categories: "18,11", // AbuseIPDB's categories for brute force and email spam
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
		Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 4, maillog.DNSBLReject: 100}, // a report needs 5 offences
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

// add queues a report about the i-th test source, which is 198.18.0.i if i is small.
func (o *testOutbox) add(i int) { o.Add(NewIPReport(offender(i, o.now), o.now), o.now) }

// restart replaces the outbox with one that has loaded its saved state.
func (o *testOutbox) restart(t *testing.T, service ReportService, policy Policy) {
	t.Helper()
	saved, ok := o.Save()
	if !ok {
		t.Fatal("Save reported no change, want one")
	}
	o.Outbox = NewOutbox(service, policy, saved)
}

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
	policy := policyWithoutUnblocks(func(a netip.Addr) bool { return a != unblocked })
	o := &testOutbox{NewOutbox(client, policy, nil), time.Now()}

	// Source 1 is queued twice and reported once. Source 9 may not be reported.
	o.add(1)
	o.add(1)
	o.add(9)
	if o.ProcessNext(t.Context(), o.now) {
		t.Error("a report was sent at once, want it to wait for reportDelay")
	}
	o.advance(t, 10*time.Minute)
	fake.wantRequests(t, "after ten minutes", 1)
	form := fake.requests[0]
	if form.Get("ip") != "198.18.0.1" || form.Get("categories") != "18,11" || form.Get("timestamp") == "" {
		t.Fatalf("request = %v, want the address 198.18.0.1, the categories 18,11 and a timestamp", form)
	}

	// A restart does not repeat the report.
	o.restart(t, client, policy)
	o.add(1)
	o.advance(t, time.Hour)
	fake.wantRequests(t, "after a restart", 1)

	// A report that the service calls a duplicate counts as sent.
	fake.handler = duplicateResponse
	o.add(2)
	o.advance(t, time.Hour)
	fake.wantRequests(t, "after a duplicate report", 2)
	if s := o.Status(o.now); s.Waiting != 0 || s.Problem != "" {
		t.Errorf("status after a duplicate report = %+v, want an empty queue and no problem", s)
	}

	// At the daily limit, a report waits as long as the service asks, even across a restart.
	fake.handler = rateLimitResponse
	o.add(3)
	o.advance(t, 10*time.Minute)
	fake.wantRequests(t, "at the daily limit", 3)
	s := o.Status(o.now)
	if s.Waiting != 1 || !s.RateLimited {
		t.Errorf("status at the daily limit = %+v, want a rate limit and one report waiting", s)
	}
	if wait := s.Next.Sub(o.now); wait < 5*time.Hour {
		t.Errorf("at the daily limit, the next attempt is in %s, want at least 5 hours", wait)
	}

	o.restart(t, client, policy)
	fake.handler = acceptedResponse
	o.advance(t, time.Hour)
	fake.wantRequests(t, "after a restart at the daily limit", 3)

	o.advance(t, 8*time.Hour)
	fake.wantRequests(t, "after the daily limit", 4)
	if s := o.Status(o.now); s.Waiting != 0 || s.Sent != 3 || s.Problem != "" {
		t.Errorf("status after the daily limit = %+v, want 3 reports sent, none waiting and no problem", s)
	}

	// On the next day, source 1 is reported again.
	o.advance(t, 25*time.Hour)
	o.add(1)
	o.advance(t, time.Hour)
	fake.wantRequests(t, "on the next day", 5)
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
		if s.Waiting != 50 || s.RateLimited || !s.Next.After(o.now) {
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
}

func TestOutboxKeepsReportAfterTimeout(t *testing.T) {
	fake, client := newFakeAbuseIPDB(t)
	client.client = fetch.New(fetch.Options{Timeout: 50 * time.Millisecond, Secrets: []string{testKey}})
	fake.handler = func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	o := newTestOutbox(client)

	o.add(1)
	o.advance(t, 4*time.Minute)

	if s := o.Status(o.now); s.Waiting != 1 || !strings.Contains(s.Problem, "request timed out") {
		t.Errorf("status after a timeout = %+v, want one report waiting and the timeout as the problem", s)
	}
}

func TestOutboxDiscardsInvalidReport(t *testing.T) {
	fake, client := newFakeAbuseIPDB(t)
	fake.handler = respond(422, `{"errors":[{"detail":"The ip must be a valid IP address.","status":422}]}`)
	o := newTestOutbox(client)

	o.add(1)
	o.advance(t, 12*time.Hour)

	fake.wantRequests(t, "after 12 hours", 1)
	if waiting := o.Status(o.now).Waiting; waiting != 0 {
		t.Errorf("%d reports are waiting, want none", waiting)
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
}

func TestOutboxKeepsReportThatShutdownInterrupts(t *testing.T) {
	ctx, shutDown := context.WithCancel(t.Context())
	o := newTestOutbox(serviceFunc(func() error {
		shutDown()
		return errors.New("canceled")
	}))
	o.add(1)
	o.now = o.now.Add(time.Hour)

	if o.ProcessNext(ctx, o.now) {
		t.Error("ProcessNext during a shutdown = true, want false")
	}
	if waiting := o.Status(o.now).Waiting; waiting != 1 {
		t.Errorf("%d reports are waiting after the shutdown, want 1", waiting)
	}
}

// serviceFunc is a ReportService that calls the function for each request.
type serviceFunc func() error

func (r serviceFunc) Report(context.Context, *IPReport) error    { return r() }
func (r serviceFunc) Withdraw(context.Context, netip.Addr) error { return r() }

// policyWithoutUnblocks returns a Policy under which no source counts as unblocked.
func policyWithoutUnblocks(may func(netip.Addr) bool) Policy {
	return Policy{
		MayReport:      func(_ context.Context, a netip.Addr) bool { return may(a) },
		UnblockedSince: func(netip.Addr, time.Time) bool { return false },
	}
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

	// Three sources are reported.
	now := time.Now()
	for i := range 3 {
		o.Add(&IPReport{Source: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), SendAfter: now}, now)
	}
	for o.ProcessNext(t.Context(), now) {
	}

	// The first withdrawal meets a rate limit of two hours. Further calls must send nothing.
	unblocked = true
	for range 3 {
		o.ProcessNext(t.Context(), now)
	}

	// After that time, the withdrawal is repeated once.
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
