package feeds

import (
	"compress/gzip"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
)

var testStart = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

// fakeTable is an in-memory Table.
type fakeTable struct {
	mu       sync.Mutex
	lists    map[string]block.FeedList
	senders  []string
	allowed  string
	diskFull bool // simulates a failure to store lists
}

func (ft *fakeTable) Lists() (all []block.FeedList) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	for _, l := range ft.lists {
		all = append(all, l)
	}
	return all
}

func (ft *fakeTable) Assess(list *block.Prefixes) (t Impact) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	t.TotalSenders = len(ft.senders)
	for _, s := range ft.senders {
		if p := netip.MustParsePrefix(s + "/32"); list.Covers(p) {
			_ = t.KnownSenders.Add(p)
		}
	}
	if ft.allowed != "" && list.Covers(netip.MustParsePrefix(ft.allowed)) {
		t.AllowRule = "spf:google.com"
	}
	return t
}

func (ft *fakeTable) Put(l block.FeedList) (stored bool, err error) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	ft.lists[l.Name] = l
	return !ft.diskFull, nil
}

func (ft *fakeTable) Remove(name string) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	delete(ft.lists, name)
}

// feedFixture combines a fake list publisher with a Feeds that fetches from it.
type feedFixture struct {
	t        *testing.T
	url      string
	handler  http.HandlerFunc
	requests atomic.Int32 // number of requests received
	table    *fakeTable
	log      strings.Builder
	saved    []byte
	feeds    *Feeds
	feed     Feed
}

const secret = "s3cret-token-of-ours"

func newFeedFixture(t *testing.T) *feedFixture {
	s := &feedFixture{t: t, table: &fakeTable{lists: map[string]block.FeedList{}}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.requests.Add(1)
		s.handler(w, r)
	}))
	t.Cleanup(srv.Close)
	s.url = strings.Replace(srv.URL, "://", "://user:"+secret+"@", 1)
	s.feed = Feed{
		Name:     "bad",
		URL:      s.url + "/" + secret + "/bad.txt?key=" + secret,
		Interval: config.DefaultFeedInterval,
	}
	s.start(s.feed)
	return s
}

// start simulates a restart by creating a new Feeds from the saved state.
func (s *feedFixture) start(list ...Feed) {
	s.feeds = New(Options{
		Feeds:     list,
		UserAgent: "mxshield/1",
		Saved:     s.saved,
		Save: func(b []byte) error {
			s.saved = b
			return nil
		},
		Table: s.table,
		Log:   slog.New(slog.NewTextHandler(&s.log, nil)),
	})
	s.feeds.SyncWithConfig(testStart)
}

// refreshIfDue fetches the first feed if it is due at now.
func (s *feedFixture) refreshIfDue(now time.Time) *feedFixture {
	s.t.Helper()
	if w := s.feeds.currentWorkers()[0]; !w.nextFetch(now).After(now) {
		w.refresh(s.t.Context(), now)
	}
	if strings.Contains(s.log.String()+fmt.Sprint(s.state(), s.warning(now), s.sourceName()), "s3cret") {
		s.t.Errorf("the output leaks a secret: %s %v", &s.log, s.state())
	}
	return s
}

func (s *feedFixture) sourceName() string { return s.feeds.States()[0].Location() }
func (s *feedFixture) warning(now time.Time) string {
	x := s.feeds.States()[0]
	return x.Warning(now)
}

// state returns the error and the approval reason of the first feed.
func (s *feedFixture) state() string {
	x := s.feeds.States()[0]
	text := x.LastError
	if w := x.Pending; w != nil {
		text += "waits: " + w.Reason
	}
	return text
}

func (s *feedFixture) activePrefixes() int {
	l := s.table.lists["bad"]
	return l.List.Len()
}

// addressList returns a blocklist with n addresses.
func addressList(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "198.18.%d.%d\n", i/256, i%256)
	}
	return b.String()
}

func respondText(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) }
}

func respondStatus(code int, headers ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for _, h := range headers {
			name, value, _ := strings.Cut(h, ": ")
			w.Header().Set(name, value)
		}
		w.WriteHeader(code)
		_, _ = io.WriteString(w, "sorry, "+secret)
	}
}

