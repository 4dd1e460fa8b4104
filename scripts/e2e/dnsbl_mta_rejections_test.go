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
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The tests in this file cover DNSBLs by which the MTA itself rejects clients. These DNSBLs are not in the agent's
// config: the agent discovers them and blocks clients that the MTA repeatedly rejects because of them.

const (
	mtaDNSBL     = "bl.example.net"   // the DNSBL under test
	controlDNSBL = "sure.example.net" // a DNSBL that always works; see awaitLogEvaluated

	// The MTA and the agent use different resolver addresses, so that a test can distinguish their queries.
	mtaResolver, agentResolver = "127.0.0.1", "127.0.0.3"

	// resolverOnlyConfig is an agent config that sets the resolver but names no DNSBL.
	resolverOnlyConfig = "dns: {resolvers: [" + agentResolver + "]}\n"
)

// listings maps a DNSBL zone and a source address to the return code. All other addresses are not listed.
type listings map[string]map[netip.Addr]string

func (l listings) code(zone string, a netip.Addr) string { return l[zone][a] }

// listedAs returns listings for one zone in which all sources have the same return code.
func listedAs(answer string, sources ...netip.Addr) map[netip.Addr]string {
	m := map[netip.Addr]string{}
	for _, a := range sources {
		m[a] = answer
	}
	return m
}

// queryCounter counts the agent's DNSBL queries by the address queried.
type queryCounter struct {
	mu     sync.Mutex
	byAddr map[netip.Addr]int
}

func (q *queryCounter) count(a netip.Addr) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byAddr[a]
}

// total returns the number of queries about sources and the number of queries about other addresses.
func (q *queryCounter) total(sources []netip.Addr) (about, others int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, a := range sources {
		about += q.byAddr[a]
	}
	for _, n := range q.byAddr {
		others += n
	}
	return about, others - about
}

// serveSplitDNSBLs serves DNSBLs separately to the MTA and to the agent, so that they can get different answers. It
// returns the counter of the agent's queries.
func (r *rig) serveSplitDNSBLs(server, agent func(zone string, a netip.Addr) string) *queryCounter {
	r.t.Helper()
	q := &queryCounter{byAddr: map[netip.Addr]int{}}
	r.serveDNS(mtaResolver+":53", withErrorTXT(dnsblHandler(server)))
	r.serveDNS(agentResolver+":53", dnsblHandler(func(zone string, a netip.Addr) string {
		q.mu.Lock()
		q.byAddr[a]++
		q.mu.Unlock()
		return agent(zone, a)
	}))
	return q
}

// openResolverCode is the error code that a DNSBL returns for every address when queried through an open resolver. If a
// TXT record explains it, as at Spamhaus, the mail log shows that it is an error.
const openResolverCode = "127.255.255.254"

