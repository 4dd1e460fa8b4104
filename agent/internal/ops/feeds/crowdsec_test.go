package feeds

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// lapiFixture combines a fake CrowdSec LAPI with a poller that queries it.
type lapiFixture struct {
	*feedFixture
	poller        *crowdSecPoller
	fullResponse  string           // response to a full sync
	deltaResponse string           // response to the next incremental poll
	override      http.HandlerFunc // if set, replaces the normal responses
	requestLines  []string         // method and URI of each request received
	usage         usagePayload
	drops         uint64
}

func newLAPIFixture(t *testing.T) *lapiFixture {
	l := &lapiFixture{feedFixture: newFeedFixture(t), fullResponse: `{"new":null,"deleted":null}`}
	l.handler = l.serveLAPI
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l.feed = Feed{Name: "bad", LAPI: l.url + "/", KeyFile: key}
	l.restart()
	return l
}

func (l *lapiFixture) restart() {
	l.start(l.feed)
	l.feeds.opts.DroppedPackets = func(netip.Prefix) uint64 { return l.drops }
	l.feeds.opts.TotalPackets = func() uint64 { return 10 * l.drops }
	l.poller = newCrowdSecPoller(l.feeds.currentWorkers()[0], testStart)
}

func (l *lapiFixture) serveLAPI(w http.ResponseWriter, r *http.Request) {
	l.requestLines = append(l.requestLines, r.Method+" "+r.URL.RequestURI())
	switch {
	case r.Header.Get("X-Api-Key") != secret || r.UserAgent() != "mxshield/1":
		respondStatus(http.StatusForbidden)(w, r)
	case l.override != nil:
		l.override(w, r)
	case r.URL.Path == "/v1/usage-metrics":
		if err := json.NewDecoder(r.Body).Decode(&l.usage); err != nil {
			l.t.Error(err)
		}
		w.WriteHeader(http.StatusCreated)
	case r.URL.Query().Get("startup") == "true":
		_, _ = io.WriteString(w, l.fullResponse)
	default:
		_, _ = io.WriteString(w, l.deltaResponse)
		l.deltaResponse = `{"new":null,"deleted":null}`
	}
}

// poll runs one poll and returns the prefixes that are blocked afterwards.
func (l *lapiFixture) poll(now time.Time) string {
	l.t.Helper()
	l.poller.poll(l.t.Context(), now)
	l.feeds.removeExpired(now)
	if text := l.log.String() + fmt.Sprint(l.state(), l.warning(now), l.sourceName()); strings.Contains(text, "s3cret") {
		l.t.Errorf("the output leaks a secret: %s", text)
	}
	return l.blocked()
}

func (l *lapiFixture) blocked() string {
	var all []string
	list := l.table.lists["bad"].List
	list.Each(func(p netip.Prefix) bool {
		all = append(all, control.ShortPrefix(p))
		return true
	})
	return strings.Join(all, " ")
}

func banJSON(scope, value, more string) string {
	return fmt.Sprintf(`{"duration":"4h0m0s","origin":"cscli","scenario":"manual","scope":%q,"type":"ban","value":%q%s}`, scope, value, more)
}

func streamJSON(added, deleted string) string {
	return `{"new":[` + added + `],"deleted":[` + deleted + `]}`
}

