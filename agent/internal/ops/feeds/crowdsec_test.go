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
)

// local is a LAPI with made-up decisions, and an agent that follows them.
type local struct {
	*site
	follower *follower
	all      string           // its answers
	news     string           // the next one to who knows all
	refuses  http.HandlerFunc // instead of an answer
	lines    []string         // what was asked
	usage    metrics
	drops    uint64
}

func newLocal(t *testing.T) *local {
	l := &local{site: newSite(t), all: `{"new":null,"deleted":null}`}
	l.answer = l.answers
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l.feed = Feed{Name: "bad", LAPI: l.url + "/", KeyFile: key}
	l.restart()
	return l
}

func (l *local) restart() {
	l.start(l.feed)
	l.feeds.o.Drops = func(netip.Prefix) uint64 { return l.drops }
	l.feeds.o.Packets = func() uint64 { return 10 * l.drops }
	l.follower = newFollower(l.feeds.watched()[0], began)
}

func (l *local) answers(w http.ResponseWriter, r *http.Request) {
	l.lines = append(l.lines, r.Method+" "+r.URL.RequestURI())
	switch {
	case r.Header.Get("X-Api-Key") != secret || r.UserAgent() != "mxshield/1":
		status(http.StatusForbidden)(w, r)
	case l.refuses != nil:
		l.refuses(w, r)
	case r.URL.Path == "/v1/usage-metrics":
		if err := json.NewDecoder(r.Body).Decode(&l.usage); err != nil {
			l.t.Error(err)
		}
		w.WriteHeader(http.StatusCreated)
	case r.URL.Query().Get("startup") == "true":
		_, _ = io.WriteString(w, l.all)
	default:
		_, _ = io.WriteString(w, l.news)
		l.news = `{"new":null,"deleted":null}`
	}
}

// ask lets the agent ask, and returns who is blocked then.
func (l *local) ask(now time.Time) string {
	l.t.Helper()
	l.follower.ask(l.t.Context(), now)
	if text := l.log.String() + fmt.Sprint(l.state(), l.warning(now), l.from()); strings.Contains(text, "s3cret") {
		l.t.Errorf("a secret can be seen: %s", text)
	}
	return l.blocked()
}

func (l *local) blocked() string {
	var all []string
	list := l.book.lists["bad"].List
	list.Each(func(p netip.Prefix) bool { all = append(all, address(p)); return true })
	return strings.Join(all, " ")
}

func ban(scope, value, more string) string {
	return fmt.Sprintf(`{"duration":"4h0m0s","origin":"cscli","scenario":"manual","scope":%q,"type":"ban","value":%q%s}`, scope, value, more)
}

func answer(news, deleted string) string { return `{"new":[` + news + `],"deleted":[` + deleted + `]}` }