// withErrorTXT wraps h to serve a Spamhaus-style "open resolver" TXT record for names in the zone spoken.example.net.
func withErrorTXT(h dns.Handler) dns.Handler {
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

// runRejectedSession runs an SMTP session from a in which the MTA rejects two recipients because of the DNSBL zone, and
// waits until the rejection is logged.
func (r *rig) runRejectedSession(zone string, a netip.Addr) {
	r.t.Helper()
	was := r.countDNSBLRejections(zone, a)
	to := mxAddr
	if a.Is6() {
		to = mxAddr6
	}
	replies := lab.SendCommands(r.t.Context(), r.topology.Net, a, to, longTimeouts,
		[]string{"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<user2@example.org>", "RCPT TO:<user3@example.org>", "QUIT"})
	if replies == nil {
		r.t.Fatalf("%s does not reach the mail server:\n%s", a, r.mustCtl("why", a.String()))
	}
	r.eventually(fmt.Sprintf("the log shows that %s was rejected because of %s (replies %q)", a, zone, replies), func() bool {
		return r.countDNSBLRejections(zone, a) > was
	})
}

// countDNSBLRejections counts the log lines that name both the zone and the address. It also counts "DNSBL rank" lines,
// because postscreen does not log the zone when it drops a client.
func (r *rig) countDNSBLRejections(zone string, a netip.Addr) (n int) {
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

// awaitLogEvaluated waits until the agent has evaluated all current log lines. To that end, it has the MTA reject last
// twice because of controlDNSBL and waits for the resulting block.
func (r *rig) awaitLogEvaluated(last netip.Addr) {
	r.t.Helper()
	for range 2 {
		r.runRejectedSession(controlDNSBL, last)
	}
	r.awaitBlock(last)
}

// expectNotBlocked fails the test if any of the sources is blocked or dropped.
func (r *rig) expectNotBlocked(when string, sources ...netip.Addr) {
	r.t.Helper()
	for _, a := range sources {
		if w := r.why(a); w.Decision.Drop || r.connectTimesOut(a, mxAddr) {
			r.t.Errorf("%s: %s", when, r.mustCtl("why", a.String()))
		}
	}
}

// expectDNSBLBlock waits until a is blocked because of the DNSBL zone, and checks the block's scope, its duration, and
// the output of the why and list commands.
func (r *rig) expectDNSBLBlock(zone string, a netip.Addr) {
	r.t.Helper()
	d := r.awaitBlock(a).Decision
	if d.By == nil || d.By.Cause != block.DNSBL || d.Scope != block.ScopeMX {
		r.t.Errorf("%s is blocked by %+v for %s", a, d.By, d.Scope)
	}
	if left := time.Until(d.Until); left.Round(time.Hour) != 72*time.Hour {
		r.t.Errorf("%s is blocked for %s, want three days", a, left)
	}
	if !r.connectTimesOut(a, mxAddr) || r.connectTimesOut(a, submissionAddr) {
		r.t.Error("want the MX port closed and the submission port open")
	}
	if out := r.mustCtl("why", a.String()); !strings.Contains(out, "BLOCKED") || !strings.Contains(out, "it is listed on "+zone) {
		r.t.Errorf("why does not name %s:\n%s", zone, out)
	}
	if out := r.mustCtl("list"); !strings.Contains(out, a.String()) || !strings.Contains(out, "dnsbl") {
		r.t.Errorf("list:\n%s", out)
	}
}

// TestRepeatedDNSBLRejectionLeadsToBlock uses a stock Postfix that rejects clients by a DNSBL that is not in the
// agent's config. Only clients that are rejected in a second session are blocked, and the agent queries the DNSBL only
// about clients that it caused to be rejected.
func TestRepeatedDNSBLRejectionLeadsToBlock(t *testing.T) {
	r := newRig(t, postfixWithDNSBL(mtaDNSBL), resolverOnlyConfig)
	src := lab.Sources(lab.Attack4, 3)
	twice := src[0]
	once := src[1]
	guesser := src[2]
	six := lab.Sources(lab.Attack6, 1)[0]
	lists := listings{mtaDNSBL: listedAs("127.0.0.4", twice, once, six)}
	q := r.serveSplitDNSBLs(lists.code, lists.code)
	r.start()

	if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3}); h.Accepted != 3 {
		t.Errorf("legitimate sender: %+v", h.Result)
	}
	if x := lab.RunDictionaryAttack(t.Context(), r.topology.Net, guesser, mxAddr, lab.DictionaryOptions{Recipients: 4, PerSession: 2}); x.Rejected != 4 {
		t.Errorf("client rejected for another reason: %+v", x)
	}
	r.runRejectedSession(mtaDNSBL, once)
	r.runRejectedSession(mtaDNSBL, twice)
	r.awaitLogRead()
	r.expectNotBlocked("after one session", once, twice)
	r.runRejectedSession(mtaDNSBL, twice)
	r.expectDNSBLBlock(mtaDNSBL, twice)
	r.expectNotBlocked("after one session", once, guesser, lab.Legitimate4)

	// After a manual unblock, further rejections do not block the source again immediately.
	r.mustCtl("unblock", twice.String())
	r.runRejectedSession(mtaDNSBL, twice)
	r.runRejectedSession(mtaDNSBL, twice)
	r.runRejectedSession(mtaDNSBL, once)
	r.expectDNSBLBlock(mtaDNSBL, once)
	r.expectNotBlocked("unblocked", twice)

	r.runRejectedSession(mtaDNSBL, six)
	r.runRejectedSession(mtaDNSBL, six)
	if d := r.awaitBlock(six).Decision; d.By == nil || d.By.Prefix.Bits() != 128 || !r.connectTimesOut(six, mxAddr6) {
		t.Errorf("over IPv6: %+v", d)
	}
	r.kill()
	r.start()
	r.awaitBlock(six) // the blocks survive the restart
	r.awaitBlock(once)

	for _, a := range []netip.Addr{guesser, lab.Legitimate4} {
		if n := q.count(a); n > 0 {
			t.Errorf("the DNSBL got %d queries about %s, which the MTA did not reject because of it", n, a)
		}
	}
	for _, a := range []netip.Addr{once, twice, six} {
		if q.count(a) == 0 {
			t.Errorf("the DNSBL got no query about %s", a)
		}
	}
	s := r.status()
	if len(s.Warnings) > 0 {
		t.Errorf("warnings: %q", s.Warnings)
	}
	if out := r.mustCtl("status"); !strings.Contains(out, mtaDNSBL) {
		t.Errorf("status does not name the DNSBL:\n%s", out)
	}
}

