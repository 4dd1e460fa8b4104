//go:build linux

package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// These stories are about the DNS lists by which the mail server itself refuses clients. No config names them: the agent finds them, and blocks
// whom the mail server refuses by them again and again.

const (
	refuser = "bl.example.net"   // the list of a story
	sure    = "sure.example.net" // a list without fault, see rig.judged

	// The mail server and the agent ask at addresses of their own, so that a test knows who wants to know what.
	serversDNS, agentsDNS = "127.0.0.1", "127.0.0.3"

	// namesNoList is all that the lab needs in the config.
	namesNoList = "dns: {resolvers: [" + agentsDNS + "]}\n"
)

// listings are what DNS lists answer: by zone and source. No zone says anything about others.
type listings map[string]map[netip.Addr]string

func (l listings) code(zone string, a netip.Addr) string { return l[zone][a] }

// on is one answer for all of them.
func on(answer string, sources ...netip.Addr) map[netip.Addr]string {
	m := map[netip.Addr]string{}
	for _, a := range sources {
		m[a] = answer
	}
	return m
}

// questions are whom the agent has asked DNS lists about.
type questions struct {
	mu    sync.Mutex
	about map[netip.Addr]int
}

func (q *questions) count(a netip.Addr) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.about[a]
}

// total returns how many were about the sources, and how many about others.
func (q *questions) total(sources []netip.Addr) (about, others int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, a := range sources {
		about += q.about[a]
	}
	for _, n := range q.about {
		others += n
	}
	return about, others - about
}

// listsFor serves DNS lists to the mail server and to the agent, which may get other answers.
func (r *rig) listsFor(server, agent func(zone string, a netip.Addr) string) *questions {
	r.t.Helper()
	q := &questions{about: map[netip.Addr]int{}}
	r.serveDNS(serversDNS+":53", explained(listing(server)))
	r.serveDNS(agentsDNS+":53", listing(func(zone string, a netip.Addr) string {
		q.mu.Lock()
		q.about[a]++
		q.mu.Unlock()
		return agent(zone, a)
	}))
	return q
}

// openResolver is an error that a list answers for everybody; with its words, as Spamhaus has them, the log shows that it is one.
const openResolver = "127.255.255.254"

// explained adds these words for the zone spoken.example.net.
func explained(h dns.Handler) dns.Handler {
	return dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		name := q.Question[0].Name
		if q.Question[0].Qtype != dns.TypeTXT || !strings.HasSuffix(name, ".spoken.example.net.") {
			h.ServeDNS(w, q)
			return
		}
		m := new(dns.Msg).SetReply(q)
		rr, _ := dns.NewRR(name + ` 60 IN TXT "Error: open resolver; https://check.example.net/returnc/pub/192.0.2.53/"`)
		m.Answer = []dns.RR{rr}
		_ = w.WriteMsg(m)
	})
}

// refusedBy is a session of a source in which the mail server refuses two recipients because of a list, and writes that into its log.
func (r *rig) refusedBy(zone string, a netip.Addr) {
	r.t.Helper()
	was := r.refusals(zone, a)
	to := mx
	if a.Is6() {
		to = mx6
	}
	replies := lab.Converse(r.t.Context(), r.top.Net, a, to, patient,
		[]string{"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<user2@example.org>", "RCPT TO:<user3@example.org>", "QUIT"})
	if replies == nil {
		r.t.Fatalf("%s does not reach the mail server:\n%s", a, r.must("why", a.String()))
	}
	r.eventually(fmt.Sprintf("the log says that %s is refused by %s, which answered %q", a, zone, replies), func() bool { return r.refusals(zone, a) > was })
}

// refusals counts the lines of the log that name the list and the source. A postscreen that drops the client does not name the list.
func (r *rig) refusals(zone string, a netip.Addr) (n int) {
	r.t.Helper()
	b, err := os.ReadFile(r.mta.LogPath())
	if err != nil {
		r.t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if (strings.Contains(line, zone) || strings.Contains(line, "DNSBL rank ")) && strings.Contains(line, "["+a.String()+"]") {
			n++
		}
	}
	return n
}