// TestCrowdSec: bans of addresses and networks are in force until CrowdSec takes them back.
func TestCrowdSec(t *testing.T) {
	l := newLocal(t)
	l.all = answer(strings.Join([]string{
		ban("Ip", "198.18.0.1", ""), ban("ip", "2001:db8::1", ""), ban("Range", "198.18.7.9/24", ""),
		ban("Ip", "198.18.0.2", `,"simulated":true`), ban("Country", "ZZ", ""), ban("Username", "198.18.0.3", ""),
		ban("Range", "10.0.0.0/8", ""), ban("Range", "8.0.0.0/7", ""), ban("Ip", "nonsense", ""),
		strings.Replace(ban("Ip", "198.18.0.4", ""), `"ban"`, `"captcha"`, 1),
		strings.Replace(ban("Ip", "198.18.0.5", ""), `4h0m0s`, `-3s`, 1),
	}, ","), ban("Ip", "198.18.0.1", "")) // an older decision about the same address has ended
	now := began
	step := func(want string) {
		t.Helper()
		now = now.Add(pollEvery)
		if got := l.ask(now); got != want || l.state() != "" {
			t.Errorf("blocked: %s; %q", got, l.state())
		}
	}
	step("198.18.0.1 198.18.7.0/24 2001:db8::1")
	l.news = answer(ban("Ip", "198.18.0.9", "")+","+ban("Ip", "198.18.0.1", ""), ban("Ip", "198.18.0.1", "")+","+ban("Range", "198.18.7.0/24", ""))
	step("198.18.0.1 198.18.0.9 2001:db8::1")
	step("198.18.0.1 198.18.0.9 2001:db8::1")
	if want := []string{"GET /v1/decisions/stream?startup=true&scopes=ip,range", "GET /v1/decisions/stream?startup=false&scopes=ip,range", "GET /v1/decisions/stream?startup=false&scopes=ip,range"}; !slices.Equal(l.lines, want) {
		t.Errorf("asked for %q", l.lines)
	}

	// Of an answer that did not arrive nothing is missing: all is asked for.
	l.refuses, l.all = status(http.StatusBadGateway), answer(ban("Ip", "198.18.0.9", ""), "")
	if got := l.ask(now.Add(time.Minute)); got != "198.18.0.1 198.18.0.9 2001:db8::1" || !strings.Contains(l.state(), "502 Bad Gateway") {
		t.Errorf("blocked: %s; %q", got, l.state())
	}
	if l.warning(now.Add(5*time.Minute)) != "" || !strings.Contains(l.warning(now.Add(time.Hour)), "feed bad is not read since") {
		t.Errorf("after an hour: %q", l.warning(now.Add(time.Hour)))
	}
	l.refuses = nil
	step("198.18.0.9")

	// Decisions end by themselves while CrowdSec does not answer.
	l.refuses = status(http.StatusTooManyRequests)
	if got := l.ask(now.Add(5 * time.Hour)); got != "" {
		t.Errorf("after their time: %s", got)
	}
}

// TestCrowdSecRefuses: a wrong key and nonsense leave all as it is, and say what is wrong.
func TestCrowdSecRefuses(t *testing.T) {
	l := newLocal(t)
	l.all = answer(ban("Ip", "198.18.0.1", ""), "")
	l.ask(began)
	for words, h := range map[string]http.HandlerFunc{
		"not that of a LAPI": says("<html>" + secret),
		"its database is busy (403 Forbidden) (if it stays so, `cscli bouncers add mxshield` prints a new key)": status(http.StatusForbidden),
		"429 Too Many Requests": status(http.StatusTooManyRequests),
		"it answers 302 Found":  status(http.StatusFound, "Location: http://198.18.0.1/"+secret),
	} {
		l.refuses = h
		if got := l.ask(began.Add(time.Minute)); got != "198.18.0.1" || !strings.Contains(l.state(), words) {
			t.Errorf("%s: %s, %q", words, got, l.state())
		}
	}
	if err := os.Chmod(l.feed.KeyFile, 0o644); err != nil {
		t.Fatal(err)
	}
	if l.ask(began.Add(time.Minute)); !strings.Contains(l.state(), "can be read by everybody") {
		t.Errorf("%q", l.state())
	}
	t.Setenv("CROWDSEC_KEY", secret)
	l.refuses, l.feed.KeyFile, l.feed.KeyEnv = nil, "", "CROWDSEC_KEY"
	l.restart()
	if got := l.ask(began.Add(time.Minute)); got != "198.18.0.1" || l.state() != "" {
		t.Errorf("with the key from the environment: %s, %q", got, l.state())
	}
}

// TestCrowdSecEmpty: what CrowdSec has taken back while the agent was off does not stay, even if it was all.
func TestCrowdSecEmpty(t *testing.T) {
	l := newLocal(t)
	l.all = answer(ban("Ip", "198.18.0.1", ""), "")
	l.ask(began)
	l.restart()
	l.refuses = status(http.StatusBadGateway)
	if got := l.ask(began.Add(time.Minute)); got != "198.18.0.1" {
		t.Errorf("without an answer: %q", got)
	}
	l.refuses, l.all = nil, `{"new":null,"deleted":null}`
	if got := l.ask(began.Add(2 * time.Minute)); got != "" {
		t.Errorf("still blocked: %s", got)
	}
}