// TestBrokenDNSBLCausesNoBlocks has the MTA reject all clients because of a DNSBL that is broken or whose listings the
// agent cannot confirm. No client may be blocked, and status must name the DNSBL and give a hint.
func TestBrokenDNSBLCausesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	always := func(code string) func(string, netip.Addr) string {
		return func(string, netip.Addr) string { return code }
	}
	for _, c := range []struct {
		name, zone    string
		server, agent func(string, netip.Addr) string
		hint          string
	}{
		{"error", mtaDNSBL, always(openResolverCode), always(openResolverCode), "resolver"},
		{"error with a TXT record", "spoken.example.net", always(openResolverCode), always(openResolverCode), "resolver"},
		{"parked domain", mtaDNSBL, always("127.0.0.2"), always("127.0.0.2"), "remove the list from the mail server's config"},
		{"no response", mtaDNSBL, always("127.0.0.2"), always(noResponse), "dns.resolvers"},
		{"empty responses to the agent", mtaDNSBL, always("127.0.0.2"), always(""), "dns.resolvers"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, postfixWithDNSBL(c.zone), resolverOnlyConfig)
			r.serveSplitDNSBLs(c.server, c.agent)
			r.start()
			src := lab.Sources(lab.Attack4, 12)
			for range 2 {
				for _, a := range src {
					r.runRejectedSession(c.zone, a)
				}
			}
			r.awaitLogRead()
			r.awaitWarning(c.zone, c.hint)
			r.expectNotBlocked("rejected because of a broken DNSBL", src...)
			if n := r.status().Blocks.Blocks; n != 0 {
				t.Errorf("%d are blocked:\n%s", n, r.mustCtl("list"))
			}
		})
	}
}

