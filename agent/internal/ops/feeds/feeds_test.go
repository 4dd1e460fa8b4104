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

var began = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

// book is a Table without a kernel.
type book struct {
	mu      sync.Mutex
	lists   map[string]block.FeedList
	senders []string
	allowed string
	full    bool // the disk
}

func (b *book) Lists() (all []block.FeedList) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.lists {
		all = append(all, l)
	}
	return all
}

func (b *book) Try(list *block.Prefixes) (t Trial) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t.Senders = len(b.senders)
	for _, s := range b.senders {
		if p := netip.MustParsePrefix(s + "/32"); list.Covers(p) {
			_ = t.Known.Add(p)
		}
	}
	if b.allowed != "" && list.Covers(netip.MustParsePrefix(b.allowed)) {
		t.Allowed = "spf:google.com"
	}
	return t
}

func (b *book) Put(l block.FeedList, store bool) (stored bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lists[l.Name] = l
	return store && !b.full, nil
}

func (b *book) Remove(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.lists, name)
}

// site is a publisher and an agent that follows it.
type site struct {
	t      *testing.T
	url    string
	answer http.HandlerFunc
	asked  atomic.Int32 // requests
	book   *book
	log    strings.Builder
	saved  []byte
	feeds  *Feeds
	feed   Feed
}

const secret = "s3cret-token-of-ours"

func newSite(t *testing.T) *site {
	s := &site{t: t, book: &book{lists: map[string]block.FeedList{}}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.asked.Add(1)
		s.answer(w, r)
	}))
	t.Cleanup(srv.Close)
	s.url = strings.Replace(srv.URL, "://", "://user:"+secret+"@", 1)
	s.feed = Feed{Name: "bad", URL: s.url + "/" + secret + "/bad.txt?key=" + secret, Every: config.DefaultEvery}
	s.start(s.feed)
	return s
}

// start starts another agent with what the last one has saved.
func (s *site) start(list ...Feed) {
	s.feeds = New(Options{
		Feeds: list, Agent: "mxshield/1", Saved: s.saved, Save: func(b []byte) error { s.saved = b; return nil }, Table: s.book,
		Log: slog.New(slog.NewTextHandler(&s.log, nil)),
	})
	s.feeds.Tidy(began)
}

// at asks for the first feed if its time has come.
func (s *site) at(now time.Time) *site {
	s.t.Helper()
	if w := s.feeds.watched()[0]; !w.due(now).After(now) {
		w.refresh(s.t.Context(), now)
	}
	if strings.Contains(s.log.String()+fmt.Sprint(s.state(), s.warning(now), s.from()), "s3cret") {
		s.t.Errorf("a secret can be seen: %s %v", &s.log, s.state())
	}
	return s
}

func (s *site) from() string                 { return s.feeds.States()[0].From() }
func (s *site) warning(now time.Time) string { x := s.feeds.States()[0]; return x.Warning(now) }

// state is all of the first feed that people see.
func (s *site) state() string {
	x := s.feeds.States()[0]
	text := x.Problem
	if w := x.Waiting; w != nil {
		text += "waits: " + w.Why
	}
	return text
}

func (s *site) inForce() int {
	l := s.book.lists["bad"]
	return l.List.Len()
}

// lines is a list with n addresses.
func lines(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "198.18.%d.%d\n", i/256, i%256)
	}
	return b.String()
}

func says(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) }
}

func status(code int, headers ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for _, h := range headers {
			name, value, _ := strings.Cut(h, ": ")
			w.Header().Set(name, value)
		}
		w.WriteHeader(code)
		_, _ = io.WriteString(w, "sorry, "+secret)
	}
}