// judged waits until the agent has dealt with all that is in the log by now. For that the mail server refuses one more source twice, by the list sure.
func (r *rig) judged(last netip.Addr) {
	r.t.Helper()
	for range 2 {
		r.refusedBy(sure, last)
	}
	r.awaitBlock(last)
}

// free complains if a source is blocked.
func (r *rig) free(when string, sources ...netip.Addr) {
	r.t.Helper()
	for _, a := range sources {
		if w := r.why(a); w.Decision.Drop || r.timesOut(a, mx) {
			r.t.Errorf("%s: %s", when, r.must("why", a.String()))
		}
	}
}

// blockedByList checks what people see of a block that such a list led to.
func (r *rig) blockedByList(zone string, a netip.Addr) {
	r.t.Helper()
	d := r.awaitBlock(a).Decision
	if d.By == nil || d.By.Cause != block.DNSBL || d.Scope != block.ScopeMX {
		r.t.Errorf("%s is blocked by %+v for %s", a, d.By, d.Scope)
	}
	if left := time.Until(d.Until); left < 2*time.Hour || left > 4*time.Hour {
		r.t.Errorf("%s is blocked for %s, not for some hours", a, left)
	}
	if !r.timesOut(a, mx) || r.timesOut(a, sub) {
		r.t.Error("the mx port is to be closed, the submission port is not")
	}
	if out := r.must("why", a.String()); !strings.Contains(out, "BLOCKED") || !strings.Contains(out, "refuses it by "+zone) {
		r.t.Errorf("why does not name %s:\n%s", zone, out)
	}
	if out := r.must("list"); !strings.Contains(out, a.String()) || !strings.Contains(out, "dnsbl") {
		r.t.Errorf("list:\n%s", out)
	}
}

// TestRefusedByList: a stock Postfix refuses by a DNS list, and no config names it. Who is refused in a second session is blocked, and nobody else is; the
// agent asks the list about nobody else.
func TestRefusedByList(t *testing.T) {
	r := newRig(t, rejecting(refuser), namesNoList)
	src := lab.Sources(lab.Attack4, 3)
	twice, once, guesser, six := src[0], src[1], src[2], lab.Sources(lab.Attack6, 1)[0]
	lists := listings{refuser: on("127.0.0.4", twice, once, six)}
	q := r.listsFor(lists.code, lists.code)
	r.start()

	if h := lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Messages: 3}); h.Accepted != 3 {
		t.Errorf("the honest sender: %+v", h.Result)
	}
	if x := lab.Dictionary(t.Context(), r.top.Net, guesser, mx, lab.DictionaryOptions{Recipients: 4, PerSession: 2}); x.Rejected != 4 {
		t.Errorf("who is refused for something else: %+v", x)
	}
	r.refusedBy(refuser, once)
	r.refusedBy(refuser, twice)
	r.awaitLines()
	r.free("after one session", once, twice)
	r.refusedBy(refuser, twice)
	r.blockedByList(refuser, twice)
	r.free("after one session", once, guesser, lab.Honest4)

	// A person lets it in, and it is not blocked again at once.
	r.must("unblock", twice.String())
	r.refusedBy(refuser, twice)
	r.refusedBy(refuser, twice)
	r.refusedBy(refuser, once)
	r.blockedByList(refuser, once)
	r.free("unblocked", twice)

	r.refusedBy(refuser, six)
	r.refusedBy(refuser, six)
	if d := r.awaitBlock(six).Decision; d.By == nil || d.By.Prefix.Bits() != 128 || !r.timesOut(six, mx6) {
		t.Errorf("over IPv6: %+v", d)
	}
	r.kill()
	r.start()
	r.awaitBlock(six) // the agent remembers
	r.awaitBlock(once)

	for _, a := range []netip.Addr{guesser, lab.Honest4} {
		if n := q.count(a); n > 0 {
			t.Errorf("the list was asked %d times about %s, whom it has not refused", n, a)
		}
	}
	for _, a := range []netip.Addr{once, twice, six} {
		if q.count(a) == 0 {
			t.Errorf("the list was not asked about %s", a)
		}
	}
	s := r.status()
	if len(s.Warnings) > 0 {
		t.Errorf("warnings: %q", s.Warnings)
	}
	if out := r.must("status"); !strings.Contains(out, refuser) {
		t.Errorf("status does not name the list:\n%s", out)
	}
}