// TestPostscreenDNSBLBlocksOnlyWhenEnforced lets postscreen query the DNSBL. If postscreen rejects or drops listed
// clients, a client that returns is blocked. If it only logs the listing, no client is blocked.
func TestPostscreenDNSBLBlocksOnlyWhenEnforced(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, action := range []string{"enforce", "drop", "ignore"} {
		t.Run(action, func(t *testing.T) {
			o := postfixWithDNSBL(controlDNSBL)
			o.Postscreen = true
			maps.Copy(o.Main, map[string]string{
				"postscreen_dnsbl_sites": mtaDNSBL + "*2", "postscreen_dnsbl_threshold": "2", "postscreen_dnsbl_action": action,
			})
			r := newRig(t, o, resolverOnlyConfig)
			src := lab.Sources(lab.Attack4, 3)
			lists := listings{
				mtaDNSBL:     listedAs("127.0.0.4", src[0], src[1]),
				controlDNSBL: listedAs("127.0.0.2", src[2]),
			}
			r.serveSplitDNSBLs(lists.code, lists.code)
			r.start()
			if action == "ignore" {
				for _, a := range src[:2] {
					if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, a, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 2}); h.Accepted != 2 {
						t.Errorf("postscreen rejected the client: %+v", h.Result)
					}
				}
				r.eventually("postscreen has logged the listing", func() bool {
					return countLines(t, r.mta.LogPath(), "DNSBL rank 2 for ["+src[0].String()) > 0
				})
				r.awaitLogEvaluated(src[2])
				r.expectNotBlocked("postscreen only notes it", src[:2]...)
				return
			}
			// postscreen does not log the DNSBL when it drops a client. The zone appears only in its settings, which
			// the agent reads at startup.
			r.eventually("status names the DNSBL", func() bool {
				return strings.Contains(r.mustCtl("status"), mtaDNSBL)
			})
			r.runRejectedSession(mtaDNSBL, src[0])
			r.runRejectedSession(mtaDNSBL, src[1])
			r.awaitLogRead()
			r.expectNotBlocked("after one session", src[:2]...)
			r.runRejectedSession(mtaDNSBL, src[0])
			r.expectDNSBLBlock(mtaDNSBL, src[0])
			r.expectNotBlocked("after one session", src[1])
		})
	}
}

// eximDNSBLConfig is the ACL from Exim's example configuration, with the commented-out DNSBL check enabled.
const eximDNSBLConfig = `
begin acl
acl_check_rcpt:
  accept  hosts = :
  deny    dnslists = ` + mtaDNSBL + `
          message = rejected because $sender_host_address is in a black list at $dnslist_domain\n$dnslist_text
  require message = relay not permitted
          domains = +local_domains
  require verify = recipient
  accept
`

// TestEximAndSendmailDNSBLRejectionsLeadToBlock checks that repeated DNSBL rejections also lead to a block with Exim
// and Sendmail, which do not log the end of a session.
func TestEximAndSendmailDNSBLRejectionsLeadToBlock(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, d := range []daemon{
		{name: "exim", kind: lab.KindExim, logPath: eximLog, options: lab.Options{Extra: eximDNSBLConfig}},
		{name: "sendmail", kind: lab.KindSendmail, logPath: syslogLog, options: lab.Options{Extra: "FEATURE(`dnsbl', `" + mtaDNSBL + "')dnl\n"}},
	} {
		t.Run(d.name, func(t *testing.T) {
			d.agentConfig = resolverOnlyConfig
			r := d.newRig(t)
			src := lab.Sources(lab.Attack4, 2)
			lists := listings{mtaDNSBL: listedAs("127.0.0.4", src...)}
			r.serveSplitDNSBLs(lists.code, lists.code)
			r.start()
			r.runRejectedSession(mtaDNSBL, src[1])
			r.runRejectedSession(mtaDNSBL, src[0])
			r.awaitLogRead()
			// Do not connect to check this: Sendmail rejects at connect time, so that would be a second session.
			for _, a := range src {
				if w := r.why(a); w.Decision.Drop {
					t.Errorf("after one session: %s", w.Words)
				}
			}
			// The client reconnects every few seconds until it is dropped.
			again := lab.RunDictionaryAttack(t.Context(), r.topology.Net, src[0], mxAddr, lab.DictionaryOptions{
				Talk:       shortTimeouts,
				Recipients: 10,
				PerSession: 1,
				Pause:      3 * time.Second,
			})
			if again.Sessions == 0 || again.Accepted > 0 {
				t.Errorf("%+v", again)
			}
			r.expectDNSBLBlock(mtaDNSBL, src[0])
			r.expectNotBlocked("after one session", src[1])
			if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3}); h.Accepted != 3 {
				t.Errorf("legitimate sender: %+v", h.Result)
			}
		})
	}
}

