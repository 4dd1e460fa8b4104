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

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// lapiFixture combines a fake CrowdSec LAPI with a poller that queries it.
type lapiFixture struct {
	*feedFixture
	poller *crowdSecPoller

	fullResponse  string           // response to a full sync
	deltaResponse string           // response to the next incremental poll
	override      http.HandlerFunc // if set, replaces the normal responses

	requestLines []string // method and URI of each request received
	usage        usagePayload
	drops        uint64 // dropped packets of each banned prefix; the total of all packets is ten times that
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
	l.wantNoSecret(now)
	return l.blocked()
}

// wantBlockedAfterPoll runs one poll and checks which prefixes are blocked afterwards.
func (l *lapiFixture) wantBlockedAfterPoll(now time.Time, want string) {
	l.t.Helper()
	if got := l.poll(now); got != want {
		l.t.Errorf("after a poll at %s, %q is blocked, want %q", now, got, want)
	}
}

// blocked returns the prefixes of the active list, separated by spaces.
func (l *lapiFixture) blocked() string {
	var all []string
	list := l.table.lists["bad"].List
	for p := range list.Each {
		all = append(all, control.ShortPrefix(p))
	}
	return strings.Join(all, " ")
}

// banJSON returns a decision that bans value for four hours. The text in more is added to its fields.
func banJSON(scope, value, more string) string {
	const format = `{"duration":"4h0m0s","origin":"cscli","scenario":"manual","scope":%q,"type":"ban","value":%q%s}`
	return fmt.Sprintf(format, scope, value, more)
}

func addrBanJSON(addr string) string { return banJSON("Ip", addr, "") }

// streamJSON returns a response of the LAPI. Each argument is a comma-separated list of decisions.
func streamJSON(added, deleted string) string {
	return `{"new":[` + added + `],"deleted":[` + deleted + `]}`
}

// bansJSON returns a response that has only new decisions.
func bansJSON(bans ...string) string { return streamJSON(strings.Join(bans, ","), "") }

// CrowdSec stores a ban as it was typed, and keeps two spellings of one prefix apart.
func TestCrowdSecPrefixIsBlockedUntilItsLastBanEnds(t *testing.T) {
	l := newLAPIFixture(t)
	asAddress := addrBanJSON("198.18.0.1")
	asRange := banJSON("Range", "198.18.0.1/32", "")
	capitalized := strings.Replace(addrBanJSON("198.18.0.2"), `"ban"`, `"Ban"`, 1)
	withHostBits := addrBanJSON("198.18.7.9/24")
	shortRange := strings.Replace(banJSON("Range", "198.18.7.0/24", ""), "4h0m0s", "10m", 1)

	l.fullResponse = bansJSON(asAddress, asRange, capitalized, withHostBits, shortRange)
	l.wantBlockedAfterPoll(testStart, "198.18.0.1 198.18.0.2 198.18.7.0/24")

	l.deltaResponse = streamJSON("", asAddress+","+withHostBits)
	l.wantBlockedAfterPoll(testStart.Add(time.Minute), "198.18.0.1 198.18.0.2 198.18.7.0/24")
	l.wantBlockedAfterPoll(testStart.Add(11*time.Minute), "198.18.0.1 198.18.0.2")

	l.deltaResponse = streamJSON("", asRange)
	l.wantBlockedAfterPoll(testStart.Add(12*time.Minute), "198.18.0.2")
}