// TestRefusedByBrokenList: the mail server refuses everybody because a list is in error, or the agent gets no answer. Nobody is blocked, and status names
// the list and what to do.
func TestRefusedByBrokenList(t *testing.T) {
	t.Parallel()
	everybody := func(code string) func(string, netip.Addr) string {
		return func(string, netip.Addr) string { return code }
	}
	for _, c := range []struct {
		name, zone    string
		server, agent func(string, netip.Addr) string
		cure          string
	}{
		{"error", refuser, everybody(openResolver), everybody(openResolver), "resolver"},
		{"error with words", "spoken.example.net", everybody(openResolver), everybody(openResolver), "resolver"},
		{"parked domain", refuser, everybody("127.0.0.2"), everybody("127.0.0.2"), "take it out"},
		{"silent", refuser, everybody("127.0.0.2"), everybody(silent), "dns.resolvers"},
		{"names nobody to the agent", refuser, everybody("127.0.0.2"), everybody(""), "dns.resolvers"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, rejecting(c.zone), namesNoList)
			r.listsFor(c.server, c.agent)
			r.start()
			src := lab.Sources(lab.Attack4, 12)
			for range 2 {
				for _, a := range src {
					r.refusedBy(c.zone, a)
				}
			}
			r.awaitLines()
			r.warned(c.zone, c.cure)
			r.free("refused by a broken list", src...)
			if n := r.status().Blocks.Blocks; n != 0 {
				t.Errorf("%d are blocked:\n%s", n, r.must("list"))
			}
		})
	}
}

// TestPostscreenRefusesByList: postscreen asks the lists. If it refuses whom they name, who comes again is blocked; if it only notes it, nobody is.
func TestPostscreenRefusesByList(t *testing.T) {
	t.Parallel()
	for _, action := range []string{"enforce", "drop", "ignore"} {
		t.Run(action, func(t *testing.T) {
			o := rejecting(sure)
			o.Postscreen = true
			maps.Copy(o.Main, map[string]string{
				"postscreen_dnsbl_sites": refuser + "*2", "postscreen_dnsbl_threshold": "2", "postscreen_dnsbl_action": action,
			})
			r := newRig(t, o, namesNoList)
			src := lab.Sources(lab.Attack4, 3)
			lists := listings{refuser: on("127.0.0.4", src[0], src[1]), sure: on("127.0.0.2", src[2])}
			r.listsFor(lists.code, lists.code)
			r.start()
			if action == "ignore" {
				for _, a := range src[:2] {
					if h := lab.Honest(t.Context(), r.top.Net, a, mx, lab.HonestOptions{Talk: patient, Messages: 2}); h.Accepted != 2 {
						t.Errorf("postscreen refuses: %+v", h.Result)
					}
				}
				r.eventually("postscreen notes that a list names it", func() bool {
					return countLines(t, r.mta.LogPath(), "DNSBL rank 2 for ["+src[0].String()) > 0
				})
				r.judged(src[2])
				r.free("postscreen only notes it", src[:2]...)
				return
			}
			// A postscreen that drops clients does not log the list. Only its settings name it, and the agent reads them at its start.
			r.eventually("status names the list", func() bool { return strings.Contains(r.must("status"), refuser) })
			r.refusedBy(refuser, src[0])
			r.refusedBy(refuser, src[1])
			r.awaitLines()
			r.free("after one session", src[:2]...)
			r.refusedBy(refuser, src[0])
			r.blockedByList(refuser, src[0])
			r.free("after one session", src[1])
		})
	}
}

// eximByList are the rules of Exim's example configuration with the DNS list that stands there as a comment.
const eximByList = `
begin acl
acl_check_rcpt:
  accept  hosts = :
  deny    dnslists = ` + refuser + `
          message = rejected because $sender_host_address is in a black list at $dnslist_domain\n$dnslist_text
  require message = relay not permitted
          domains = +local_domains
  require verify = recipient
  accept
`

