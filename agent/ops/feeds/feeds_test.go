package feeds

import (
	"compress/gzip"
	"fmt"
	"io"
	"log/slog"
	"maps"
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
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/health"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var testStart = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

// fakeTable is an in-memory Table.
type fakeTable struct {
	mu       sync.Mutex
	lists    map[string]block.FeedList
	senders  []string // addresses of the known senders
	allowed  string   // a network of an allowlisted provider, if any
	diskFull bool     // simulates a failure to store lists
}

func (ft *fakeTable) Lists() []block.FeedList {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	return slices.Collect(maps.Values(ft.lists))
}

func (ft *fakeTable) Assess(list *block.Prefixes) (impact Impact) {
	ft.mu.Lock()
	defer ft.mu.Unlock()

	impact.TotalSenders = len(ft.senders)
	for _, s := range ft.senders {
		if p := netip.MustParsePrefix(s + "/32"); list.Covers(p) {
			_ = impact.KnownSenders.Add(p)
		}
	}
	if ft.allowed != "" && list.Covers(netip.MustParsePrefix(ft.allowed)) {
		impact.AllowRule = "spf:google.com"
	}
	return impact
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

	table *fakeTable
	log   strings.Builder
	saved []byte
	feeds *Feeds
	feed  Feed
}

// secret is in the URL of the feed and in error responses, and must never appear in the log or the status.
const secret = "s3cret-token-of-ours"

// newFeedFixture returns a fixture with one feed, "bad", which is downloaded daily. The caller sets the handler.
func newFeedFixture(t *testing.T) *feedFixture {
	f := &feedFixture{t: t, table: &fakeTable{lists: map[string]block.FeedList{}}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.requests.Add(1)
		f.handler(w, r)
	}))
	t.Cleanup(srv.Close)

	f.url = strings.Replace(srv.URL, "://", "://user:"+secret+"@", 1)
	f.feed = Feed{
		Name:     "bad",
		URL:      f.url + "/" + secret + "/bad.txt?key=" + secret,
		Interval: config.DefaultFeedInterval,
	}
	f.start(f.feed)
	return f
}

// testOptions returns options with a trusted clock and without packet counts. The state is not saved.
func testOptions(table Table, log *slog.Logger, feeds ...Feed) Options {
	return Options{
		Feeds:          feeds,
		UserAgent:      "mxshield/1",
		Save:           func([]byte) error { return nil },
		Table:          table,
		TrustedNow:     func(now time.Time) time.Time { return now },
		Log:            log,
		Panics:         health.NewPanics(log),
		DroppedPackets: func(netip.Prefix) uint64 { return 0 },
		TotalPackets:   func() uint64 { return 0 },
	}
}

// start simulates a restart by creating a new Feeds from the saved state.
func (f *feedFixture) start(feeds ...Feed) {
	o := testOptions(f.table, slog.New(slog.NewTextHandler(&f.log, nil)), feeds...)
	o.Saved = f.saved
	o.Save = func(b []byte) error {
		f.saved = b
		return nil
	}

	f.feeds = New(o)
	f.feeds.SyncWithConfig(testStart)
}

// refreshIfDue fetches the first feed if it is due at now.
func (f *feedFixture) refreshIfDue(now time.Time) {
	f.t.Helper()
	if w := f.feeds.currentWorkers()[0]; !w.nextFetch(now).After(now) {
		w.refresh(f.t.Context(), now)
	}
	f.wantNoSecret(now)
}

// accept approves the pending list, and returns the result of Accept.
func (f *feedFixture) accept(now time.Time) (next time.Time) {
	f.t.Helper()
	next, err := f.feeds.Accept("bad", now)
	if err != nil {
		f.t.Fatalf("Accept: %v", err)
	}
	return next
}

// state returns the error and the approval reason of the first feed.
func (f *feedFixture) state() string {
	state := f.feeds.States()[0]
	if state.Pending != nil {
		return state.LastError + "waits: " + state.Pending.Reason
	}
	return state.LastError
}

// wantNoSecret checks that neither the log nor the status shows the secret. It also checks that no parser has panicked.
func (f *feedFixture) wantNoSecret(now time.Time) {
	f.t.Helper()
	state := f.feeds.States()[0]
	output := f.log.String() + f.state() + state.Warning(now) + state.Location()
	if strings.Contains(output, "s3cret") {
		f.t.Errorf("the output leaks a secret: %s", output)
	}
	if strings.Contains(output, "internal error") {
		f.t.Errorf("the output reports a panic: %s", output)
	}
}