func TestCrowdSecBansApplyUntilDeleted(t *testing.T) {
	l := newLAPIFixture(t)
	now := testStart

	// Only the first three decisions of the full sync can be enforced.
	added := []string{
		addrBanJSON("198.18.0.1"),
		banJSON("ip", "2001:db8::1", ""),
		banJSON("Range", "198.18.7.9/24", ""),
		banJSON("Ip", "198.18.0.2", `,"simulated":true`),
		banJSON("Country", "ZZ", ""),
		banJSON("Username", "198.18.0.3", ""),
		banJSON("Range", "10.0.0.0/8", ""),
		banJSON("Range", "8.0.0.0/7", ""),
		addrBanJSON("nonsense"),
		strings.Replace(addrBanJSON("198.18.0.4"), `"ban"`, `"captcha"`, 1),
		timedBanJSON("198.18.0.5", "-3s"),
	}
	olderDecision := addrBanJSON("198.18.0.1")
	l.fullResponse = streamJSON(strings.Join(added, ","), olderDecision)
	l.wantBlockedAfterPoll(now, "198.18.0.1 198.18.7.0/24 2001:db8::1")
	l.wantState("")

	// Later polls fetch only the changes. A ban that is both deleted and added stays.
	newBans := addrBanJSON("198.18.0.9") + "," + addrBanJSON("198.18.0.1")
	deletions := addrBanJSON("198.18.0.1") + "," + banJSON("Range", "198.18.7.9/24", "")
	l.deltaResponse = streamJSON(newBans, deletions)
	for range 2 { // the second poll has no changes
		now = now.Add(pollInterval)
		l.wantBlockedAfterPoll(now, "198.18.0.1 198.18.0.9 2001:db8::1")
		l.wantState("")
	}

	wantRequests := []string{
		"GET /v1/decisions/stream?startup=true&scopes=ip,range",
		"GET /v1/decisions/stream?startup=false&scopes=ip,range",
		"GET /v1/decisions/stream?startup=false&scopes=ip,range",
	}
	if diff := cmp.Diff(wantRequests, l.requestLines); diff != "" {
		t.Errorf("requests mismatch (-want +got):\n%s", diff)
	}

	// A failed poll is followed by a full sync, so no update is lost.
	l.override = respondStatus(http.StatusBadGateway)
	l.fullResponse = bansJSON(addrBanJSON("198.18.0.9"))
	l.wantBlockedAfterPoll(now.Add(time.Minute), "198.18.0.1 198.18.0.9 2001:db8::1")
	l.wantState("502 Bad Gateway")
	l.wantWarning(now.Add(5*time.Minute), "")
	l.wantWarning(now.Add(time.Hour), "feed bad has failed to load since")

	l.override = nil
	now = now.Add(pollInterval)
	l.wantBlockedAfterPoll(now, "198.18.0.9")
	l.wantState("")

	// Decisions expire locally while CrowdSec is unavailable. This one lasts for four hours.
	l.override = respondStatus(http.StatusTooManyRequests)
	l.wantBlockedAfterPoll(now.Add(5*time.Hour), "")
}

// An invalid key or a malformed response leaves the active list unchanged and is reported.
func TestCrowdSecErrorsKeepActiveList(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = bansJSON(addrBanJSON("198.18.0.1"))
	l.poll(testStart)
	now := testStart.Add(time.Minute)

	const forbidden = "its database is busy (403 Forbidden) " +
		"(if this persists, run `cscli bouncers add mxshield` to create a new API key)"
	for wantErr, handler := range map[string]http.HandlerFunc{
		"invalid LAPI response":       respondText("<html>" + secret),
		forbidden:                     respondStatus(http.StatusForbidden),
		"429 Too Many Requests":       respondStatus(http.StatusTooManyRequests),
		"the LAPI returned 302 Found": respondStatus(http.StatusFound, "Location: /"+secret),
	} {
		l.override = handler
		l.wantBlockedAfterPoll(now, "198.18.0.1")
		l.wantState(wantErr)
	}

	// A key file that everyone can read is rejected.
	if err := os.Chmod(l.feed.KeyFile, 0o644); err != nil {
		t.Fatal(err)
	}
	l.poll(now)
	l.wantState("is accessible to all users")

	// The key can come from the environment instead.
	t.Setenv("CROWDSEC_KEY", secret)
	l.override = nil
	l.feed.KeyFile = ""
	l.feed.KeyEnv = "CROWDSEC_KEY"
	l.restart()
	l.wantBlockedAfterPoll(now, "198.18.0.1")
	l.wantState("")
}

// Bans that CrowdSec deleted while the agent was stopped are removed, even if none remain.
func TestCrowdSecEmptySyncClearsBansAfterRestart(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = bansJSON(addrBanJSON("198.18.0.1"))
	l.poll(testStart)

	l.restart()
	l.override = respondStatus(http.StatusBadGateway)
	l.wantBlockedAfterPoll(testStart.Add(time.Minute), "198.18.0.1")

	l.override = nil
	l.fullResponse = `{"new":null,"deleted":null}`
	l.wantBlockedAfterPoll(testStart.Add(2*time.Minute), "")
}