func TestCrowdSecBansApplyUntilDeleted(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(strings.Join([]string{
		banJSON("Ip", "198.18.0.1", ""), banJSON("ip", "2001:db8::1", ""), banJSON("Range", "198.18.7.9/24", ""),
		banJSON("Ip", "198.18.0.2", `,"simulated":true`), banJSON("Country", "ZZ", ""), banJSON("Username", "198.18.0.3", ""),
		banJSON("Range", "10.0.0.0/8", ""), banJSON("Range", "8.0.0.0/7", ""), banJSON("Ip", "nonsense", ""),
		strings.Replace(banJSON("Ip", "198.18.0.4", ""), `"ban"`, `"captcha"`, 1),
		strings.Replace(banJSON("Ip", "198.18.0.5", ""), `4h0m0s`, `-3s`, 1),
	}, ","), banJSON("Ip", "198.18.0.1", "")) // an older decision for the same address was deleted
	now := testStart
	step := func(want string) {
		t.Helper()
		now = now.Add(pollInterval)
		if got := l.poll(now); got != want || l.state() != "" {
			t.Errorf("blocked: %s; %q", got, l.state())
		}
	}
	step("198.18.0.1 198.18.7.0/24 2001:db8::1")
	l.deltaResponse = streamJSON(banJSON("Ip", "198.18.0.9", "")+","+banJSON("Ip", "198.18.0.1", ""), banJSON("Ip", "198.18.0.1", "")+","+banJSON("Range", "198.18.7.0/24", ""))
	step("198.18.0.1 198.18.0.9 2001:db8::1")
	step("198.18.0.1 198.18.0.9 2001:db8::1")
	if want := []string{"GET /v1/decisions/stream?startup=true&scopes=ip,range", "GET /v1/decisions/stream?startup=false&scopes=ip,range", "GET /v1/decisions/stream?startup=false&scopes=ip,range"}; !slices.Equal(l.requestLines, want) {
		t.Errorf("requests = %q", l.requestLines)
	}

	// A failed poll is followed by a full sync, so no update is lost.
	l.override, l.fullResponse = respondStatus(http.StatusBadGateway), streamJSON(banJSON("Ip", "198.18.0.9", ""), "")
	if got := l.poll(now.Add(time.Minute)); got != "198.18.0.1 198.18.0.9 2001:db8::1" || !strings.Contains(l.state(), "502 Bad Gateway") {
		t.Errorf("blocked: %s; %q", got, l.state())
	}
	if l.warning(now.Add(5*time.Minute)) != "" || !strings.Contains(l.warning(now.Add(time.Hour)), "feed bad has failed to load since") {
		t.Errorf("after an hour: %q", l.warning(now.Add(time.Hour)))
	}
	l.override = nil
	step("198.18.0.9")

	// Decisions expire locally while CrowdSec is unavailable.
	l.override = respondStatus(http.StatusTooManyRequests)
	if got := l.poll(now.Add(5 * time.Hour)); got != "" {
		t.Errorf("still blocked after expiry: %s", got)
	}
}

// An invalid key or a malformed response leaves the active list unchanged and is reported.
func TestCrowdSecErrorsKeepActiveList(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(banJSON("Ip", "198.18.0.1", ""), "")
	l.poll(testStart)
	for words, h := range map[string]http.HandlerFunc{
		"invalid LAPI response": respondText("<html>" + secret),
		"its database is busy (403 Forbidden) (if this persists, run `cscli bouncers add mxshield` to create a new API key)": respondStatus(http.StatusForbidden),
		"429 Too Many Requests":       respondStatus(http.StatusTooManyRequests),
		"the LAPI returned 302 Found": respondStatus(http.StatusFound, "Location: http://198.18.0.1/"+secret),
	} {
		l.override = h
		if got := l.poll(testStart.Add(time.Minute)); got != "198.18.0.1" || !strings.Contains(l.state(), words) {
			t.Errorf("%s: %s, %q", words, got, l.state())
		}
	}
	if err := os.Chmod(l.feed.KeyFile, 0o644); err != nil {
		t.Fatal(err)
	}
	l.poll(testStart.Add(time.Minute))
	if !strings.Contains(l.state(), "is accessible to all users") {
		t.Errorf("%q", l.state())
	}
	t.Setenv("CROWDSEC_KEY", secret)
	l.override, l.feed.KeyFile, l.feed.KeyEnv = nil, "", "CROWDSEC_KEY"
	l.restart()
	if got := l.poll(testStart.Add(time.Minute)); got != "198.18.0.1" || l.state() != "" {
		t.Errorf("with the key from the environment: %s, %q", got, l.state())
	}
}

// Bans that CrowdSec deleted while the agent was stopped are removed, even if none remain.
func TestCrowdSecEmptySyncClearsBansAfterRestart(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(banJSON("Ip", "198.18.0.1", ""), "")
	l.poll(testStart)
	l.restart()
	l.override = respondStatus(http.StatusBadGateway)
	if got := l.poll(testStart.Add(time.Minute)); got != "198.18.0.1" {
		t.Errorf("blocked while the LAPI is down: %q", got)
	}
	l.override = nil
	l.fullResponse = `{"new":null,"deleted":null}`
	if got := l.poll(testStart.Add(2 * time.Minute)); got != "" {
		t.Errorf("still blocked: %s", got)
	}
}