// After any bad response, the last good list stays active, the status shows the reason, and the retry is delayed.
func TestBadResponseKeepsLastGoodList(t *testing.T) {
	for name, x := range map[string]struct {
		handler http.HandlerFunc
		wantErr string
		wait    time.Duration // expected delay before the next request
	}{
		"429":             {respondStatus(429), "429 Too Many Requests", time.Hour},
		"429, seconds":    {respondStatus(429, "Retry-After: 10000"), "429 Too Many Requests; retry after", 10000 * time.Second},
		"429, soon":       {respondStatus(429, "Retry-After: 1"), "429", time.Hour},
		"429, reset":      {respondStatus(429, fmt.Sprint("X-RateLimit-Reset: ", 7300)), "429", 7300 * time.Second},
		"503, Retry":      {respondStatus(503, "Retry-After: 9999999"), "503", 24 * time.Hour},
		"500":             {respondStatus(500), "the server returned 500 Internal Server Error", time.Hour},
		"404":             {respondStatus(404), "the server returned 404 Not Found", time.Hour},
		"web page":        {respondText("\n<!DOCTYPE html><html>Error</html>"), "HTML page", time.Hour},
		"empty":           {respondText("# nothing\n"), "empty", time.Hour},
		"half":            {respondText(addressList(50) + "198.18.9"), "invalid IP list", time.Hour},
		"wide":            {respondText(addressList(50) + "0.0.0.0/0\n"), "wider than /11", time.Hour},
		"repeats the key": {respondText(secret + "\n"), "invalid IP list", time.Hour},
		"JSON error":      {respondText(`{"error":"` + secret + `"}`), "empty", time.Hour},
		"huge":            {func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, maxListBytes+1)) }, "larger than", time.Hour},
		"gzip bomb": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(w)
			for range 200 {
				if _, err := z.Write(make([]byte, 1<<20)); err != nil {
					return
				}
			}
		}, "larger than", time.Hour},
		"grown":  {respondText(addressList(1000)), "waits: it has 1000 prefixes, and the previous list had 300", config.DefaultFeedInterval},
		"an ISP": {respondText(addressList(300) + "203.0.0.0/12\n"), "waits: it covers 3496 times as many IP addresses as the previous list", config.DefaultFeedInterval},
		"shrunk": {respondText(addressList(20)), "waits: it has 20 prefixes, and the previous list had 300", config.DefaultFeedInterval},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFeedFixture(t)
			s.handler = respondText(addressList(300))
			s.refreshIfDue(testStart)
			now := testStart.Add(config.DefaultFeedInterval + config.DefaultFeedInterval/10)
			s.handler = x.handler
			s.refreshIfDue(now)
			if got := s.state(); s.activePrefixes() != 300 || !strings.Contains(got, x.wantErr) {
				t.Errorf("%d prefixes; state %q, want %q", s.activePrefixes(), got, x.wantErr)
			}
			if next := s.feeds.States()[0].NextRequest.Sub(now); next < x.wait-time.Second || next > x.wait*11/10 {
				t.Errorf("next request after %s, want %s", next, x.wait)
			}
			s.handler = respondText(addressList(310))
			s.refreshIfDue(now.Add(2 * config.DefaultFeedInterval))
			if s.activePrefixes() != 310 || s.state() != "" {
				t.Errorf("after a valid list: %d prefixes, %q", s.activePrefixes(), s.state())
			}
		})
	}
}

func TestRestartAndReloadCauseNoExtraRequests(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = respondText(addressList(10))
	for minute := range 59 {
		now := testStart.Add(time.Duration(minute) * time.Minute)
		s.refreshIfDue(now)
		renamed := s.feed
		renamed.Name = []string{"bad", "worse"}[minute%2]
		s.start(renamed)
		s.feeds.Configure(nil)
		s.feeds.Configure([]Feed{renamed})
	}
	if s.requests.Load() != 1 {
		t.Errorf("got %d requests, want 1", s.requests.Load())
	}
	// A request counts against the rate limit even if the agent crashes during it.
	s.handler = func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	now := testStart.Add(2 * config.DefaultFeedInterval)
	s.refreshIfDue(now).start(s.feed)
	s.refreshIfDue(now.Add(59 * time.Minute))
	if s.requests.Load() != 2 {
		t.Errorf("got %d requests, want 2", s.requests.Load())
	}
}