// TestOthersRefuseByList is TestRefusedByList with Exim and Sendmail. Their logs do not say when a session ends.
func TestOthersRefuseByList(t *testing.T) {
	t.Parallel()
	for _, d := range []daemon{
		{name: "exim", kind: lab.KindExim, log: eximLog, o: lab.Options{Extra: eximByList}},
		{name: "sendmail", kind: lab.KindSendmail, log: syslogLog, o: lab.Options{Extra: "FEATURE(`dnsbl', `" + refuser + "')dnl\n"}},
	} {
		t.Run(d.name, func(t *testing.T) {
			d.config = namesNoList
			r := d.rig(t)
			src := lab.Sources(lab.Attack4, 2)
			lists := listings{refuser: on("127.0.0.4", src...)}
			r.listsFor(lists.code, lists.code)
			r.start()
			r.refusedBy(refuser, src[1])
			r.refusedBy(refuser, src[0])
			r.awaitLines()
			r.free("after one session", src...)
			// It comes again every few seconds until nobody answers.
			again := lab.Dictionary(t.Context(), r.top.Net, src[0], mx, lab.DictionaryOptions{Talk: brief, Recipients: 10, PerSession: 1, Pause: 3 * time.Second})
			if again.Sessions == 0 || again.Accepted > 0 {
				t.Errorf("%+v", again)
			}
			r.blockedByList(refuser, src[0])
			r.free("after one session", src[1])
			if h := lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Messages: 3}); h.Accepted != 3 {
				t.Errorf("the honest sender: %+v", h.Result)
			}
		})
	}
}

// TestRefusedForSome: postmaster takes all mail, and the list holds for the others. Who writes to both loses no message to postmaster, and the list blocks
// nobody any more.
func TestRefusedForSome(t *testing.T) {
	o := rejecting(refuser)
	o.Main = map[string]string{
		"virtual_alias_maps":           "inline:{postmaster@example.org=user1@example.org}",
		"smtpd_recipient_restrictions": "check_recipient_access inline:{postmaster@example.org=permit}, reject_rbl_client " + refuser + ", reject_rbl_client " + sure,
	}
	r := newRig(t, o, namesNoList)
	src := lab.Sources(lab.Attack4, 4)
	both, inTurns, other, last := src[0], src[1], src[2], src[3]
	lists := listings{refuser: on("127.0.0.4", both, inTurns, other), sure: on("127.0.0.2", last)}
	r.listsFor(lists.code, lists.code)
	r.start()
	deliver := func(a netip.Addr, to ...string) {
		t.Helper()
		if h := lab.Honest(t.Context(), r.top.Net, a, mx, lab.HonestOptions{Talk: brief, To: to}); h.Accepted != 1 {
			t.Fatalf("a message of %s to %s is lost: %+v\n%s", a, to, h.Result, r.must("why", a.String()))
		}
		r.awaitLines()
	}
	for range 4 {
		deliver(both, "user2@example.org", "postmaster@example.org")
		r.refusedBy(refuser, inTurns)
		deliver(inTurns, "postmaster@example.org")
	}
	if r.refusals(refuser, both) < 4 {
		t.Error("the test shows nothing: the other recipient took the mail")
	}
	for range 3 {
		r.refusedBy(refuser, other)
	}
	r.judged(last)
	r.free("the list holds for some recipients only", both, inTurns, other)
}

// TestRefusedFriend: a list names a host whose mail was accepted before. Such listings are often mistakes, and the host comes in as soon as the mail server
// takes its mail again.
func TestRefusedFriend(t *testing.T) {
	o := rejecting(refuser)
	o.Main["smtpd_client_restrictions"] += ", reject_rbl_client " + sure
	r := newRig(t, o, namesNoList)
	last := lab.Sources(lab.Attack4, 1)[0]
	before, after := listings{sure: on("127.0.0.2", last)}, listings{sure: on("127.0.0.2", last), refuser: on("127.0.0.4", lab.Honest4)}
	var listed atomic.Bool
	code := func(zone string, a netip.Addr) string {
		if listed.Load() {
			return after.code(zone, a)
		}
		return before.code(zone, a)
	}
	r.listsFor(code, code)
	r.start()
	deliver := func() {
		t.Helper()
		if h := lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Talk: brief, Messages: 2}); h.Accepted != 2 {
			t.Fatalf("its mail is lost: %+v\n%s", h.Result, r.must("why", lab.Honest4.String()))
		}
	}
	turn := func(on bool) {
		t.Helper()
		listed.Store(on)
		if err := r.mta.(*lab.Postfix).Reload(t.Context()); err != nil { // smtpd caches DNSBL results
			t.Fatal(err)
		}
	}
	deliver()
	r.awaitLines()
	turn(true)
	for range 4 {
		r.refusedBy(refuser, lab.Honest4)
	}
	r.judged(last)
	r.free("its mail was accepted before", lab.Honest4)
	turn(false)
	deliver()
}

