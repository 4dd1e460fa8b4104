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

// abuseDB answers as AbuseIPDB with what a test sets, and keeps what it is told.
type abuseDB struct {
	mu     sync.Mutex
	answer http.HandlerFunc
	told   []url.Values
}

func (d *abuseDB) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.Header.Get("Key") != testKey || r.Header.Get("Accept") != "application/json" {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	_ = r.ParseForm() // what is missing fails the test
	d.told = append(d.told, r.Form)
	d.answer(w, r)
}

func says(code int, body string, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		status(code, header...)(w, r)
		fmt.Fprint(w, body)
	}
}

// The answers as the documentation of the API has them (https://docs.abuseipdb.com/api/v2).
var (
	taken    = says(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":52}}`)
	repeated = says(429, `{"errors":[{"detail":"You can only report the same IP address once in 15 minutes.","status":429,"source":{"parameter":"ip"}}]}`)
	limited  = says(429, `{"errors":[{"detail":"Daily rate limit of 1000 requests exceeded for this endpoint.","status":429}]}`, "Retry-After", "29241")
)

func newAbuseDB(t *testing.T) (*abuseDB, *AbuseIPDB) {
	d := &abuseDB{answer: taken}
	srv := httptest.NewServer(d)
	t.Cleanup(srv.Close)
	return d, NewAbuseIPDB(srv.URL, testKey, "test")
}

func TestCheck(t *testing.T) {
	d, c := newAbuseDB(t)
	a := netip.MustParseAddr("198.18.0.1")
	d.answer = says(200, `{"data":{"ipAddress":"198.18.0.1","abuseConfidenceScore":87,"totalReports":35,"numDistinctUsers":12,"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
	s, err := c.Check(t.Context(), a)
	if err != nil || s.Confidence != 87 || s.Reports != 35 || s.Reporters != 12 || s.Last.Year() != 2026 || d.told[0].Get("ipAddress") != "198.18.0.1" {
		t.Errorf("%v %+v %v", err, s, d.told)
	}
	d.answer = says(200, `{"data":{"abuseConfidenceScore":0,"totalReports":0,"lastReportedAt":null}}`)
	if s, err := c.Check(t.Context(), a); err != nil || s != (Score{}) {
		t.Errorf("%v %+v", err, s)
	}
	for want, f := range map[string]http.HandlerFunc{
		"refuses the key":         says(401, `{"errors":[{"detail":"Authentication failed with `+testKey+`","status":401}]}`),
		"answers 500":             says(500, testKey),
		"not to be understood":    says(200, "<html>"+testKey),
		"longer than":             says(200, strings.Repeat("x", 1<<17)),
		"AbuseIPDB answers 302 F": says(302, "", "Location", "/?key="+testKey),
	} {
		d.answer = f
		if _, err := c.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(hint.Text(err), testKey) {
			t.Errorf("%s: %v", want, err)
		}
	}
	asked := len(d.told)
	d.answer = limited
	for range 3 {
		if _, err := c.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), "asked again after") {
			t.Error(err)
		}
	}
	if len(d.told) != asked+1 {
		t.Errorf("after the limit of the day it was asked %d times", len(d.told)-asked)
	}
}

// offender returns the evidence against source number i.
func offender(i int, now time.Time) *Evidence {
	return &Evidence{
		Source: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), First: now.Add(-time.Minute), Last: now,
		Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 6, maillog.UnknownRecipient: 2, maillog.DNSBLReject: 100},
	}
}

func TestNotice(t *testing.T) {
	now := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	n := NoticeOf(offender(1, now), now)
	if n == nil || n.Categories != "18,11" || n.Comment != "Mail server: 6 failed logins, 2 messages to mailboxes that take no mail, 2026-12-23 11:59:00 UTC to 2026-12-23 12:00:00 UTC" {
		t.Errorf("%+v", n)
	}
	few := &Evidence{Source: n.Source, Last: now, Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 4, maillog.DNSBLReject: 100}}
	if n := NoticeOf(few, now); n != nil {
		t.Errorf("what a DNS list says is reported: %+v", n)
	}
}

// outboxAt is an outbox whose clock a test sets ahead.
type outboxAt struct {
	*Outbox
	now time.Time
}

func (o *outboxAt) add(i int) { o.Add(NoticeOf(offender(i, o.now), o.now), o.now) }

// pass lets time go by, and sends what is due meanwhile.
func (o *outboxAt) pass(t *testing.T, d time.Duration) {
	for end := o.now.Add(d); o.now.Before(end); o.now = o.now.Add(time.Minute) {
		for o.Step(t.Context(), o.now) {
		}
	}
}

func always(netip.Addr) bool { return true }

// TestOutbox: one report for an address and day, also after a restart; none that was not wanted any more; and the two meanings of 429.
func TestOutbox(t *testing.T) {
	d, c := newAbuseDB(t)
	unblocked := netip.MustParseAddr("198.18.0.9")
	may := func(a netip.Addr) bool { return a != unblocked }
	o := &outboxAt{NewOutbox(c, only(may), nil), time.Now()}
	o.add(1)
	o.add(1)
	o.add(9)
	if o.Step(t.Context(), o.now) {
		t.Error("it does not wait for what the other members say")
	}
	o.pass(t, 10*time.Minute)
	if len(d.told) != 1 || d.told[0].Get("ip") != "198.18.0.1" || d.told[0].Get("categories") != "18,11" || d.told[0].Get("timestamp") == "" {
		t.Fatalf("%v", d.told)
	}
	saved, ok := o.Save()
	if !ok {
		t.Fatal("nothing is to be saved")
	}
	o.Outbox = NewOutbox(c, only(may), saved)
	o.add(1)
	o.pass(t, time.Hour)
	if len(d.told) != 1 {
		t.Errorf("told again after a restart: %v", d.told)
	}

	d.answer = repeated
	o.add(2)
	o.pass(t, time.Hour)
	if s := o.State(o.now); len(d.told) != 2 || s.Waiting != 0 || s.Problem != "" {
		t.Errorf("the same address within 15 minutes: asked %d times, %+v", len(d.told), s)
	}

	d.answer = limited
	o.add(3)
	o.pass(t, 10*time.Minute)
	s := o.State(o.now)
	if len(d.told) != 3 || s.Waiting != 1 || !s.Limit || s.Next.Before(o.now.Add(5*time.Hour)) {
		t.Errorf("the limit of the day: asked %d times, %+v", len(d.told), s)
	}
	saved, _ = o.Save()
	o.Outbox = NewOutbox(c, only(may), saved)
	d.answer = taken
	o.pass(t, time.Hour)
	if len(d.told) != 3 {
		t.Error("a restart forgets the limit")
	}
	o.pass(t, 8*time.Hour)
	if s := o.State(o.now); len(d.told) != 4 || s.Waiting != 0 || s.Sent != 3 || s.Problem != "" {
		t.Errorf("after the limit: asked %d times, %+v", len(d.told), s)
	}
	o.pass(t, 25*time.Hour)
	o.add(1)
	o.pass(t, time.Hour)
	if len(d.told) != 5 {
		t.Error("it is not told of the next day")
	}
}

// TestOutboxInTrouble: a service in trouble is asked less and less often, the reports wait, and the status says why without the key.
func TestOutboxInTrouble(t *testing.T) {
	for want, f := range map[string]http.HandlerFunc{
		"refuses the key":      says(401, testKey),
		"answers 502":          says(502, testKey),
		"not to be understood": says(200, testKey),
		"longer than":          says(200, strings.Repeat("x", 1<<17)),
	} {
		d, c := newAbuseDB(t)
		d.answer = f
		o := &outboxAt{NewOutbox(c, only(always), nil), time.Now()}
		for i := range 50 {
			o.add(i)
		}
		o.pass(t, 12*time.Hour)
		s := o.State(o.now)
		if len(d.told) > 10 || s.Waiting != 50 || !strings.Contains(s.Problem, want) || s.Limit || strings.Contains(s.Problem, testKey) || !s.Next.After(o.now) {
			t.Errorf("%s: asked %d times, %+v", want, len(d.told), s)
		}
		d.answer = taken
		o.pass(t, 7*time.Hour)
		if s := o.State(o.now); s.Waiting != 0 || s.Sent != 50 {
			t.Errorf("%s: %+v", want, s)
		}
	}
	slow, c := newAbuseDB(t)
	c.client = fetch.New(fetch.Options{Timeout: 50 * time.Millisecond, Secrets: []string{testKey}})
	slow.answer = func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	late := &outboxAt{NewOutbox(c, only(always), nil), time.Now()}
	late.add(1)
	late.pass(t, 4*time.Minute)
	if s := late.State(late.now); s.Waiting != 1 || !strings.Contains(s.Problem, "takes too long") {
		t.Errorf("slow: %+v", s)
	}
	d, c := newAbuseDB(t)
	d.answer = says(422, `{"errors":[{"detail":"The ip must be a valid IP address.","status":422}]}`)
	o := &outboxAt{NewOutbox(c, only(always), nil), time.Now()}
	o.add(1)
	o.pass(t, 12*time.Hour)
	if s := o.State(o.now); len(d.told) != 1 || s.Waiting != 0 {
		t.Errorf("a report that is wrong is sent %d times", len(d.told))
	}
}

// TestNoFloodOfNotices: ten thousand attackers in an hour make no more reports than a day may have, and the state stays small.
func TestNoFloodOfNotices(t *testing.T) {
	sent := 0
	o := &outboxAt{NewOutbox(receiver(func() error { sent++; return nil }), only(always), nil), time.Now()}
	for i := range 10_000 {
		o.add(i)
	}
	o.pass(t, 23*time.Hour)
	if sent != MostNotices || o.State(o.now).Waiting > mostWaiting {
		t.Errorf("%d sent, %+v", sent, o.State(o.now))
	}
	o.pass(t, 48*time.Hour)
	if s := o.State(o.now); s.Waiting != 0 {
		t.Errorf("old reports wait: %+v", s)
	}
	ctx, cancel := context.WithCancel(t.Context())
	o.Outbox = NewOutbox(receiver(func() error { cancel(); return errors.New("canceled") }), only(always), nil)
	o.add(1)
	o.now = o.now.Add(time.Hour)
	if o.Step(ctx, o.now) || o.State(o.now).Waiting != 1 {
		t.Error("a report is lost when the agent stops")
	}
}

// receiver takes reports, and has nothing to take back.
type receiver func() error

func (r receiver) Report(context.Context, *Notice) error      { return r() }
func (r receiver) TakeBack(context.Context, netip.Addr) error { return r() }

// only are the rules when nobody lets a source in.
func only(may func(netip.Addr) bool) Rules {
	return Rules{May: may, Undone: func(netip.Addr, time.Time) bool { return false }}
}

// TestTakeBack: a report is taken back once when a person has let the source in, also if AbuseIPDB takes no more today.
func TestTakeBack(t *testing.T) {
	var asked []string
	answer := http.StatusTooManyRequests
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked = append(asked, r.Method+" "+r.URL.String())
		if r.Method == http.MethodDelete && answer != http.StatusOK {
			w.Header().Set("Retry-After", "7200")
			w.WriteHeader(answer)
		}
		fmt.Fprint(w, `{"data":{"numReportsDeleted":1}}`)
	}))
	defer srv.Close()
	source, innocent := netip.MustParseAddr("198.18.0.1"), false
	rules := only(always)
	rules.Undone = func(a netip.Addr, _ time.Time) bool { return innocent && a == source }
	o := NewOutbox(NewAbuseIPDB(srv.URL, "key", "mxshield"), rules, nil)
	now := time.Now()
	for i := range 3 {
		o.Add(&Notice{Source: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), Due: now}, now)
	}
	for o.Step(t.Context(), now) {
	}
	innocent = true
	for range 3 {
		o.Step(t.Context(), now)
	}
	answer = http.StatusOK
	for range 3 {
		o.Step(t.Context(), now.Add(3*time.Hour))
	}
	const back = "DELETE /clear-address?ipAddress=198.18.0.1"
	if want := []string{"POST /report", "POST /report", "POST /report", back, back}; !slices.Equal(asked, want) {
		t.Errorf("%q", asked)
	}
}