// TestBadAnswers: whatever a publisher answers, the last good list stays, the status says why, and nobody is asked too often.
func TestBadAnswers(t *testing.T) {
	for name, x := range map[string]struct {
		answer http.HandlerFunc
		says   string
		wait   time.Duration // before the next request
	}{
		"429":             {status(429), "429 Too Many Requests", time.Hour},
		"429, seconds":    {status(429, "Retry-After: 10000"), "wants to be asked again after", 10000 * time.Second},
		"429, soon":       {status(429, "Retry-After: 1"), "429", time.Hour},
		"429, reset":      {status(429, fmt.Sprint("X-RateLimit-Reset: ", 7300)), "429", 7300 * time.Second},
		"503, Retry":      {status(503, "Retry-After: 9999999"), "503", 24 * time.Hour},
		"500":             {status(500), "it answers 500 Internal Server Error", time.Hour},
		"404":             {status(404), "it answers 404 Not Found", time.Hour},
		"web page":        {says("\n<!DOCTYPE html><html>Error</html>"), "web page", time.Hour},
		"empty":           {says("# nothing\n"), "empty", time.Hour},
		"half":            {says(lines(50) + "198.18.9"), "no list", time.Hour},
		"wide":            {says(lines(50) + "0.0.0.0/0\n"), "wider than /11", time.Hour},
		"repeats the key": {says(secret + "\n"), "no list", time.Hour},
		"JSON error":      {says(`{"error":"` + secret + `"}`), "empty", time.Hour},
		"huge":            {func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, maxList+1)) }, "longer than", time.Hour},
		"gzip bomb": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(w)
			for range 200 {
				if _, err := z.Write(make([]byte, 1<<20)); err != nil {
					return
				}
			}
		}, "longer than", time.Hour},
		"grown":  {says(lines(1000)), "waits: it has 1000 prefixes, and the one before had 300", config.DefaultEvery},
		"an ISP": {says(lines(300) + "203.0.0.0/12\n"), "waits: it has 3496 times as many addresses as the one before", config.DefaultEvery},
		"shrunk": {says(lines(20)), "waits: it has 20 prefixes, and the one before had 300", config.DefaultEvery},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.answer = says(lines(300))
			s.at(began)
			now := began.Add(config.DefaultEvery + config.DefaultEvery/10)
			s.answer = x.answer
			s.at(now)
			if got := s.state(); s.inForce() != 300 || !strings.Contains(got, x.says) {
				t.Errorf("%d prefixes; %q, not %q", s.inForce(), got, x.says)
			}
			if next := s.feeds.States()[0].Next.Sub(now); next < x.wait-time.Second || next > x.wait*11/10 {
				t.Errorf("asked again after %s, not %s", next, x.wait)
			}
			s.answer = says(lines(310))
			s.at(now.Add(2 * config.DefaultEvery))
			if s.inForce() != 310 || s.state() != "" {
				t.Errorf("a good list after it: %d prefixes, %q", s.inForce(), s.state())
			}
		})
	}
}

// TestNotTooOften: restarts, reloads and another name make no request more.
func TestNotTooOften(t *testing.T) {
	s := newSite(t)
	s.answer = says(lines(10))
	for minute := range 59 {
		now := began.Add(time.Duration(minute) * time.Minute)
		s.at(now)
		renamed := s.feed
		renamed.Name = []string{"bad", "worse"}[minute%2]
		s.start(renamed)
		s.feeds.Configure(nil)
		s.feeds.Configure([]Feed{renamed})
	}
	if s.asked.Load() != 1 {
		t.Errorf("asked %d times", s.asked.Load())
	}
	// An agent that dies while it asks has asked.
	s.answer = func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	now := began.Add(2 * config.DefaultEvery)
	s.at(now).start(s.feed)
	s.at(now.Add(59 * time.Minute))
	if s.asked.Load() != 2 {
		t.Errorf("asked %d times", s.asked.Load())
	}
}

// TestUnchanged: the publisher need not send a list again that we have. One that we have no more he must.
func TestUnchanged(t *testing.T) {
	s := newSite(t)
	s.answer = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		w.Header().Set("Last-Modified", "Tue, 22 Dec 2026 12:00:00 GMT")
		if r.Header.Get("If-None-Match") == `"7"` && r.Header.Get("If-Modified-Since") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, lines(10))
	}
	s.at(began)
	later := began.Add(2 * config.DefaultEvery)
	s.at(later)
	if l := s.book.lists["bad"]; s.asked.Load() != 2 || s.state() != "" || !l.Until.Equal(later.Add(lasts)) {
		t.Errorf("%d requests, %q, until %s", s.asked.Load(), s.state(), l.Until)
	}
	delete(s.book.lists, "bad") // the agent was off for a month
	later = began.Add(30 * config.DefaultEvery)
	s.start(s.feed)
	if s.at(later); s.inForce() != 10 {
		t.Errorf("after a month %d prefixes are in force: %q", s.inForce(), s.state())
	}
}