// TestPerRecipientDNSBLCausesNoBlocks uses a Postfix that applies the DNSBL to all recipients except postmaster. A
// listed client that sends to both kinds of recipient must lose no message to postmaster, and the DNSBL must stop
// causing blocks.
func TestPerRecipientDNSBLCausesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	o := postfixWithDNSBL(mtaDNSBL)
	o.Main = map[string]string{
		"virtual_alias_maps":           "inline:{postmaster@example.org=user1@example.org}",
		"smtpd_recipient_restrictions": "check_recipient_access inline:{postmaster@example.org=permit}, reject_rbl_client " + mtaDNSBL + ", reject_rbl_client " + controlDNSBL,
	}
	r := newRig(t, o, resolverOnlyConfig)
	src := lab.Sources(lab.Attack4, 4)
	both := src[0]
	alternating := src[1]
	other := src[2]
	last := src[3]
	lists := listings{
		mtaDNSBL:     listedAs("127.0.0.4", both, alternating, other),
		controlDNSBL: listedAs("127.0.0.2", last),
	}
	r.serveSplitDNSBLs(lists.code, lists.code)
	r.start()
	deliver := func(a netip.Addr, to ...string) {
		t.Helper()
		if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, a, mxAddr, lab.LegitimateOptions{Talk: shortTimeouts, To: to}); h.Accepted != 1 {
			t.Fatalf("a message of %s to %s is lost: %+v\n%s", a, to, h.Result, r.mustCtl("why", a.String()))
		}
		r.awaitLogRead()
	}
	for range 4 {
		deliver(both, "user2@example.org", "postmaster@example.org")
		r.runRejectedSession(mtaDNSBL, alternating)
		deliver(alternating, "postmaster@example.org")
	}
	if r.countDNSBLRejections(mtaDNSBL, both) < 4 {
		t.Error("invalid test setup: the other recipient accepted the mail")
	}
	for range 3 {
		r.runRejectedSession(mtaDNSBL, other)
	}
	r.awaitLogEvaluated(last)
	r.expectNotBlocked("the DNSBL applies only to some recipients", both, alternating, other)
}

// TestListedKnownSenderIsNotBlocked lists a host whose mail was accepted before. Such listings are often mistakes, so
// the host must be able to deliver as soon as the MTA accepts its mail again.
func TestListedKnownSenderIsNotBlocked(t *testing.T) {
	o := postfixWithDNSBL(mtaDNSBL)
	o.Main["smtpd_client_restrictions"] += ", reject_rbl_client " + controlDNSBL
	r := newRig(t, o, resolverOnlyConfig)
	last := lab.Sources(lab.Attack4, 1)[0]
	before := listings{controlDNSBL: listedAs("127.0.0.2", last)}
	after := listings{controlDNSBL: listedAs("127.0.0.2", last), mtaDNSBL: listedAs("127.0.0.4", lab.Legitimate4)}
	var listed atomic.Bool
	code := func(zone string, a netip.Addr) string {
		if listed.Load() {
			return after.code(zone, a)
		}
		return before.code(zone, a)
	}
	r.serveSplitDNSBLs(code, code)
	r.start()
	deliver := func() {
		t.Helper()
		if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: shortTimeouts, Messages: 2}); h.Accepted != 2 {
			t.Fatalf("its mail is lost: %+v\n%s", h.Result, r.mustCtl("why", lab.Legitimate4.String()))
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
	r.awaitLogRead()
	turn(true)
	for range 4 {
		r.runRejectedSession(mtaDNSBL, lab.Legitimate4)
	}
	r.awaitLogEvaluated(last)
	r.expectNotBlocked("its mail was accepted before", lab.Legitimate4)
	turn(false)
	deliver()
}