// Requests are conditional while a local copy of the list exists, and unconditional once it has expired.
func TestConditionalRequestNeedsLocalCopy(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		w.Header().Set("Last-Modified", "Tue, 22 Dec 2026 12:00:00 GMT")
		if r.Header.Get("If-None-Match") == `"7"` && r.Header.Get("If-Modified-Since") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, addressList(10))
	}
	s.refreshIfDue(testStart)
	later := testStart.Add(2 * config.DefaultFeedInterval)
	s.refreshIfDue(later)
	if l := s.table.lists["bad"]; s.requests.Load() != 2 || s.state() != "" || !l.Until.Equal(later.Add(defaultListTTL)) {
		t.Errorf("%d requests, %q, until %s", s.requests.Load(), s.state(), l.Until)
	}
	delete(s.table.lists, "bad") // simulates an agent that was stopped for a month
	later = testStart.Add(30 * config.DefaultFeedInterval)
	s.start(s.feed)
	s.refreshIfDue(later)
	if s.activePrefixes() != 10 {
		t.Errorf("after a month %d prefixes are active: %q", s.activePrefixes(), s.state())
	}
}

// A list with many known senders or with an allowlisted provider's network needs approval, even after a restart.
func TestPendingApprovalSurvivesRestart(t *testing.T) {
	for name, x := range map[string]struct{ list, allowed, wantErr string }{
		"known senders": {addressList(300), "", "it lists 30 of the 100 senders whose mail was recently accepted"},
		"provider":      {addressList(300) + "203.0.112.0/20\n", "203.0.113.0/24", "it covers an entire network of the allowlist entry spf:google.com"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFeedFixture(t)
			s.handler = respondText(addressList(270))
			s.refreshIfDue(testStart)
			s.table.allowed = x.allowed
			for i := range 100 {
				a := fmt.Sprintf("203.0.0.%d", i)
				if i < 30 && x.allowed == "" {
					a = fmt.Sprintf("198.18.1.%d", i+14) // the last addresses of the new list
				}
				s.table.senders = append(s.table.senders, a)
			}
			now := testStart.Add(2 * config.DefaultFeedInterval)
			s.handler = respondText(x.list)
			s.refreshIfDue(now)
			if s.activePrefixes() != 270 || !strings.Contains(s.state(), x.wantErr) || !strings.Contains(s.warning(now), "mxshieldctl feed accept bad") {
				t.Errorf("%d prefixes, %q, %q", s.activePrefixes(), s.state(), s.warning(now))
			}
			s.start(s.feed)
			if !strings.Contains(s.state(), x.wantErr) {
				t.Errorf("after a restart: %q", s.state())
			}
			next, err := s.feeds.Accept("bad", now)
			if err != nil || next.Before(now) || s.activePrefixes() != 270 {
				t.Errorf("accepted: %s, %v", next, err)
			}
			s.refreshIfDue(next)
			if s.activePrefixes() < 300 || s.state() != "" {
				t.Errorf("after the next fetch: %d prefixes, %q", s.activePrefixes(), s.state())
			}
			known := s.table.lists["bad"].Known
			if x.allowed == "" && known.Len() != 30 {
				t.Errorf("%d known senders are exempt", known.Len())
			}
			s.refreshIfDue(next.Add(2 * config.DefaultFeedInterval)) // the same list needs no second approval
			if _, err := s.feeds.Accept("bad", now); s.state() != "" || err == nil {
				t.Errorf("%q, %v", s.state(), err)
			}
		})
	}
}