// wantState checks that the state of the first feed contains part, or is empty if part is.
func (f *feedFixture) wantState(part string) {
	f.t.Helper()
	f.wantPart("state", f.state(), part)
}

// wantWarning is like wantState for the warning.
func (f *feedFixture) wantWarning(now time.Time, part string) {
	f.t.Helper()
	f.wantPart("warning", f.feeds.States()[0].Warning(now), part)
}

func (f *feedFixture) wantPart(what, got, part string) {
	f.t.Helper()
	if part == "" && got != "" {
		f.t.Errorf("the feed has the %s %q, want none", what, got)
	}
	if !strings.Contains(got, part) {
		f.t.Errorf("the feed has the %s %q, want it to contain %q", what, got, part)
	}
}

// wantList checks the size of the active list, and the state as wantState does.
func (f *feedFixture) wantList(prefixes int, state string) {
	f.t.Helper()
	list := f.table.lists["bad"].List
	if got := list.Len(); got != prefixes {
		f.t.Errorf("the active list has %d prefixes, want %d", got, prefixes)
	}
	f.wantState(state)
}

func (f *feedFixture) wantRequests(want int32) {
	f.t.Helper()
	if got := f.requests.Load(); got != want {
		f.t.Errorf("got %d requests, want %d", got, want)
	}
}

// addressList returns a blocklist with n consecutive addresses from 198.18.0.0.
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

func respondOversized(w http.ResponseWriter, _ *http.Request) {
	_, _ = w.Write(make([]byte, maxListBytes+1))
}

// respondGzipBomb sends a small response that decompresses to 200 MiB.
func respondGzipBomb(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Encoding", "gzip")
	compressor := gzip.NewWriter(w)
	for range 200 {
		if _, err := compressor.Write(make([]byte, 1<<20)); err != nil {
			return
		}
	}
}

// justAfterNextDue is the time from a download until the next one is due, including the greatest jitter.
const justAfterNextDue = config.DefaultFeedInterval + config.DefaultFeedInterval/10

// After any bad response, the last good list stays active, the status shows the reason, and the retry is delayed.
func TestBadResponseKeepsLastGoodList(t *testing.T) {
	for name, tt := range map[string]struct {
		handler http.HandlerFunc
		wantErr string
		wait    time.Duration // expected delay before the next request
	}{
		"429":             {respondStatus(429), "429 Too Many Requests", time.Hour},
		"429, soon":       {respondStatus(429, "Retry-After: 1"), "429", time.Hour},
		"429, reset":      {respondStatus(429, "X-RateLimit-Reset: 7300"), "429", 7300 * time.Second},
		"503, Retry":      {respondStatus(503, "Retry-After: 9999999"), "503", 24 * time.Hour},
		"500":             {respondStatus(500), "the server returned 500 Internal Server Error", time.Hour},
		"404":             {respondStatus(404), "the server returned 404 Not Found", time.Hour},
		"web page":        {respondText("\n<!DOCTYPE html><html>Error</html>"), "HTML page", time.Hour},
		"empty":           {respondText("\n"), "empty", time.Hour},
		"half":            {respondText(addressList(50) + "198.18.9"), "invalid IP list", time.Hour},
		"wide":            {respondText(addressList(50) + "0.0.0.0/0\n"), "wider than /11", time.Hour},
		"repeats the key": {respondText(secret + "\n"), "invalid IP list", time.Hour},
		"JSON error":      {respondText(`{"error":"` + secret + `"}`), "empty", time.Hour},
		"huge":            {respondOversized, "larger than", time.Hour},
		"gzip bomb":       {respondGzipBomb, "larger than", time.Hour},
		"429, seconds": {
			respondStatus(429, "Retry-After: 10000"),
			"429 Too Many Requests; retry after",
			10000 * time.Second,
		},
		"grown": {
			respondText(addressList(1000)),
			"waits: it has 1000 prefixes, and the previous list had 300",
			config.DefaultFeedInterval,
		},
		"an ISP": {
			respondText(addressList(300) + "203.0.0.0/12\n"),
			"waits: it covers 3496 times as many IP addresses as the previous list", // (300 + 2^20) / 300
			config.DefaultFeedInterval,
		},
		"emptied": {
			respondText("# nothing\n"),
			"waits: it has 0 prefixes, and the previous list had 300",
			config.DefaultFeedInterval,
		},
		"shrunk": {
			respondText(addressList(20)),
			"waits: it has 20 prefixes, and the previous list had 300",
			config.DefaultFeedInterval,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFeedFixture(t)
			f.handler = respondText(addressList(300))
			f.refreshIfDue(testStart)

			now := testStart.Add(justAfterNextDue)
			f.handler = tt.handler
			f.refreshIfDue(now)
			f.wantList(300, tt.wantErr)
			next := f.feeds.States()[0].NextRequest.Sub(now)
			if next < tt.wait-time.Second || next > tt.wait+tt.wait/10 {
				t.Errorf("next request after %s, want %s plus at most 10%% of jitter", next, tt.wait)
			}

			// A valid list clears the error.
			f.handler = respondText(addressList(310))
			f.refreshIfDue(now.Add(2 * config.DefaultFeedInterval))
			f.wantList(310, "")
		})
	}
}