// TestResidentialListingCausesNoBlocks has a user submit mail on port 25 from an address that is listed as residential,
// while the MTA rejects another device behind the same address. Neither that address nor another residential one may be
// blocked.
func TestResidentialListingCausesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const residentialDNSBL = "zen.spamhaus.org" // known to return 127.0.0.10 for residential ranges
	r := newRig(t, lab.Options{
		AuthOnMX: true,
		Resolver: mtaResolver,
		Main: map[string]string{
			"smtpd_client_restrictions": "permit_mynetworks, permit_sasl_authenticated, reject_rbl_client " + residentialDNSBL + ", reject_rbl_client " + controlDNSBL,
		},
	}, resolverOnlyConfig)
	src := lab.Sources(lab.Attack4, 3)
	home := src[0]
	other := src[1]
	last := src[2]
	lists := listings{residentialDNSBL: listedAs("127.0.0.10", home, other), controlDNSBL: listedAs("127.0.0.2", last)}
	r.serveSplitDNSBLs(lists.code, lists.code)
	r.start()
	for range 3 {
		h := lab.SendLegitimateMail(t.Context(), r.topology.Net, home, mxAddr, lab.LegitimateOptions{Talk: shortTimeouts, User: "user1@example.org", Password: "secret"})
		if h.Accepted != 1 {
			t.Fatalf("the user cannot send: %+v\n%s", h.Result, r.mustCtl("why", home.String()))
		}
		r.runRejectedSession(residentialDNSBL, home)
		r.runRejectedSession(residentialDNSBL, home)
		r.runRejectedSession(residentialDNSBL, other)
		r.awaitLogRead()
	}
	r.awaitLogEvaluated(last)
	r.expectNotBlocked("residential range", home, other)
}

// TestDNSBLDiscoveryCanBeDisabled checks each setting that disables blocking by the MTA's DNSBLs. The agent must then
// send no query to those DNSBLs.
func TestDNSBLDiscoveryCanBeDisabled(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	const resolver = "resolvers: [" + agentResolver + "]"
	for _, c := range []struct{ name, config string }{
		{"no lists", "dns: {" + resolver + ", lists: []}\n"},
		{"none", "dns: {" + resolver + ", lists: none}\n"},
		{"other lists", "dns: {" + resolver + `, lists: [{zone: own.example.net, codes: {"127.0.0.2": 60}}]}` + "\n"},
		{"no weight", resolverOnlyConfig + "weights: {dnsbl_reject: 0}\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, postfixWithDNSBL(mtaDNSBL), c.config+"traps: [honeypot@example.org]\n")
			src := lab.Sources(lab.Attack4, 2)
			listed := src[0]
			trapped := src[1]
			zones := map[string]bool{}
			var mu sync.Mutex
			lists := listings{mtaDNSBL: listedAs("127.0.0.4", listed)}
			r.serveSplitDNSBLs(lists.code, func(zone string, a netip.Addr) string {
				mu.Lock()
				defer mu.Unlock()
				zones[zone] = true
				return lists.code(zone, a)
			})
			r.start()
			for range 4 {
				r.runRejectedSession(mtaDNSBL, listed)
			}
			lab.RunDictionaryAttack(t.Context(), r.topology.Net, trapped, mxAddr, lab.DictionaryOptions{Recipients: 1, Rcpt: []string{"<honeypot@example.org>"}})
			r.awaitBlock(trapped) // proves that the earlier lines have been processed
			r.expectNotBlocked("it is switched off", listed)
			mu.Lock()
			defer mu.Unlock()
			if zones[mtaDNSBL] {
				t.Errorf("%s was queried", mtaDNSBL)
			}
		})
	}
}