// A full sync that lacks many decisions is trusted only if that persists. This also holds after a restart.
func TestCrowdSecPartialSyncIsAppliedOnlyIfItPersists(t *testing.T) {
	l := newLAPIFixture(t)
	var bans []string
	for i := range 50 {
		bans = append(bans, addrBanJSON(fmt.Sprint("198.18.1.", i)))
	}
	l.fullResponse = bansJSON(bans...)
	all := l.poll(testStart)
	l.wantList(50, "")

	// A single partial response is ignored.
	now := testStart.Add(fullSyncInterval)
	for _, restart := range []bool{false, true} {
		if restart {
			l.restart()
		}
		l.fullResponse = bansJSON(addrBanJSON("198.18.2.1"))
		l.wantBlockedAfterPoll(now, all)
		l.wantState("database")

		l.fullResponse = bansJSON(bans...)
		now = now.Add(pollRetryInterval)
		l.wantBlockedAfterPoll(now, all)
		l.wantState("")
		now = now.Add(fullSyncInterval)
	}

	// A response that stays empty is applied.
	l.fullResponse = bansJSON()
	l.poll(now)
	l.wantBlockedAfterPoll(now.Add(partialSyncTimeout), "")
}

func TestCrowdSecDuplicateBanUsesLatestExpiry(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = bansJSON(timedBanJSON("198.18.0.1", "4h"), timedBanJSON("198.18.0.1", "1h2m1.5s"))
	l.poll(testStart)

	l.override = respondStatus(http.StatusBadGateway)
	l.wantBlockedAfterPoll(testStart.Add(3*time.Hour), "198.18.0.1")
}

func timedBanJSON(addr, duration string) string {
	return strings.Replace(addrBanJSON(addr), "4h0m0s", duration, 1)
}

// A ban ends at the last expiry that CrowdSec reported, also if the agent restarts while CrowdSec is down.
func TestCrowdSecBansExpireAfterRestart(t *testing.T) {
	l := newLAPIFixture(t)
	const extended, shortened, long = "198.18.0.1", "198.18.0.2", "2001:db8::3"
	l.fullResponse = bansJSON(timedBanJSON(long, "100h"), timedBanJSON(extended, "2h"), timedBanJSON(shortened, "9h"))
	l.poll(testStart)
	l.fullResponse = bansJSON(timedBanJSON(long, "99h"), timedBanJSON(extended, "11h"), timedBanJSON(shortened, "2h"))
	l.poll(testStart.Add(fullSyncInterval))

	// CrowdSec goes down. The last sync was in hour 1, so the bans now end in hours 3, 12 and 100.
	l.override = respondStatus(http.StatusBadGateway)
	l.restart()
	l.wantBlockedAfterPoll(testStart.Add(2*time.Hour), extended+" "+shortened+" "+long)

	l.restart()
	l.wantBlockedAfterPoll(testStart.Add(3*time.Hour), extended+" "+long)
	l.wantBlockedAfterPoll(testStart.Add(12*time.Hour), long)
}

// When a ban expires during an outage, the list is rewritten. That must not extend the lifetime of the list.
func TestCrowdSecListIsNotRenewedDuringOutage(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = bansJSON(timedBanJSON("198.18.0.1", "20h"), timedBanJSON("198.18.0.2", "100h"))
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
	padding := `,"uuid":"` + strings.Repeat("x", 4000) + `"` // 20,000 bans then take more than 80 MB

	for _, tt := range []struct {
		moreBans     int
		end          string
		wantPrefixes int
		wantErr      string
	}{
		{10, "]}", 11, ""},
		{20_000, "]", 11, "invalid LAPI response: unexpected EOF"}, // the previous list stays
		{20_000, "]}", 20_001, ""},
	} {
		l.override = func(w http.ResponseWriter, _ *http.Request) {
			out := bufio.NewWriter(w)
			fmt.Fprint(out, `{"deleted":null,"new":[`, addrBanJSON("198.18.0.1"))
			for i := range tt.moreBans {
				fmt.Fprint(out, ",", banJSON("Ip", fmt.Sprintf("20.0.%d.%d", i>>8, i&255), padding))
			}
			fmt.Fprint(out, tt.end)
			_ = out.Flush()
		}

		l.poller.poll(t.Context(), testStart)
		l.wantList(tt.wantPrefixes, tt.wantErr)
	}
}