func TestRestartAndReloadCauseNoExtraRequests(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText(addressList(10))

	// For just under an hour, which is the shortest time between requests, the agent restarts and reloads every minute.
	// The name of the feed alternates.
	names := []string{"bad", "worse"}
	for minute := range 59 {
		f.refreshIfDue(testStart.Add(time.Duration(minute) * time.Minute))

		renamed := f.feed
		renamed.Name = names[minute%2]
		f.start(renamed)
		f.feeds.Configure(nil)
		f.feeds.Configure([]Feed{renamed})
	}
	f.wantRequests(1)

	// A request counts against the rate limit even if the agent crashes during it.
	f.handler = func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	now := testStart.Add(2 * config.DefaultFeedInterval)
	f.refreshIfDue(now)
	f.start(f.feed)
	f.refreshIfDue(now.Add(59 * time.Minute))
	f.wantRequests(2)
}

// The JSON value null decodes without an error, but leaves no map in which to store a record.
func TestSavedStateOfNullIsIgnored(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText(addressList(10))

	f.saved = []byte("null")
	f.start(f.feed)
	f.refreshIfDue(testStart)

	f.wantRequests(1)
	f.wantState("")
}

// Requests are conditional while a local copy of the list exists, and unconditional once it has expired.
func TestConditionalRequestNeedsLocalCopy(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		w.Header().Set("Last-Modified", "Tue, 22 Dec 2026 12:00:00 GMT")
		if r.Header.Get("If-None-Match") == `"7"` && r.Header.Get("If-Modified-Since") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, addressList(10))
	}
	f.refreshIfDue(testStart)

	// The response 304 renews the list.
	later := testStart.Add(2 * config.DefaultFeedInterval)
	f.refreshIfDue(later)
	f.wantRequests(2)
	f.wantState("")
	if got, want := f.table.lists["bad"].Until, later.Add(defaultListTTL); !got.Equal(want) {
		t.Errorf("the list expires at %s, want %s", got, want)
	}

	// The list expires while the agent is stopped for a month.
	delete(f.table.lists, "bad")
	f.start(f.feed)
	f.refreshIfDue(testStart.Add(30 * config.DefaultFeedInterval))
	f.wantList(10, "")
}

// A list with many known senders or with an allowlisted provider's network needs approval, even after a restart.
func TestPendingApprovalSurvivesRestart(t *testing.T) {
	for name, tt := range map[string]struct {
		list          string
		allowed       string
		listedSenders int
		wantReason    string
		wantPrefixes  int
	}{
		"known senders": {
			list:          addressList(300),
			listedSenders: 30,
			wantReason:    "it lists 30 of the 100 senders whose mail was recently accepted",
			wantPrefixes:  300,
		},
		"provider": {
			list:         addressList(300) + "203.0.112.0/20\n",
			allowed:      "203.0.113.0/24",
			wantReason:   "it covers an entire network of the allowlist entry spf:google.com",
			wantPrefixes: 301,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFeedFixture(t)
			f.handler = respondText(addressList(270))
			f.refreshIfDue(testStart)

			// The site has 100 known senders. The listed ones are among the 30 addresses that the next list adds.
			f.table.allowed = tt.allowed
			addedAddrs := strings.Fields(addressList(300))[270:]
			f.table.senders = slices.Clone(addedAddrs[:tt.listedSenders])
			for i := tt.listedSenders; i < 100; i++ {
				f.table.senders = append(f.table.senders, fmt.Sprintf("203.0.0.%d", i))
			}

			// The new list is held.
			now := testStart.Add(2 * config.DefaultFeedInterval)
			f.handler = respondText(tt.list)
			f.refreshIfDue(now)
			f.wantList(270, tt.wantReason)
			f.wantWarning(now, "mxshieldctl feed accept bad")

			// A restart keeps the reason but loses the list, so an approval takes effect at the next download.
			f.start(f.feed)
			f.wantState(tt.wantReason)
			next := f.accept(now)
			if next.Before(now) {
				t.Errorf("Accept() = %s, want a download at %s or later", next, now)
			}
			f.wantList(270, "")

			f.refreshIfDue(next)
			f.wantList(tt.wantPrefixes, "")
			known := f.table.lists["bad"].Known
			if known.Len() != tt.listedSenders {
				t.Errorf("%d known senders are exempt, want %d", known.Len(), tt.listedSenders)
			}

			// The same list needs no second approval.
			f.refreshIfDue(next.Add(2 * config.DefaultFeedInterval))
			if _, err := f.feeds.Accept("bad", now); err == nil {
				t.Error("a second Accept succeeded, want no pending list")
			}
			f.wantState("")
		})
	}
}