// TestAgentStaysResponsiveInFloodOfListedSources has 10,000 sources that are listed in the MTA's DNSBL connect four
// times each within a minute, and logs the cost. The agent must respond to commands promptly throughout and have no
// backlog at the end.
func TestAgentStaysResponsiveInFloodOfListedSources(t *testing.T) {
	runAlone(t)
	testenv.Require(t, testenv.Long)
	const sources, visits, duration = 10_000, 4, time.Minute
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	log, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	// Disable admission control, which would delay unknown clients and is tested separately.
	r.writeConfig(fmt.Sprintf("logs: [{file: %q}]\n", path) + resolverOnlyConfig + "limits: {flood: off}\n")
	// Spread the sources like a botnet, with one in each /24. No packet leaves the lab.
	wide := netip.MustParsePrefix("11.0.0.0/10")
	if err := r.topology.Net.AddLocalRoute(wide); err != nil {
		t.Fatal(err)
	}
	src := lab.Sources(wide, sources)
	lists := listings{mtaDNSBL: listedAs("127.0.0.4", src...)}
	q := r.serveSplitDNSBLs(lists.code, lists.code)

	// A stub MTA writes the log lines of a Postfix that rejects by DNSBL. A real Postfix would use up both cores.
	var sessions, pid atomic.Int64
	r.serveTCP(mxAddr.String(), func(c net.Conn) {
		defer c.Close()
		from := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
		head := fmt.Sprintf("%s mx postfix/smtpd[%d]: ", time.Now().Format(time.Stamp), 1000+pid.Add(1)%30000)
		_, _ = fmt.Fprintf(log, "%[1]sconnect from unknown[%[2]s]\n"+
			"%[1]sNOQUEUE: reject: RCPT from unknown[%[2]s]: 554 5.7.1 Service unavailable; Client host [%[2]s] blocked using %[3]s; from=<a@example.net> to=<user1@example.org> proto=ESMTP helo=<x>\n"+
			"%[1]sdisconnect from unknown[%[2]s] ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4\n", head, from, mtaDNSBL)
		sessions.Add(1)
	})
	r.start()

	before, err := lab.ProcessCPU(r.agent.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	startTime := time.Now()
	var all sync.WaitGroup
	// took has the durations of commands that contact the agent, and idle those of a baseline command that does not.
	var took, idle []time.Duration
	all.Go(func() {
		commandTicker := time.NewTicker(500 * time.Millisecond)
		defer commandTicker.Stop()
		for i := 0; time.Since(startTime) < duration; i++ {
			<-commandTicker.C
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
	connectTicker := time.NewTicker(10 * time.Millisecond)
	defer connectTicker.Stop()
	for at := 0; at < sources*visits; <-connectTicker.C {
		for due := int(float64(sources*visits) * min(1, time.Since(startTime).Seconds()/duration.Seconds())); at < due; at++ {
			from := src[at%sources]
			all.Go(func() {
				lab.ConnectTimesOut(t.Context(), r.topology.Net, from, mxAddr, 500*time.Millisecond)
			})
		}
	}
	all.Wait()
	ended := time.Now()
	var s control.Status
	r.eventually("the agent has no backlog", func() bool {
		s = r.status()
		return len(s.Inputs) == 1 && s.Inputs[0].Lag == 0 && (s.DNS == nil || s.DNS.Waiting == 0)
	})
	waited := time.Since(ended)
	after, err := lab.ProcessCPU(r.agent.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	slow := percentile90(took)
	busy := percentile90(idle)
	about, tests := q.total(src)
	t.Logf("%d visits in %s: %d reached the mail server; %d blocks", sources*visits, ended.Sub(startTime).Round(time.Second), sessions.Load(), s.Blocks.Blocks)
	t.Logf("the agent: %s of CPU, %d queries about the sources, %d to test the DNSBLs", after-before, about, tests)
	t.Logf("commands: 90th percentile %s, slowest %s, baseline %s; the backlog was cleared %s after the flood", slow, slices.Max(took), busy, waited)
	if slow > busy+time.Second || waited > 5*time.Second {
		t.Error("the agent is too slow")
	}
	switch n := sessions.Load(); {
	case n < 2*sources*9/10:
		t.Skip("skipped: this machine is too busy: the sources could not connect twice")
	case strings.Contains(strings.Join(s.Warnings, "\n"), "timed out"):
		t.Skip("skipped: this machine is too busy: the test answered the agent's DNS queries too late")
	case n > 3*sources:
		t.Error("most returning sources still reach the MTA")
	}
}

// percentile90 returns the 90th percentile of the durations, or 0 if there are none.
func percentile90(durations []time.Duration) time.Duration {
	if len(durations) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(durations))[len(durations)*9/10]
}