// A full sync that lacks many decisions is trusted only if that persists. This also holds after a restart.
func TestCrowdSecPartialSyncIsAppliedOnlyIfItPersists(t *testing.T) {
	l := newLAPIFixture(t)
	var bans []string
	for i := range 50 {
		bans = append(bans, banJSON("Ip", fmt.Sprintf("198.18.1.%d", i), ""))
	}
	l.fullResponse = streamJSON(strings.Join(bans, ","), "")
	l.poll(testStart)
	now := testStart.Add(fullSyncInterval)
	count := func() int { return len(strings.Fields(l.poll(now))) }
	for _, restart := range []bool{false, true} {
		if restart {
			l.restart()
		}
		l.fullResponse = streamJSON(banJSON("Ip", "198.18.2.1", ""), "")
		if n := count(); n < 50 || !strings.Contains(l.state(), "database") {
			t.Errorf("restart %t: %d bans remain; %q", restart, n, l.state())
		}
		l.fullResponse = streamJSON(strings.Join(bans, ","), "")
		now = now.Add(pollRetryInterval)
		if n := count(); n != 50 || l.state() != "" {
			t.Errorf("restart %t: %d bans after recovery; %q", restart, n, l.state())
		}
		now = now.Add(fullSyncInterval)
	}
	l.fullResponse = streamJSON("", "")
	count()
	now = now.Add(partialSyncTimeout)
	if n := count(); n != 0 {
		t.Errorf("%d are still blocked, although CrowdSec has deleted all", n)
	}
}

func TestCrowdSecDuplicateBanUsesLatestExpiry(t *testing.T) {
	l := newLAPIFixture(t)
	short := strings.Replace(banJSON("Ip", "198.18.0.1", ""), "4h0m0s", "1h2m1.5s", 1)
	l.fullResponse = streamJSON(banJSON("Ip", "198.18.0.1", "")+","+short, "")
	l.poll(testStart)
	l.override = respondStatus(http.StatusBadGateway)
	if got := l.poll(testStart.Add(3 * time.Hour)); got != "198.18.0.1" {
		t.Errorf("blocked after the shorter ban expired: %q", got)
	}
}

func timedBanJSON(addr, duration string) string {
	return strings.Replace(banJSON("Ip", addr, ""), "4h0m0s", duration, 1)
}

// A ban ends at the last expiry that CrowdSec reported, also if the agent restarts while CrowdSec is down.
func TestCrowdSecBansExpireAfterRestart(t *testing.T) {
	l := newLAPIFixture(t)
	const extended, shortened, long = "198.18.0.1", "198.18.0.2", "2001:db8::3"
	l.fullResponse = streamJSON(timedBanJSON(long, "100h")+","+timedBanJSON(extended, "2h")+","+timedBanJSON(shortened, "9h"), "")
	l.poll(testStart)
	l.fullResponse = streamJSON(timedBanJSON(long, "99h")+","+timedBanJSON(extended, "11h")+","+timedBanJSON(shortened, "2h"), "")
	l.poll(testStart.Add(fullSyncInterval))

	l.override = respondStatus(http.StatusBadGateway)
	for _, step := range []struct {
		hour    time.Duration
		restart bool
		want    string
	}{
		{2, true, extended + " " + shortened + " " + long},
		{3, true, extended + " " + long},
		{12, false, long},
	} {
		if step.restart {
			l.restart()
		}
		if got := l.poll(testStart.Add(step.hour * time.Hour)); got != step.want {
			t.Errorf("after %d hours: blocked %q, want %q", step.hour, got, step.want)
		}
	}
}

func TestCrowdSecListIsNotRenewedDuringOutage(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(timedBanJSON("198.18.0.1", "20h")+","+timedBanJSON("198.18.0.2", "100h"), "")
	l.poll(testStart)

	l.override = respondStatus(http.StatusBadGateway)
	l.poll(testStart.Add(21 * time.Hour))
	if got, want := l.table.lists["bad"].Until, testStart.Add(lapiListTTL); !got.Equal(want) {
		t.Errorf("the list expires at %s, want %s", got, want)
	}
}

// A LAPI response may exceed the size limit of other downloads. A truncated response changes nothing.
func TestCrowdSecAcceptsLargeAndIgnoresTruncatedResponse(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	l := newLAPIFixture(t)
	const more = 20_000
	long := strings.Repeat("x", 4000)
	for _, x := range []struct {
		n                  int
		end, wantErr, have string
	}{
		{10, "]}", "", "11 in force"},
		{more, "]", "invalid LAPI response: unexpected EOF", "11 in force"},
		{more, "]}", "", "20001 in force"},
	} {
		l.override = func(w http.ResponseWriter, _ *http.Request) {
			out := bufio.NewWriter(w)
			fmt.Fprint(out, `{"deleted":null,"new":[`, banJSON("Ip", "198.18.0.1", ""))
			for i := range x.n {
				fmt.Fprint(out, ",", banJSON("Ip", fmt.Sprintf("20.0.%d.%d", i>>8, i&255), `,"uuid":"`+long+`"`))
			}
			fmt.Fprint(out, x.end)
			_ = out.Flush()
		}
		l.poller.poll(t.Context(), testStart)
		if have := fmt.Sprint(l.activePrefixes(), " in force"); have != x.have || !strings.Contains(l.state(), x.wantErr) || x.wantErr == "" && l.state() != "" {
			t.Errorf("%d%s: %s, %q", x.n, x.end, have, l.state())
		}
	}
}