// networkList returns a blocklist with n consecutive /14 networks from 11.0.0.0. Each is 1/16384 of the address space.
func networkList(n int) string {
	const perSlash8 = 64
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "%d.%d.0.0/14\n", 11+i/perSlash8, i%perSlash8*4)
	}
	return b.String()
}

// A list needs approval if it covers more than 1/32 of the address space, or 512 /14 networks. The limit applies even
// to the first list on a host without known senders, and to a list that grows slowly.
func TestListCoveringMuchAddressSpaceNeedsApproval(t *testing.T) {
	const reason = "waits: it covers 6% of the IP address space" // 1000 networks
	f := newFeedFixture(t)
	now := testStart
	publishNetworks := func(n int) {
		f.handler = respondText(networkList(n))
		f.refreshIfDue(now)
		now = now.Add(2 * config.DefaultFeedInterval)
	}

	publishNetworks(1000)
	f.wantList(0, reason)

	// The last version below the limit stays active.
	for n := 200; n <= 1000; n += 100 {
		publishNetworks(n)
	}
	f.wantList(500, reason)

	// After an approval, the list may grow further.
	f.accept(now)
	f.wantList(1000, "")
	publishNetworks(1100)
	f.wantList(1100, "")
}

// On a large site, a list can cover many known senders that are still less than a tenth of all.
func TestListWithManyMoreKnownSendersNeedsApproval(t *testing.T) {
	f := newFeedFixture(t)
	for i := range 1000 {
		f.table.senders = append(f.table.senders, fmt.Sprintf("203.0.%d.%d", i/250, i%250))
	}
	f.handler = respondText(addressList(300))
	f.refreshIfDue(testStart)

	f.handler = respondText(addressList(300) + "203.0.0.0/26\n")
	f.refreshIfDue(testStart.Add(2 * config.DefaultFeedInterval))
	f.wantList(300, "waits: it lists 64 senders whose mail was recently accepted, up from 0")
}

// A list that could not be stored is downloaded again, because a restart restores the previous one.
func TestUnsavedListIsDownloadedAgain(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, addressList(10))
	}
	f.table.diskFull = true
	f.refreshIfDue(testStart)

	// The restart restores an older, empty version.
	old := block.FeedList{Name: "bad", Source: f.feed.SourceHash(), Until: testStart.Add(defaultListTTL)}
	f.table.lists["bad"] = old
	f.table.diskFull = false
	f.start(f.feed)

	f.refreshIfDue(testStart.Add(2 * config.DefaultFeedInterval))
	f.wantList(10, "")
}

func TestAcceptActivatesPendingListWithoutRequest(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText(addressList(300))
	f.refreshIfDue(testStart)

	// The list grows so much that it needs approval.
	f.handler = respondText(addressList(2000))
	now := testStart.Add(2 * config.DefaultFeedInterval)
	f.refreshIfDue(now)

	if next := f.accept(now); !next.IsZero() {
		t.Errorf("Accept() = %s, want the zero time for an immediate activation", next)
	}
	f.wantList(2000, "")
	f.wantWarning(now, "")
	f.wantRequests(2)
}