// The limit applies even to the first list on a host without known senders, and to a list that grows slowly.
func TestListCoveringMuchAddressSpaceNeedsApproval(t *testing.T) {
	networks := func(n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, "%d.%d.0.0/14\n", 11+i/64, i%64*4)
		}
		return b.String()
	}
	s := newFeedFixture(t)
	s.handler = respondText(networks(1000))
	s.refreshIfDue(testStart)
	if s.activePrefixes() != 0 || !strings.Contains(s.state(), "waits: it covers 6% of the IP address space") {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
	now := testStart
	for n := 200; n <= 1000; n += 100 {
		now = now.Add(2 * config.DefaultFeedInterval)
		s.handler = respondText(networks(n))
		s.refreshIfDue(now)
	}
	if s.activePrefixes() != 500 || !strings.Contains(s.state(), "waits: it covers 6% of the IP address space") {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
	if _, err := s.feeds.Accept("bad", now); err != nil || s.activePrefixes() != 1000 {
		t.Errorf("%d prefixes, %v", s.activePrefixes(), err)
	}
	now = now.Add(2 * config.DefaultFeedInterval)
	s.handler = respondText(networks(1100))
	s.refreshIfDue(now)
	if s.activePrefixes() != 1100 {
		t.Errorf("after approval: %d prefixes, %q", s.activePrefixes(), s.state())
	}
}

// On a large site, a list can cover many known senders that are still less than a tenth of all.
func TestListWithManyMoreKnownSendersNeedsApproval(t *testing.T) {
	s := newFeedFixture(t)
	for i := range 1000 {
		s.table.senders = append(s.table.senders, fmt.Sprintf("203.0.%d.%d", i/250, i%250))
	}
	s.handler = respondText(addressList(300))
	s.refreshIfDue(testStart)
	s.handler = respondText(addressList(300) + "203.0.0.0/26\n")
	s.refreshIfDue(testStart.Add(2 * config.DefaultFeedInterval))
	if s.activePrefixes() != 300 || !strings.Contains(s.state(), "waits: it lists 64 senders whose mail was recently accepted, up from 0") {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
}

// A list that could not be stored is downloaded again, because a restart restores the previous one.
func TestUnsavedListIsDownloadedAgain(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, addressList(10))
	}
	s.table.diskFull = true
	s.refreshIfDue(testStart)
	old := block.FeedList{Name: "bad", Source: s.feed.SourceHash(), Until: testStart.Add(defaultListTTL)}
	s.table.lists["bad"] = old
	s.table.diskFull = false
	s.start(s.feed)
	s.refreshIfDue(testStart.Add(2 * config.DefaultFeedInterval))
	if s.activePrefixes() != 10 {
		t.Errorf("%d prefixes", s.activePrefixes())
	}
}

func TestAcceptActivatesPendingListWithoutRequest(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = respondText(addressList(300))
	s.refreshIfDue(testStart)
	s.handler = respondText(addressList(2000))
	now := testStart.Add(2 * config.DefaultFeedInterval)
	s.refreshIfDue(now)
	if next, err := s.feeds.Accept("bad", now); err != nil || !next.IsZero() || s.activePrefixes() != 2000 || s.warning(now) != "" || s.requests.Load() != 2 {
		t.Errorf("%s, %v, %d prefixes, %q, %d requests", next, err, s.activePrefixes(), s.warning(now), s.requests.Load())
	}
}

// A feed that leaves the config stops blocking. A renamed feed keeps its list, and manual feeds are unaffected.
func TestListsFollowRenamedAndRemovedFeeds(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = respondText(addressList(10))
	s.refreshIfDue(testStart)
	s.table.lists["mine"] = block.FeedList{Name: "mine"}
	names := func() string {
		var list []string
		for _, l := range s.table.Lists() {
			list = append(list, fmt.Sprint(l.Name, " ", l.List.Len()))
		}
		slices.Sort(list)
		return strings.Join(list, ", ")
	}
	renamed := s.feed
	renamed.Name = "worse"
	s.start(renamed)
	if names() != "mine 0, worse 10" {
		t.Errorf("after renaming: %s", names())
	}
	moved := renamed
	moved.URL += "x"
	s.start(moved)
	if names() != "mine 0" {
		t.Errorf("after changing the URL: %s", names())
	}
	s.table.lists["one"] = block.FeedList{Name: "one", Source: Feed{File: "/1"}.SourceHash()}
	s.table.lists["two"] = block.FeedList{Name: "two", Source: Feed{File: "/2"}.SourceHash()}
	s.start(Feed{Name: "one", File: "/2"}, Feed{Name: "two", File: "/1"})
	if names() != "mine 0, one 0, two 0" || s.table.lists["one"].Source != (Feed{File: "/2"}).SourceHash() {
		t.Errorf("after swapping names: %s", names())
	}
	s.start(s.feed)
	s.refreshIfDue(testStart.Add(time.Hour)) // without a local copy, the list is due after an hour instead of a day
	s.feeds.Configure(nil)
	if names() != "bad 10, mine 0" {
		t.Fatal(names())
	}
	s.feeds.SyncWithConfig(testStart)
	if names() != "mine 0" {
		t.Errorf("after removing the feed: %s", names())
	}
}