// TestCrowdSecDatabaseAway: an answer that lacks many decisions is believed only when it stays so, also after a restart.
func TestCrowdSecDatabaseAway(t *testing.T) {
	l := newLocal(t)
	var bans []string
	for i := range 50 {
		bans = append(bans, ban("Ip", fmt.Sprintf("198.18.1.%d", i), ""))
	}
	l.all = answer(strings.Join(bans, ","), "")
	l.ask(began)
	now := began.Add(allEvery)
	count := func() int { return len(strings.Fields(l.ask(now))) }
	for _, restart := range []bool{false, true} {
		if restart {
			l.restart()
		}
		l.all = answer(ban("Ip", "198.18.2.1", ""), "")
		if n := count(); n < 50 || !strings.Contains(l.state(), "database") {
			t.Errorf("restart %t: %d are left; %q", restart, n, l.state())
		}
		l.all = answer(strings.Join(bans, ","), "")
		now = now.Add(pollFailed)
		if n := count(); n != 50 || l.state() != "" {
			t.Errorf("restart %t: %d are back; %q", restart, n, l.state())
		}
		now = now.Add(allEvery)
	}
	l.all = answer("", "")
	count()
	now = now.Add(doubtFor)
	if n := count(); n != 0 {
		t.Errorf("%d are still blocked, although CrowdSec has deleted all", n)
	}
}

// TestCrowdSecTwice: of two decisions about an address the one counts that ends last.
func TestCrowdSecTwice(t *testing.T) {
	l := newLocal(t)
	short := strings.Replace(ban("Ip", "198.18.0.1", ""), "4h0m0s", "1h2m1.5s", 1)
	l.all = answer(ban("Ip", "198.18.0.1", "")+","+short, "")
	l.ask(began)
	l.refuses = status(http.StatusBadGateway)
	if got := l.ask(began.Add(3 * time.Hour)); got != "198.18.0.1" {
		t.Errorf("after the first has ended: %q", got)
	}
}

// TestCrowdSecMany: an answer may be larger than what else is taken from a server, and one that breaks off changes nothing.
func TestCrowdSecMany(t *testing.T) {
	l := newLocal(t)
	const more = 20_000
	long := strings.Repeat("x", 4000)
	for _, x := range []struct {
		n               int
		end, says, have string
	}{
		{10, "]}", "", "11 in force"},
		{more, "]", "not that of a LAPI: unexpected EOF", "11 in force"},
		{more, "]}", "", "20001 in force"},
	} {
		l.refuses = func(w http.ResponseWriter, _ *http.Request) {
			out := bufio.NewWriter(w)
			fmt.Fprint(out, `{"deleted":null,"new":[`, ban("Ip", "198.18.0.1", ""))
			for i := range x.n {
				fmt.Fprint(out, ",", ban("Ip", fmt.Sprintf("20.0.%d.%d", i>>8, i&255), `,"uuid":"`+long+`"`))
			}
			fmt.Fprint(out, x.end)
			_ = out.Flush()
		}
		l.follower.ask(t.Context(), began)
		if have := fmt.Sprint(l.inForce(), " in force"); have != x.have || !strings.Contains(l.state(), x.says) || x.says == "" && l.state() != "" {
			t.Errorf("%d%s: %s, %q", x.n, x.end, have, l.state())
		}
	}
}