// A feed that leaves the config stops blocking. A renamed feed keeps its list, and manual feeds are unaffected.
func TestListsFollowRenamedAndRemovedFeeds(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText(addressList(10))
	f.refreshIfDue(testStart)
	f.table.lists["mine"] = block.FeedList{Name: "mine"}
	wantSizes := func(when string, want map[string]int) {
		t.Helper()
		got := map[string]int{}
		for _, l := range f.table.Lists() {
			got[l.Name] = l.List.Len()
		}
		if !maps.Equal(got, want) {
			t.Errorf("%s, the lists have the sizes %v, want %v", when, got, want)
		}
	}

	// A renamed feed keeps its list.
	renamed := f.feed
	renamed.Name = "worse"
	f.start(renamed)
	wantSizes("after renaming", map[string]int{"mine": 0, "worse": 10})

	// A feed with a new URL loses it.
	moved := renamed
	moved.URL += "x"
	f.start(moved)
	wantSizes("after changing the URL", map[string]int{"mine": 0})

	// Two feeds swap their names, and the lists follow their sources.
	f.table.lists["one"] = block.FeedList{Name: "one", Source: Feed{File: "/1"}.SourceHash()}
	f.table.lists["two"] = block.FeedList{Name: "two", Source: Feed{File: "/2"}.SourceHash()}
	f.start(Feed{Name: "one", File: "/2"}, Feed{Name: "two", File: "/1"})
	wantSizes("after swapping names", map[string]int{"mine": 0, "one": 0, "two": 0})
	if got, want := f.table.lists["one"].Source, (Feed{File: "/2"}).SourceHash(); got != want {
		t.Errorf("after swapping names, the list one has the source %s, want %s", got, want)
	}

	// A removed feed loses its list at the next sync with the config.
	f.start(f.feed)
	f.refreshIfDue(testStart.Add(time.Hour)) // without a local copy, the list is due after an hour instead of a day
	f.feeds.Configure(nil)
	wantSizes("before SyncWithConfig", map[string]int{"bad": 10, "mine": 0})
	f.feeds.SyncWithConfig(testStart)
	wantSizes("after removing the feed", map[string]int{"mine": 0})
}

func TestStaleListWarnsOnlyAfterRepeatedFailures(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText(addressList(10))
	f.refreshIfDue(testStart)

	f.handler = respondStatus(500)
	now := testStart.Add(justAfterNextDue)
	f.refreshIfDue(now)
	f.wantWarning(now, "")

	// The warning appears once three refreshes have been missed.
	now = testStart.Add(4 * config.DefaultFeedInterval)
	f.refreshIfDue(now)
	f.wantWarning(now, "feed bad has not been updated since 2026-12-23")
}

func TestFileFeedIsReadAfterChangeSettles(t *testing.T) {
	f := newFeedFixture(t)
	path := filepath.Join(t.TempDir(), "bad.txt")
	write := func(text string, at time.Time) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, at, at); err != nil {
			t.Fatal(err)
		}
	}

	f.start(Feed{Name: "bad", File: path})
	f.refreshIfDue(testStart)
	f.wantState("no such file")

	// A FIFO does not block the worker.
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	f.refreshIfDue(testStart.Add(30 * time.Minute))
	f.wantState("not a regular file")
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}

	// A file that has just been written is not read yet.
	now := testStart.Add(time.Hour)
	write(addressList(10), now.Add(-time.Second))
	f.refreshIfDue(now)
	f.wantList(0, "not a regular file")
	f.refreshIfDue(now.Add(10 * time.Second))
	f.wantList(10, "")

	// Invalid content leaves the list active, until the file is fixed.
	write("<html>", now.Add(time.Minute))
	now = now.Add(time.Hour)
	f.refreshIfDue(now)
	f.wantList(10, "HTML page")
	f.wantWarning(now.Add(time.Hour), "HTML page")

	write(addressList(11), now)
	f.refreshIfDue(now.Add(time.Hour))
	f.wantList(11, "")
}

func TestSpamhausDROPIsParsedAndFetchedDaily(t *testing.T) {
	const list = `{"cidr":"198.0.0.0/11","sblid":"SBL1","rir":"arin"}` + "\n" +
		`{"cidr":"198.51.100.0/24","sblid":"SBL2","rir":"ripencc"}` + "\n" +
		`{"type":"metadata","timestamp":1798027200,"size":2,"records":2,` +
		`"copyright":"(c) somebody","terms":"https://www.spamhaus.org/drop/terms/"}` + "\n"
	f := newFeedFixture(t)
	f.handler = func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, list)
	}

	for _, feed := range config.FeedPreset("spamhaus-drop") {
		if want := "https://www.spamhaus.org/"; !strings.HasPrefix(feed.URL, want) {
			t.Errorf("the preset has the URL %s, want one below %s", feed.URL, want)
		}
		feed.URL = f.url + "/" + feed.Name
		feed.Name = "bad"
		f.requests.Store(0)

		// In 48 hours, the list is fetched at the start and once more after a day plus jitter.
		f.start(feed)
		for hour := range 49 {
			f.refreshIfDue(testStart.Add(time.Duration(hour) * time.Hour))
		}
		f.wantList(2, "")
		f.wantRequests(2)
	}
}