// TestWouldHitSenders: a list with many known senders, or with a provider's network, waits for somebody, also after a restart.
func TestWouldHitSenders(t *testing.T) {
	for name, x := range map[string]struct{ list, allowed, says string }{
		"known senders": {lines(300), "", "it has 30 of the 100 senders whose mail was accepted lately"},
		"provider":      {lines(300) + "203.0.112.0/20\n", "203.0.113.0/24", "it has a whole network of spf:google.com"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.answer = says(lines(270))
			s.at(began)
			s.book.allowed = x.allowed
			for i := range 100 {
				a := fmt.Sprintf("203.0.0.%d", i)
				if i < 30 && x.allowed == "" {
					a = fmt.Sprintf("198.18.1.%d", i+14) // the last ones of the new list
				}
				s.book.senders = append(s.book.senders, a)
			}
			now := began.Add(2 * config.DefaultEvery)
			s.answer = says(x.list)
			s.at(now)
			if s.inForce() != 270 || !strings.Contains(s.state(), x.says) || !strings.Contains(s.warning(now), "mxshieldctl feed accept bad") {
				t.Errorf("%d prefixes, %q, %q", s.inForce(), s.state(), s.warning(now))
			}
			s.start(s.feed)
			if !strings.Contains(s.state(), x.says) {
				t.Errorf("after a restart: %q", s.state())
			}
			next, err := s.feeds.Accept("bad", now)
			if err != nil || next.Before(now) || s.inForce() != 270 {
				t.Errorf("accepted: %s, %v", next, err)
			}
			if s.at(next); s.inForce() < 300 || s.state() != "" {
				t.Errorf("then %d prefixes, %q", s.inForce(), s.state())
			}
			known := s.book.lists["bad"].Known
			if x.allowed == "" && known.Len() != 30 {
				t.Errorf("%d known senders are spared", known.Len())
			}
			s.at(next.Add(2 * config.DefaultEvery)) // the same again needs nobody
			if _, err := s.feeds.Accept("bad", now); s.state() != "" || err == nil {
				t.Errorf("%q, %v", s.state(), err)
			}
		})
	}
}