// TestRefusedHome: a user sends from home, with a login at port 25. A list names the address, since it is a home's, and the mail server refuses another device
// behind it. Neither that home nor another one is blocked.
func TestRefusedHome(t *testing.T) {
	const homes = "zen.spamhaus.org" // it is known to name homes by 127.0.0.10
	r := newRig(t, lab.Options{AuthOnMX: true, Resolver: serversDNS, Main: map[string]string{
		"smtpd_client_restrictions": "permit_mynetworks, permit_sasl_authenticated, reject_rbl_client " + homes + ", reject_rbl_client " + sure,
	}}, namesNoList)
	src := lab.Sources(lab.Attack4, 3)
	home, other, last := src[0], src[1], src[2]
	lists := listings{homes: on("127.0.0.10", home, other), sure: on("127.0.0.2", last)}
	r.listsFor(lists.code, lists.code)
	r.start()
	for range 3 {
		h := lab.Honest(t.Context(), r.top.Net, home, mx, lab.HonestOptions{Talk: brief, User: "user1@example.org", Password: "secret"})
		if h.Accepted != 1 {
			t.Fatalf("the user cannot send: %+v\n%s", h.Result, r.must("why", home.String()))
		}
		r.refusedBy(homes, home)
		r.refusedBy(homes, home)
		r.refusedBy(homes, other)
		r.awaitLines()
	}
	r.judged(last)
	r.free("a home", home, other)
}

// TestRefusedListsOff: each of these settings switches it off. Then the agent asks the list of the mail server about nobody.
func TestRefusedListsOff(t *testing.T) {
	t.Parallel()
	const resolver = "resolvers: [" + agentsDNS + "]"
	for _, c := range []struct{ name, config string }{
		{"no lists", "dns: {" + resolver + ", lists: []}\n"},
		{"none", "dns: {" + resolver + ", lists: none}\n"},
		{"other lists", "dns: {" + resolver + `, lists: [{zone: own.example.net, codes: {"127.0.0.2": 60}}]}` + "\n"},
		{"no weight", namesNoList + "weights: {dnsbl_reject: 0}\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, rejecting(refuser), c.config+"traps: [honeypot@example.org]\n")
			src := lab.Sources(lab.Attack4, 2)
			listed, trapped := src[0], src[1]
			zones := map[string]bool{}
			var mu sync.Mutex
			lists := listings{refuser: on("127.0.0.4", listed)}
			r.listsFor(lists.code, func(zone string, a netip.Addr) string {
				mu.Lock()
				defer mu.Unlock()
				zones[zone] = true
				return lists.code(zone, a)
			})
			r.start()
			for range 4 {
				r.refusedBy(refuser, listed)
			}
			lab.Dictionary(t.Context(), r.top.Net, trapped, mx, lab.DictionaryOptions{Recipients: 1, Rcpt: []string{"<honeypot@example.org>"}})
			r.awaitBlock(trapped) // so the lines before are dealt with
			r.free("it is switched off", listed)
			mu.Lock()
			defer mu.Unlock()
			if zones[refuser] {
				t.Errorf("%s was asked", refuser)
			}
		})
	}
}