func TestCrowdSecDeletionsApplyWhileListIsPending(t *testing.T) {
	l := newLAPIFixture(t)
	l.fullResponse = bansJSON(addrBanJSON("198.18.0.1"), addrBanJSON("198.18.0.2"))
	l.poll(testStart)

	// A new ban covers all known senders, so the list is held.
	l.table.senders = []string{"198.18.1.1", "198.18.1.2", "198.18.1.3", "198.18.1.4"}
	l.deltaResponse = bansJSON(banJSON("Range", "198.18.1.0/24", ""))
	l.wantBlockedAfterPoll(testStart.Add(time.Minute), "198.18.0.1 198.18.0.2")
	l.wantState("4 of the 4 senders")

	l.deltaResponse = streamJSON("", addrBanJSON("198.18.0.1"))
	l.wantBlockedAfterPoll(testStart.Add(2*time.Minute), "198.18.0.2")

	l.accept(testStart)
	if got, want := l.blocked(), "198.18.0.2 198.18.1.0/24"; got != want {
		t.Errorf("after the approval, %q is blocked, want %q", got, want)
	}
}

// Usage metrics are sent every half hour, but only once to a LAPI that is too old to accept them.
func TestCrowdSecReceivesUsageMetrics(t *testing.T) {
	l := newLAPIFixture(t)
	fromList := strings.Replace(addrBanJSON("2001:db8::1"), "cscli", "lists", 1)
	l.fullResponse = bansJSON(addrBanJSON("198.18.0.1"), fromList)

	// One packet of each ban is dropped every minute. The last report, after an hour, covers the second half hour.
	for minute := range 61 {
		l.drops = uint64(minute)
		l.poll(testStart.Add(time.Duration(minute) * time.Minute))
	}

	component := l.usage.Components[0]
	if component.Type != "mxshield" || component.Version != "1" {
		t.Errorf("the component is %s/%s, want mxshield/1", component.Type, component.Version)
	}
	if component.StartedAt != testStart.Unix() {
		t.Errorf("the start time is %d, want %d", component.StartedAt, testStart.Unix())
	}
	if got, want := component.Metrics[0].Meta.Window, 30*60; int(got) != want {
		t.Errorf("the window is %d seconds, want %d", got, want)
	}

	manual := map[string]string{"origin": "cscli", "ip_type": "ipv4"}
	subscribed := map[string]string{"origin": "lists:manual", "ip_type": "ipv6"}
	want := []metricItem{
		{Name: "active_decisions", Unit: "ip", Value: 1, Labels: manual},
		{Name: "dropped", Unit: "packet", Value: 30, Labels: manual},
		{Name: "active_decisions", Unit: "ip", Value: 1, Labels: subscribed},
		{Name: "dropped", Unit: "packet", Value: 30, Labels: subscribed},
		{Name: "processed", Unit: "packet", Value: 10 * 30}, // the fixture processes ten packets for each drop
	}
	if diff := cmp.Diff(want, component.Metrics[0].Items); diff != "" {
		t.Errorf("usage metrics mismatch (-want +got):\n%s", diff)
	}

	// An old LAPI does not know the endpoint.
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

func TestCheckVerifiesCrowdSecKey(t *testing.T) {
	l := newLAPIFixture(t)
	check := func(f Feed) error {
		_, err := Check(t.Context(), f, t.TempDir(), "mxshield/1")
		return err
	}

	// One request verifies the key.
	if err := check(l.feed); err != nil {
		t.Errorf("Check with a valid key: %v", err)
	}
	if want := []string{"HEAD /v1/decisions?ip=127.0.0.1"}; !slices.Equal(l.requestLines, want) {
		t.Errorf("Check sent %q, want %q", l.requestLines, want)
	}
	l.override = respondStatus(http.StatusForbidden)
	if err := check(l.feed); err == nil || !strings.Contains(err.Error(), "rejected the API key") {
		t.Errorf("Check with an invalid key returned %v, want an error about the key", err)
	}
}

// The widest range that a list accepts is a /11 for IPv4 and a /24 for IPv6.
func TestCrowdSecIgnoresTooWideRanges(t *testing.T) {
	for value, want := range map[string]bool{
		"198.0.0.0/11":  true,
		"198.0.0.0/10":  false,
		"2001:d00::/24": true,
		"2001::/23":     false,
		"198.18.0.1":    true,
		"":              false,
	} {
		decision := lapiDecision{Scope: "Range", Type: "ban", Value: value}
		p, ok := decision.prefix()
		if ok != want {
			t.Errorf("the range %q is accepted: %t, want %t", value, ok, want)
		}
		if err := new(block.Prefixes).Add(p); ok && err != nil {
			t.Errorf("the range %q is accepted, but a list rejects it: %v", value, err)
		}
	}
}