func TestStaleListWarnsOnlyAfterRepeatedFailures(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = respondText(addressList(10))
	s.refreshIfDue(testStart)
	s.handler = respondStatus(500)
	now := testStart.Add(config.DefaultFeedInterval + config.DefaultFeedInterval/10)
	s.refreshIfDue(now)
	if s.warning(now) != "" {
		t.Errorf("after one failure: %s", s.warning(now))
	}
	now = testStart.Add(4 * config.DefaultFeedInterval)
	s.refreshIfDue(now)
	if !strings.Contains(s.warning(now), "feed bad has not been updated since 2026-12-23") {
		t.Errorf("after four days: %q", s.warning(now))
	}
}

func TestFileFeedIsReadAfterChangeSettles(t *testing.T) {
	s := newFeedFixture(t)
	path := filepath.Join(t.TempDir(), "bad.txt")
	write := func(text string, at time.Time) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, at, at); err != nil {
			t.Fatal(err)
		}
	}
	s.start(Feed{Name: "bad", File: path})
	s.refreshIfDue(testStart)
	if !strings.Contains(s.state(), "no such file") {
		t.Errorf("%q", s.state())
	}
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	s.refreshIfDue(testStart.Add(30 * time.Minute))
	if !strings.Contains(s.state(), "not a regular file") {
		t.Errorf("a pipe: %q", s.state())
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	now := testStart.Add(time.Hour)
	write(addressList(10), now.Add(-time.Second))
	s.refreshIfDue(now)
	if s.activePrefixes() != 0 {
		t.Error("the file was read while it was being written")
	}
	s.refreshIfDue(now.Add(10 * time.Second))
	if s.activePrefixes() != 10 || s.state() != "" {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
	write("<html>", now.Add(time.Minute))
	now = now.Add(time.Hour)
	s.refreshIfDue(now)
	if s.activePrefixes() != 10 || !strings.Contains(s.state(), "HTML page") || s.warning(now.Add(time.Hour)) == "" {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
	write(addressList(11), now)
	s.refreshIfDue(now.Add(time.Hour))
	if s.activePrefixes() != 11 || s.state() != "" {
		t.Errorf("%d prefixes, %q", s.activePrefixes(), s.state())
	}
}

func TestSpamhausDROPIsParsedAndFetchedDaily(t *testing.T) {
	s := newFeedFixture(t)
	s.handler = func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"cidr":"198.0.0.0/11","sblid":"SBL1","rir":"arin"}`+"\n"+`{"cidr":"198.51.100.0/24","sblid":"SBL2","rir":"ripencc"}`+"\n"+
			`{"type":"metadata","timestamp":1798027200,"size":2,"records":2,"copyright":"(c) somebody","terms":"https://www.spamhaus.org/drop/terms/"}`+"\n")
	}
	for _, f := range config.FeedPreset("spamhaus-drop") {
		if !strings.HasPrefix(f.URL, "https://www.spamhaus.org/") {
			t.Errorf("unexpected URL %s", f.URL)
		}
		f.Name, f.URL = "bad", s.url+"/"+f.Name
		s.start(f)
		for hour := range 49 {
			s.refreshIfDue(testStart.Add(time.Duration(hour) * time.Hour))
		}
		if s.activePrefixes() != 2 || s.state() != "" || s.requests.Load() != 2 {
			t.Errorf("%d prefixes, %q, %d requests", s.activePrefixes(), s.state(), s.requests.Load())
		}
		s.requests.Store(0)
	}
}