// TestRefusedFlood: 10,000 sources that the mail server's list names come four times each within a minute. It prints what that costs. Commands are answered
// at once meanwhile, and nothing waits in the end.
func TestRefusedFlood(t *testing.T) {
	runAlone(t)
	if !long {
		t.Skip("skipped: it takes a minute; MXSHIELD_TEST_LONG=1 runs it")
	}
	const sources, visits, lasts = 10_000, 4, time.Minute
	r := bareRig(t, "")
	path := filepath.Join(r.dir, "mail.log")
	log, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	// In a flood strangers wait, which is another story.
	r.configure(fmt.Sprintf("logs: [{file: %q}]\n", path) + namesNoList + "limits: {flood: off}\n")
	// A botnet is spread: one source of each /24. Nothing leaves the lab.
	wide := netip.MustParsePrefix("11.0.0.0/10")
	if err := r.top.Net.AddLocal(wide); err != nil {
		t.Fatal(err)
	}
	src := lab.Sources(wide, sources)
	lists := listings{refuser: on("127.0.0.4", src...)}
	q := r.listsFor(lists.code, lists.code)

	// The mail server logs as a Postfix that refuses by the list. A real one would take both cores.
	var sessions, pid atomic.Int64
	r.serveAt(mx.String(), func(c net.Conn) {
		defer c.Close()
		from := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
		head := fmt.Sprintf("%s mx postfix/smtpd[%d]: ", time.Now().Format(time.Stamp), 1000+pid.Add(1)%30000)
		_, _ = fmt.Fprintf(log, "%[1]sconnect from unknown[%[2]s]\n"+
			"%[1]sNOQUEUE: reject: RCPT from unknown[%[2]s]: 554 5.7.1 Service unavailable; Client host [%[2]s] blocked using %[3]s; from=<a@example.net> to=<user1@example.org> proto=ESMTP helo=<x>\n"+
			"%[1]sdisconnect from unknown[%[2]s] ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4\n", head, from, refuser)
		sessions.Add(1)
	})
	r.start()

	before, err := lab.ProcessCPU(r.agent.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	var all sync.WaitGroup
	var took, idle []time.Duration // by commands that ask the agent, and by one that asks nobody
	all.Go(func() {
		people := time.NewTicker(500 * time.Millisecond)
		defer people.Stop()
		for i := 0; time.Since(began) < lasts; i++ {
			<-people.C
			from := src[i*100%sources].String()
			for _, args := range [][]string{{"--version"}, {"why", from}, {"unblock", from}} {
				start := time.Now()
				if out, code := r.ctl(args...); code != 0 {
					t.Errorf("%s: exit %d\n%s", args, code, out)
				}
				if len(args) == 1 {
					idle = append(idle, time.Since(start))
				} else {
					took = append(took, time.Since(start))
				}
			}
		}
	})
	pace := time.NewTicker(10 * time.Millisecond)
	defer pace.Stop()
	for at := 0; at < sources*visits; <-pace.C {
		for due := int(float64(sources*visits) * min(1, time.Since(began).Seconds()/lasts.Seconds())); at < due; at++ {
			from := src[at%sources]
			all.Go(func() {
				lab.ConnectTimesOut(t.Context(), r.top.Net, from, mx, 500*time.Millisecond)
			})
		}
	}
	all.Wait()
	ended := time.Now()
	var s control.Status
	r.eventually("nothing waits", func() bool {
		s = r.status()
		return len(s.Inputs) == 1 && s.Inputs[0].Lag == 0 && (s.DNS == nil || s.DNS.Waiting == 0)
	})
	waited := time.Since(ended)
	after, err := lab.ProcessCPU(r.agent.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	slow, _ := quantile(took, 0.9)
	busy, _ := quantile(idle, 0.9)
	about, tests := q.total(src)
	t.Logf("%d visits in %s: %d reached the mail server; %d blocks", sources*visits, ended.Sub(began).Round(time.Second), sessions.Load(), s.Blocks.Blocks)
	t.Logf("the agent: %s of CPU, %d questions about the sources, %d to test the lists", after-before, about, tests)
	t.Logf("nine of ten commands took %s at most, the slowest %s, and one that asks nobody %s; all was dealt with %s after the flood", slow, slices.Max(took), busy, waited)
	if slow > busy+time.Second || waited > 5*time.Second {
		t.Error("that is slow")
	}
	switch n := sessions.Load(); {
	case n < 2*sources*9/10:
		t.Skip("skipped: this machine is too busy: the sources could not connect twice")
	case strings.Contains(strings.Join(s.Warnings, "\n"), "no answer in time"):
		t.Skip("skipped: this machine is too busy: the test answered the agent's questions too late")
	case n > 3*sources:
		t.Error("most of those who come again reach the mail server")
	}
}