// TestMuchOfTheInternet: no list closes it, not even the first one of a host that knows no sender yet, nor one that grows slowly.
func TestMuchOfTheInternet(t *testing.T) {
	networks := func(n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, "%d.%d.0.0/14\n", 11+i/64, i%64*4)
		}
		return b.String()
	}
	s := newSite(t)
	s.answer = says(networks(1000))
	if s.at(began); s.inForce() != 0 || !strings.Contains(s.state(), "waits: it has 6% of all addresses") {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
	now := began
	for n := 200; n <= 1000; n += 100 {
		now = now.Add(2 * config.DefaultEvery)
		s.answer = says(networks(n))
		s.at(now)
	}
	if s.inForce() != 500 || !strings.Contains(s.state(), "waits: it has 6% of all addresses") {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
	if _, err := s.feeds.Accept("bad", now); err != nil || s.inForce() != 1000 {
		t.Errorf("%d prefixes, %v", s.inForce(), err)
	}
	now = now.Add(2 * config.DefaultEvery)
	s.answer = says(networks(1100))
	if s.at(now); s.inForce() != 1100 {
		t.Errorf("after somebody agreed: %d prefixes, %q", s.inForce(), s.state())
	}
}

// TestMoreSenders: on a large site a list may hit many known senders that are no tenth of all.
func TestMoreSenders(t *testing.T) {
	s := newSite(t)
	for i := range 1000 {
		s.book.senders = append(s.book.senders, fmt.Sprintf("203.0.%d.%d", i/250, i%250))
	}
	s.answer = says(lines(300))
	s.at(began)
	s.answer = says(lines(300) + "203.0.0.0/26\n")
	if s.at(began.Add(2 * config.DefaultEvery)); s.inForce() != 300 || !strings.Contains(s.state(), "waits: it has 64 senders whose mail was accepted lately, and the one before had 0") {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
}

// TestNotStored: a list that is not on disk is asked for again, because after a restart the one before is in force.
func TestNotStored(t *testing.T) {
	s := newSite(t)
	s.answer = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_, _ = io.WriteString(w, lines(10))
	}
	s.book.full = true
	s.at(began)
	old := block.FeedList{Name: "bad", Source: s.feed.Source(), Until: began.Add(lasts)}
	s.book.lists["bad"] = old
	s.book.full = false
	s.start(s.feed)
	if s.at(began.Add(2 * config.DefaultEvery)); s.inForce() != 10 {
		t.Errorf("%d prefixes", s.inForce())
	}
}

// TestAcceptAtOnce: the list that somebody has seen comes into force without another request.
func TestAcceptAtOnce(t *testing.T) {
	s := newSite(t)
	s.answer = says(lines(300))
	s.at(began)
	s.answer = says(lines(2000))
	now := began.Add(2 * config.DefaultEvery)
	s.at(now)
	if next, err := s.feeds.Accept("bad", now); err != nil || !next.IsZero() || s.inForce() != 2000 || s.warning(now) != "" || s.asked.Load() != 2 {
		t.Errorf("%s, %v, %d prefixes, %q, %d requests", next, err, s.inForce(), s.warning(now), s.asked.Load())
	}
}

// TestOutOfConfig: nobody is blocked by a feed that the config names no more. One with another name goes on, and what people made stays.
func TestOutOfConfig(t *testing.T) {
	s := newSite(t)
	s.answer = says(lines(10))
	s.at(began)
	s.book.lists["mine"] = block.FeedList{Name: "mine"}
	names := func() string {
		var list []string
		for _, l := range s.book.Lists() {
			list = append(list, fmt.Sprint(l.Name, " ", l.List.Len()))
		}
		slices.Sort(list)
		return strings.Join(list, ", ")
	}
	renamed := s.feed
	renamed.Name = "worse"
	if s.start(renamed); names() != "mine 0, worse 10" {
		t.Errorf("with another name: %s", names())
	}
	moved := renamed
	moved.URL += "x"
	if s.start(moved); names() != "mine 0" {
		t.Errorf("with another URL: %s", names())
	}
	s.book.lists["one"] = block.FeedList{Name: "one", Source: Feed{File: "/1"}.Source()}
	s.book.lists["two"] = block.FeedList{Name: "two", Source: Feed{File: "/2"}.Source()}
	s.start(Feed{Name: "one", File: "/2"}, Feed{Name: "two", File: "/1"})
	if names() != "mine 0, one 0, two 0" || s.book.lists["one"].Source != (Feed{File: "/2"}).Source() {
		t.Errorf("with the names of each other: %s", names())
	}
	s.start(s.feed)
	s.at(began.Add(time.Hour)) // not after a day: there is no list
	if s.feeds.Configure(nil); names() != "bad 10, mine 0" {
		t.Fatal(names())
	}
	if s.feeds.Tidy(began); names() != "mine 0" {
		t.Errorf("without it: %s", names())
	}
}

// TestOld: a list that cannot be had for days is told of, and one try that fails is not.
func TestOld(t *testing.T) {
	s := newSite(t)
	s.answer = says(lines(10))
	s.at(began)
	s.answer = status(500)
	now := began.Add(config.DefaultEvery + config.DefaultEvery/10)
	if s.at(now); s.warning(now) != "" {
		t.Errorf("after one failure: %s", s.warning(now))
	}
	now = began.Add(4 * config.DefaultEvery)
	if s.at(now); !strings.Contains(s.warning(now), "feed bad is old since 2026-12-23") {
		t.Errorf("after four days: %q", s.warning(now))
	}
}

// TestFile: a file is read when it has changed and is still.
func TestFile(t *testing.T) {
	s := newSite(t)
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
	s.at(began)
	if !strings.Contains(s.state(), "no such file") {
		t.Errorf("%q", s.state())
	}
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	if s.at(began.Add(30 * time.Minute)); !strings.Contains(s.state(), "it is no file") {
		t.Errorf("a pipe: %q", s.state())
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	now := began.Add(time.Hour)
	write(lines(10), now.Add(-time.Second))
	if s.at(now); s.inForce() != 0 {
		t.Error("it was read while somebody wrote it")
	}
	if s.at(now.Add(10 * time.Second)); s.inForce() != 10 || s.state() != "" {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
	write("<html>", now.Add(time.Minute))
	now = now.Add(time.Hour)
	if s.at(now); s.inForce() != 10 || !strings.Contains(s.state(), "web page") || s.warning(now.Add(time.Hour)) == "" {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
	write(lines(11), now)
	if s.at(now.Add(time.Hour)); s.inForce() != 11 || s.state() != "" {
		t.Errorf("%d prefixes, %q", s.inForce(), s.state())
	}
}

// TestDROP: Spamhaus DROP is read as it is published, and asked for once a day.
func TestDROP(t *testing.T) {
	s := newSite(t)
	s.answer = func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"cidr":"198.0.0.0/11","sblid":"SBL1","rir":"arin"}`+"\n"+`{"cidr":"198.51.100.0/24","sblid":"SBL2","rir":"ripencc"}`+"\n"+
			`{"type":"metadata","timestamp":1798027200,"size":2,"records":2,"copyright":"(c) somebody","terms":"https://www.spamhaus.org/drop/terms/"}`+"\n")
	}
	for _, f := range config.FeedPreset("spamhaus-drop") {
		if !strings.HasPrefix(f.URL, "https://www.spamhaus.org/") {
			t.Errorf("it is at %s", f.URL)
		}
		f.Name, f.URL = "bad", s.url+"/"+f.Name
		s.start(f)
		for hour := range 49 {
			s.at(began.Add(time.Duration(hour) * time.Hour))
		}
		if s.inForce() != 2 || s.state() != "" || s.asked.Load() != 2 {
			t.Errorf("%d prefixes, %q, %d requests", s.inForce(), s.state(), s.asked.Load())
		}
		s.asked.Store(0)
	}
}