func TestCrowdSecDeletionsApplyWhileListIsPending(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(banJSON("Ip", "198.18.0.1", "")+","+banJSON("Ip", "198.18.0.2", ""), "")
	l.poll(testStart)
	l.table.senders = []string{"198.18.1.1", "198.18.1.2", "198.18.1.3", "198.18.1.4"}
	l.deltaResponse = streamJSON(banJSON("Range", "198.18.1.0/24", ""), "")
	if got := l.poll(testStart.Add(time.Minute)); got != "198.18.0.1 198.18.0.2" || !strings.Contains(l.state(), "4 of the 4 senders") {
		t.Errorf("%s, %q", got, l.state())
	}
	l.deltaResponse = streamJSON("", banJSON("Ip", "198.18.0.1", ""))
	if got := l.poll(testStart.Add(2 * time.Minute)); got != "198.18.0.2" {
		t.Errorf("after a deletion: %s", got)
	}
	if _, err := l.feeds.Accept("bad", testStart); err != nil || l.blocked() != "198.18.0.2 198.18.1.0/24" {
		t.Errorf("accepted: %s, %v", l.blocked(), err)
	}
}

// Usage metrics are sent every half hour, but only once to a LAPI that is too old to accept them.
func TestCrowdSecReceivesUsageMetrics(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = streamJSON(banJSON("Ip", "198.18.0.1", "")+","+strings.Replace(banJSON("Ip", "2001:db8::1", ""), "cscli", "lists", 1), "")
	for minute := range 61 {
		l.drops = uint64(minute)
		l.poll(testStart.Add(time.Duration(minute) * time.Minute))
	}
	var items []string
	c := l.usage.Components[0]
	for _, m := range c.Metrics[0].Items {
		items = append(items, fmt.Sprint(m.Name, " ", m.Value, " ", m.Unit, " ", m.Labels["origin"], " ", m.Labels["ip_type"]))
	}
	want := "active_decisions 1 ip cscli ipv4, dropped 30 packet cscli ipv4, active_decisions 1 ip lists:manual ipv6, dropped 30 packet lists:manual ipv6, processed 300 packet  "
	if got := strings.Join(items, ", "); got != want || c.Type != "mxshield" || c.Version != "1" || c.Metrics[0].Meta.Window != 1800 || c.StartedAt != testStart.Unix() {
		t.Errorf("%s; %+v", got, c)
	}
	l.override = func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			http.NotFound(w, r)
			return
		}
		_, _ = io.WriteString(w, l.fullResponse)
	}
	l.requestLines = nil
	for hour := range 5 {
		l.poll(testStart.Add(time.Duration(hour+2) * time.Hour))
	}
	if n := strings.Count(strings.Join(l.requestLines, "\n"), "POST"); n != 1 {
		t.Errorf("sent usage metrics %d times, want 1", n)
	}
}

func TestCheckVerifiesSourceWithoutDownloading(t *testing.T) {
	l := newLAPIFixture(t)
	if err := Check(t.Context(), l.feed, "mxshield/1"); err != nil || !slices.Equal(l.requestLines, []string{"HEAD /v1/decisions?ip=127.0.0.1"}) {
		t.Errorf("%v, %q", err, l.requestLines)
	}
	l.override = respondStatus(http.StatusForbidden)
	if err := Check(t.Context(), l.feed, "mxshield/1"); err == nil || !strings.Contains(err.Error(), "rejected the API key") {
		t.Errorf("%v", err)
	}
	l.requests.Store(0)
	for from, good := range map[string]bool{l.url + "/" + secret: true, "http://127.0.0.1:1/" + secret: false} {
		err := Check(t.Context(), Feed{Name: "bad", URL: from}, "mxshield/1")
		if good != (err == nil) || err != nil && strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%v", err)
		}
	}
	if n := l.requests.Load(); n != 0 {
		t.Errorf("got %d requests, want 0", n)
	}
}

func TestCrowdSecIgnoresTooWideRanges(t *testing.T) {
	for value, good := range map[string]bool{"198.0.0.0/11": true, "198.0.0.0/10": false, "2001:d00::/24": true, "2001::/23": false, "198.18.0.1": false, "": false} {
		p, ok := (&lapiDecision{Scope: "Range", Type: "ban", Value: value}).prefix()
		if ok != good || ok && new(block.Prefixes).Add(p) != nil {
			t.Errorf("%q: %s, %t", value, p, ok)
		}
	}
}