// TestCrowdSecWaits: while a list waits that would hit many known senders, CrowdSec can still let somebody out.
func TestCrowdSecWaits(t *testing.T) {
	l := newLocal(t)
	l.all = answer(ban("Ip", "198.18.0.1", "")+","+ban("Ip", "198.18.0.2", ""), "")
	l.ask(began)
	l.book.senders = []string{"198.18.1.1", "198.18.1.2", "198.18.1.3", "198.18.1.4"}
	l.news = answer(ban("Range", "198.18.1.0/24", ""), "")
	if got := l.ask(began.Add(time.Minute)); got != "198.18.0.1 198.18.0.2" || !strings.Contains(l.state(), "4 of the 4 senders") {
		t.Errorf("%s, %q", got, l.state())
	}
	l.news = answer("", ban("Ip", "198.18.0.1", ""))
	if got := l.ask(began.Add(2 * time.Minute)); got != "198.18.0.2" {
		t.Errorf("after a deletion: %s", got)
	}
	if _, err := l.feeds.Accept("bad", began); err != nil || l.blocked() != "198.18.0.2 198.18.1.0/24" {
		t.Errorf("accepted: %s, %v", l.blocked(), err)
	}
}

// TestUsage: each half hour CrowdSec hears what its decisions did. One that is too old for that is not told again.
func TestUsage(t *testing.T) {
	l := newLocal(t)
	l.all = answer(ban("Ip", "198.18.0.1", "")+","+strings.Replace(ban("Ip", "2001:db8::1", ""), "cscli", "lists", 1), "")
	for minute := range 61 {
		l.drops = uint64(minute)
		l.ask(began.Add(time.Duration(minute) * time.Minute))
	}
	var told []string
	c := l.usage.Components[0]
	for _, m := range c.Metrics[0].Items {
		told = append(told, fmt.Sprint(m.Name, " ", m.Value, " ", m.Unit, " ", m.Labels["origin"], " ", m.Labels["ip_type"]))
	}
	want := "active_decisions 1 ip cscli ipv4, dropped 30 packet cscli ipv4, active_decisions 1 ip lists:manual ipv6, dropped 30 packet lists:manual ipv6, processed 300 packet  "
	if got := strings.Join(told, ", "); got != want || c.Type != "mxshield" || c.Version != "1" || c.Metrics[0].Meta.Window != 1800 || c.Began != began.Unix() {
		t.Errorf("%s; %+v", got, c)
	}
	l.refuses = func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			http.NotFound(w, r)
			return
		}
		_, _ = io.WriteString(w, l.all)
	}
	l.lines = nil
	for hour := range 5 {
		l.ask(began.Add(time.Duration(hour+2) * time.Hour))
	}
	if n := strings.Count(strings.Join(l.lines, "\n"), "POST"); n != 1 {
		t.Errorf("told %d times", n)
	}
}

// TestCheck: check finds out whether a feed can be had, and counts for nobody's limits.
func TestCheck(t *testing.T) {
	l := newLocal(t)
	if err := Check(t.Context(), l.feed, "mxshield/1"); err != nil || !slices.Equal(l.lines, []string{"HEAD /v1/decisions?ip=127.0.0.1"}) {
		t.Errorf("%v, %q", err, l.lines)
	}
	l.refuses = status(http.StatusForbidden)
	if err := Check(t.Context(), l.feed, "mxshield/1"); err == nil || !strings.Contains(err.Error(), "does not take the key") {
		t.Errorf("%v", err)
	}
	l.asked.Store(0)
	for from, good := range map[string]bool{l.url + "/" + secret: true, "http://127.0.0.1:1/" + secret: false} {
		err := Check(t.Context(), Feed{Name: "bad", URL: from}, "mxshield/1")
		if good != (err == nil) || err != nil && strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%v", err)
		}
	}
	if n := l.asked.Load(); n != 0 {
		t.Errorf("it was asked %d times", n)
	}
}

// TestPrefixesOfDecisions: none is wider than the table takes, whatever people type into CrowdSec.
func TestPrefixesOfDecisions(t *testing.T) {
	for value, good := range map[string]bool{"198.0.0.0/11": true, "198.0.0.0/10": false, "2001:d00::/24": true, "2001::/23": false, "198.18.0.1": false, "": false} {
		p, ok := (&told{Scope: "Range", Type: "ban", Value: value}).prefix()
		if ok != good || ok && new(block.Prefixes).Add(p) != nil {
			t.Errorf("%q: %s, %t", value, p, ok)
		}
	}
}
