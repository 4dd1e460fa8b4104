//go:build linux

package e2e

import (
	"fmt"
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

	// noProvidersConfig is for a test that expects no warnings. Without it, the agent warns within seconds that a
	// resolver which serves only DNSBLs knows no large provider.
	noProvidersConfig = "big_senders: false\n"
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

// serveListings gives the MTA and the agent the same answers. It returns the counter of the agent's queries.
func (r *rig) serveListings(lists listings) *queryCounter {
	r.t.Helper()
	return r.serveSplitDNSBLs(lists.code, lists.code)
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
		const text = `"Error: open resolver; https://check.example.net/returnc/pub/192.0.2.53/"`
		rr, _ := dns.NewRR(name + " 60 IN TXT " + text)
		m.Answer = []dns.RR{rr}
		_ = w.WriteMsg(m)
	})
}

// runRejectedSession runs an SMTP session from a in which the MTA rejects two recipients because of the DNSBL zone, and
// waits until the rejection is logged.
func (r *rig) runRejectedSession(zone string, a netip.Addr) {
	r.t.Helper()
	before := r.countDNSBLRejections(zone, a)
	replies := r.sendCommands(a, r.smtpAddr(a), longTimeouts,
		"EHLO client.example.net", "MAIL FROM:<sender@example.net>",
		"RCPT TO:<user2@example.org>", "RCPT TO:<user3@example.org>", "QUIT")
	if replies == nil {
		r.t.Fatalf("%s does not reach the mail server:\n%s", a, r.mustCtl("why", a.String()))
	}

	what := fmt.Sprintf("the log shows that %s was rejected because of %s (replies %q)", a, zone, replies)
	r.eventually(what, func() bool { return r.countDNSBLRejections(zone, a) > before })
}

// countDNSBLRejections counts the log lines that name both the zone and the address. It also counts "DNSBL rank" lines,
// because postscreen does not log the zone when it drops a client.
func (r *rig) countDNSBLRejections(zone string, a netip.Addr) (n int) {
	r.t.Helper()
	for line := range strings.Lines(readFile(r.t, r.mta.LogPath())) {
		isAboutDNSBL := strings.Contains(line, zone) || strings.Contains(line, "DNSBL rank ")
		if isAboutDNSBL && strings.Contains(line, "["+a.String()+"]") {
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

// expectDNSBLBlock waits until a is blocked because of the DNSBL zone, and checks the block's scope, its duration, and
// the output of the why and list commands.
func (r *rig) expectDNSBLBlock(zone string, a netip.Addr) {
	r.t.Helper()
	w := r.awaitBlock(a)
	expectCause(r.t, w, block.DNSBL)
	expectScope(r.t, w, block.ScopeMX)
	if left := time.Until(w.Decision.Until); left.Round(time.Hour) != 72*time.Hour {
		r.t.Errorf("%s is blocked for %s, want three days", a, left)
	}
	r.expectDroppedOnlyOnMX(a)

	expectContains(r.t, "why", r.mustCtl("why", a.String()), "BLOCKED", "it was listed on "+zone)
	expectContains(r.t, "list", r.mustCtl("list"), a.String(), "dnsbl")
}

// TestRepeatedDNSBLRejectionLeadsToBlock uses a stock Postfix that rejects clients by a DNSBL that is not in the
// agent's config. Only clients that are rejected in a second session are blocked, and the agent queries the DNSBL only
// about clients that it caused to be rejected.
func TestRepeatedDNSBLRejectionLeadsToBlock(t *testing.T) {
	r := newRig(t, postfixWithDNSBL(mtaDNSBL), resolverOnlyConfig+noProvidersConfig)
	src := lab.Sources(lab.Attack4, 3)
	twice := src[0]   // is listed, and is the first to have a second session
	once := src[1]    // is listed, and has only one session at first
	guesser := src[2] // is not listed
	ipv6 := lab.Sources(lab.Attack6, 1)[0]
	lists := listings{mtaDNSBL: listedAs("127.0.0.4", twice, once, ipv6)}
	queries := r.serveListings(lists)
	r.start()

	// Two clients are not listed: a legitimate one, and one that is rejected for another reason.
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 3})
	guesses := lab.DictionaryOptions{Talk: longTimeouts, Recipients: 4, PerSession: 2}
	got := r.runDictionaryAttack(guesser, mxAddr, guesses)
	if got.Rejected != 4 {
		t.Errorf("%d unknown recipients were rejected, want 4: %+v", got.Rejected, got)
	}

	// A listed client is blocked in its second session.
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

	// An IPv6 client is blocked by its address alone.
	r.runRejectedSession(mtaDNSBL, ipv6)
	r.runRejectedSession(mtaDNSBL, ipv6)
	if by := r.awaitBlock(ipv6).Decision.By; by == nil || by.Prefix.Bits() != 128 {
		t.Errorf("the IPv6 client is blocked by %+v, want a block of its /128", by)
	}
	if !r.connectTimesOut(ipv6, mxAddr6) {
		t.Error("the IPv6 client is not dropped")
	}

	// The blocks survive a restart.
	r.kill()
	r.start()
	r.awaitBlock(ipv6)
	r.awaitBlock(once)

	// The agent has asked the DNSBL only about the listed clients.
	for _, a := range []netip.Addr{guesser, lab.Legitimate4} {
		if n := queries.count(a); n > 0 {
			t.Errorf("the DNSBL got %d queries about %s, which the MTA did not reject because of it", n, a)
		}
	}
	for _, a := range []netip.Addr{once, twice, ipv6} {
		if queries.count(a) == 0 {
			t.Errorf("the DNSBL got no query about %s", a)
		}
	}

	r.expectNoWarnings()
	expectContains(t, "status", r.mustCtl("status"), mtaDNSBL)
}

// TestBrokenDNSBLCausesNoBlocks has the MTA reject all clients because of a DNSBL that is broken or whose listings the
// agent cannot confirm. No client may be blocked, and status must name the DNSBL and give a hint.
func TestBrokenDNSBLCausesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	always := func(code string) func(string, netip.Addr) string {
		return func(string, netip.Addr) string { return code }
	}

	for _, tt := range []struct {
		name, zone         string
		mtaCode, agentCode string // the DNSBL's answers for every address
		hint               string
	}{
		{
			name:      "error",
			zone:      mtaDNSBL,
			mtaCode:   openResolverCode,
			agentCode: openResolverCode,
			hint:      "resolver",
		},
		{
			name:      "error with a TXT record",
			zone:      "spoken.example.net", // see withErrorTXT
			mtaCode:   openResolverCode,
			agentCode: openResolverCode,
			hint:      "resolver",
		},
		{
			name:      "parked domain",
			zone:      mtaDNSBL,
			mtaCode:   "127.0.0.2",
			agentCode: "127.0.0.2",
			hint:      "remove the list from the mail server's config",
		},
		{
			name:      "no response",
			zone:      mtaDNSBL,
			mtaCode:   "127.0.0.2",
			agentCode: noResponse,
			hint:      "dns.resolvers",
		},
		{
			name:      "empty responses to the agent",
			zone:      mtaDNSBL,
			mtaCode:   "127.0.0.2",
			agentCode: "",
			hint:      "dns.resolvers",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, postfixWithDNSBL(tt.zone), resolverOnlyConfig)
			r.serveSplitDNSBLs(always(tt.mtaCode), always(tt.agentCode))
			r.start()

			// Each client has two rejected sessions, which would cause a block if the DNSBL worked.
			src := lab.Sources(lab.Attack4, 12)
			for range 2 {
				for _, a := range src {
					r.runRejectedSession(tt.zone, a)
				}
			}

			r.awaitLogRead()
			r.awaitWarning(tt.zone, tt.hint)
			r.expectNotBlocked("rejected because of a broken DNSBL", src...)
			if n := r.status().Blocks.Blocks; n != 0 {
				t.Errorf("%d sources are blocked, want none:\n%s", n, r.mustCtl("list"))
			}
		})
	}
}

// TestPostscreenDNSBLBlocksOnlyWhenEnforced lets postscreen query the DNSBL. If postscreen rejects or drops listed
// clients, a client that returns is blocked. If it only logs the listing, no client is blocked.
func TestPostscreenDNSBLBlocksOnlyWhenEnforced(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()

	src := lab.Sources(lab.Attack4, 3)
	returning, once, last := src[0], src[1], src[2]
	lists := listings{
		mtaDNSBL:     listedAs("127.0.0.4", returning, once),
		controlDNSBL: listedAs("127.0.0.2", last),
	}

	for _, action := range []string{"enforce", "drop"} {
		t.Run(action, func(t *testing.T) {
			r := newRig(t, postscreenWithDNSBL(action), resolverOnlyConfig)
			r.serveListings(lists)
			r.start()

			// postscreen does not log the DNSBL when it drops a client. The zone appears only in its settings, which
			// the agent reads at startup.
			r.eventually("status names the DNSBL", func() bool {
				return strings.Contains(r.mustCtl("status"), mtaDNSBL)
			})

			r.runRejectedSession(mtaDNSBL, returning)
			r.runRejectedSession(mtaDNSBL, once)
			r.awaitLogRead()
			r.expectNotBlocked("after one session", returning, once)

			r.runRejectedSession(mtaDNSBL, returning)
			r.expectDNSBLBlock(mtaDNSBL, returning)
			r.expectNotBlocked("after one session", once)
		})
	}

	t.Run("ignore", func(t *testing.T) {
		r := newRig(t, postscreenWithDNSBL("ignore"), resolverOnlyConfig)
		r.serveListings(lists)
		r.start()

		listed := src[:2]
		for _, a := range listed {
			r.expectDelivery(a, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 2})
		}
		r.eventually("postscreen has logged the listing", func() bool {
			return countLines(t, r.mta.LogPath(), "DNSBL rank 2 for ["+listed[0].String()) > 0
		})

		r.awaitLogEvaluated(last)
		r.expectNotBlocked("postscreen only logs the listing", listed...)
	})
}

// postscreenWithDNSBL returns the options for a Postfix whose postscreen applies action to the clients that mtaDNSBL
// lists. Behind it, smtpd rejects those that controlDNSBL lists.
func postscreenWithDNSBL(action string) lab.Options {
	options := postfixWithDNSBL(controlDNSBL)
	options.Postscreen = true
	options.Main["postscreen_dnsbl_sites"] = mtaDNSBL + "*2"
	options.Main["postscreen_dnsbl_threshold"] = "2"
	options.Main["postscreen_dnsbl_action"] = action
	return options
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
		{
			name:    "exim",
			kind:    lab.KindExim,
			logPath: eximLog,
			options: lab.Options{Extra: eximDNSBLConfig},
		},
		{
			name:    "sendmail",
			kind:    lab.KindSendmail,
			logPath: syslogLog,
			options: lab.Options{Extra: "FEATURE(`dnsbl', `" + mtaDNSBL + "')dnl\n"},
		},
	} {
		t.Run(d.name, func(t *testing.T) {
			d.agentConfig = resolverOnlyConfig
			r := d.newRig(t)
			src := lab.Sources(lab.Attack4, 2)
			returning, once := src[0], src[1]
			lists := listings{mtaDNSBL: listedAs("127.0.0.4", src...)}
			r.serveListings(lists)
			r.start()

			r.runRejectedSession(mtaDNSBL, once)
			r.runRejectedSession(mtaDNSBL, returning)
			r.awaitLogRead()
			// Do not connect to check this: Sendmail rejects at connect time, so that would be a second session.
			r.expectNoBlockEntry("after one session", src...)

			// The client reconnects every few seconds until it is dropped.
			again := r.runDictionaryAttack(returning, mxAddr, lab.DictionaryOptions{
				Talk:       shortTimeouts,
				Recipients: 10,
				PerSession: 1,
				Pause:      3 * time.Second,
			})
			if again.Sessions == 0 || again.Accepted > 0 {
				t.Errorf("the returning client had %+v, want a session and no accepted recipient", again)
			}

			r.expectDNSBLBlock(mtaDNSBL, returning)
			r.expectNotBlocked("after one session", once)
			r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 3})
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
		"virtual_alias_maps": "inline:{postmaster@example.org=user1@example.org}",
		"smtpd_recipient_restrictions": "check_recipient_access inline:{postmaster@example.org=permit}, " +
			"reject_rbl_client " + mtaDNSBL + ", reject_rbl_client " + controlDNSBL,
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
	r.serveListings(lists)
	r.start()

	deliver := func(a netip.Addr, to ...string) {
		t.Helper()
		r.mustDeliver(a, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, To: to})
		r.awaitLogRead()
	}

	// One client has both kinds of recipient in each message, and another alternates between them.
	for range 4 {
		deliver(both, "user2@example.org", "postmaster@example.org")
		r.runRejectedSession(mtaDNSBL, alternating)
		deliver(alternating, "postmaster@example.org")
	}
	if got := r.countDNSBLRejections(mtaDNSBL, both); got < 4 {
		t.Errorf("invalid test setup: the DNSBL caused %d rejections of user2, want one in each of 4 messages", got)
	}

	// Now even a client that is always rejected is not blocked.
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
		r.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 2})
	}
	setListed := func(on bool) {
		t.Helper()
		listed.Store(on)
		if err := r.mta.(*lab.Postfix).Reload(t.Context()); err != nil { // smtpd caches DNSBL results
			t.Fatal(err)
		}
	}

	// The host becomes a known sender.
	deliver()
	r.awaitLogRead()

	// It is listed and rejected repeatedly, but not blocked.
	setListed(true)
	for range 4 {
		r.runRejectedSession(mtaDNSBL, lab.Legitimate4)
	}
	r.awaitLogEvaluated(last)
	r.expectNotBlocked("its mail was accepted before", lab.Legitimate4)

	// Its mail is accepted as soon as it is delisted.
	setListed(false)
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
			"smtpd_client_restrictions": "permit_mynetworks, permit_sasl_authenticated, " +
				"reject_rbl_client " + residentialDNSBL + ", reject_rbl_client " + controlDNSBL,
		},
	}, resolverOnlyConfig)

	src := lab.Sources(lab.Attack4, 3)
	home := src[0]
	other := src[1]
	last := src[2]
	lists := listings{residentialDNSBL: listedAs("127.0.0.10", home, other), controlDNSBL: listedAs("127.0.0.2", last)}
	r.serveListings(lists)
	r.start()

	for range 3 {
		o := lab.LegitimateOptions{Talk: longTimeouts, User: "user1@example.org", Password: "secret"}
		r.mustDeliver(home, mxAddr, o)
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
	for _, tt := range []struct{ name, config string }{
		{"no lists", "dns: {" + resolver + ", lists: []}\n"},
		{"none", "dns: {" + resolver + ", lists: none}\n"},
		{"other lists", "dns: {" + resolver + `, lists: [{zone: own.example.net, codes: {"127.0.0.2": 60}}]}` + "\n"},
		{"no weight", resolverOnlyConfig + "weights: {dnsbl_reject: 0}\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, postfixWithDNSBL(mtaDNSBL), tt.config+"traps: [honeypot@example.org]\n")

			src := lab.Sources(lab.Attack4, 2)
			listed := src[0]
			trapped := src[1]
			queried := map[string]bool{}
			var mu sync.Mutex
			lists := listings{mtaDNSBL: listedAs("127.0.0.4", listed)}
			r.serveSplitDNSBLs(lists.code, func(zone string, a netip.Addr) string {
				mu.Lock()
				defer mu.Unlock()
				queried[zone] = true
				return lists.code(zone, a)
			})
			r.start()

			// Two of these sessions would be enough for a block.
			for range 4 {
				r.runRejectedSession(mtaDNSBL, listed)
			}
			trapHit := lab.DictionaryOptions{Recipients: 1, Rcpt: []string{"<honeypot@example.org>"}}
			r.runDictionaryAttack(trapped, mxAddr, trapHit)
			r.awaitBlock(trapped) // proves that the earlier lines have been processed
			r.expectNotBlocked("with discovery disabled", listed)

			mu.Lock()
			defer mu.Unlock()
			if queried[mtaDNSBL] {
				t.Errorf("%s was queried, want no query", mtaDNSBL)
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
	sessions := r.serveRejectingMTA(path)
	// Disable admission control, which would delay unknown clients and is tested separately.
	r.writeConfig(fmt.Sprintf("logs: [{file: %q}]\n", path) + resolverOnlyConfig + "limits: {flood: off}\n")

	// Spread the sources like a botnet, with one in each /24. No packet leaves the lab.
	botnet := netip.MustParsePrefix("11.0.0.0/10")
	mustSucceed(t, r.topology.Net.AddLocalRoute(botnet))
	src := lab.Sources(botnet, sources)
	lists := listings{mtaDNSBL: listedAs("127.0.0.4", src...)}
	queries := r.serveListings(lists)
	r.start()

	// Connect at an even rate, and time commands meanwhile.
	cpuBefore, err := lab.ProcessCPU(r.agent.Process.Pid)
	mustSucceed(t, err)
	start := time.Now()
	var clients sync.WaitGroup
	var commands, baseline []time.Duration
	clients.Go(func() { commands, baseline = r.timeCommands(src, start.Add(duration)) })
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for visit := 0; visit < sources*visits; <-ticker.C {
		progress := min(1, time.Since(start).Seconds()/duration.Seconds())
		for due := int(sources * visits * progress); visit < due; visit++ {
			from := src[visit%sources]
			clients.Go(func() {
				lab.ConnectTimesOut(t.Context(), r.topology.Net, from, mxAddr, 500*time.Millisecond)
			})
		}
	}
	clients.Wait()
	ended := time.Now()

	var status control.Status
	r.eventually("the agent has no backlog", func() bool {
		status = r.status()
		isLogRead := len(status.Inputs) == 1 && status.Inputs[0].Lag == 0
		isDNSIdle := status.DNS == nil || status.DNS.Waiting == 0
		return isLogRead && isDNSIdle
	})
	backlog := time.Since(ended)
	cpuAfter, err := lab.ProcessCPU(r.agent.Process.Pid)
	mustSucceed(t, err)

	commandP90 := percentile90(commands)
	baselineP90 := percentile90(baseline)
	about, tests := queries.total(src)
	t.Logf("%d visits in %s: %d reached the mail server; %d blocks",
		sources*visits, ended.Sub(start).Round(time.Second), sessions.Load(), status.Blocks.Blocks)
	t.Logf("the agent: %s of CPU, %d queries about the sources, %d to test the DNSBLs",
		cpuAfter-cpuBefore, about, tests)
	t.Logf("commands: 90th percentile %s, slowest %s, baseline %s; the backlog was cleared %s after the flood",
		commandP90, slices.Max(commands), baselineP90, backlog)

	if want := baselineP90 + time.Second; commandP90 > want {
		t.Errorf("the 90th percentile of commands is %s, want at most %s", commandP90, want)
	}
	if backlog > 5*time.Second {
		t.Errorf("clearing the backlog took %s, want at most 5s", backlog)
	}

	// Each source is blocked in its second session, so about two of its four visits reach the MTA.
	if n, least, most := sessions.Load(), int64(2*sources*9/10), int64(3*sources); n < least || n > most {
		t.Errorf("%d sessions reached the MTA, want %d to %d; warnings: %q", n, least, most, status.Warnings)
	}
}

// serveRejectingMTA serves a stub on port 25 that logs what a Postfix does when it rejects a client by mtaDNSBL. A real
// Postfix would use up both cores in a flood. It returns the counter of sessions.
func (r *rig) serveRejectingMTA(logPath string) *atomic.Int64 {
	const lines = "%[1]sconnect from unknown[%[2]s]\n" +
		"%[1]sNOQUEUE: reject: RCPT from unknown[%[2]s]: 554 5.7.1 Service unavailable; " +
		"Client host [%[2]s] blocked using %[3]s; from=<a@example.net> to=<user1@example.org> proto=ESMTP helo=<x>\n" +
		"%[1]sdisconnect from unknown[%[2]s] ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4\n"
	log, err := os.Create(logPath)
	mustSucceed(r.t, err)
	r.t.Cleanup(func() { log.Close() })

	var sessions, pid atomic.Int64
	r.serveTCP(mxAddr.String(), func(c net.Conn) {
		defer c.Close()
		from := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
		smtpdPID := 1000 + pid.Add(1)%30000 // differs between concurrent sessions
		header := fmt.Sprintf("%s mx postfix/smtpd[%d]: ", time.Now().Format(time.Stamp), smtpdPID)
		_, _ = fmt.Fprintf(log, lines, header, from, mtaDNSBL)
		sessions.Add(1)
	})
	return &sessions
}

// timeCommands runs why and unblock on some of the sources twice a second until end. It returns their durations, and as
// a baseline those of a command that does not contact the agent.
func (r *rig) timeCommands(sources []netip.Addr, end time.Time) (commands, baseline []time.Duration) {
	measure := func(args ...string) time.Duration {
		start := time.Now()
		if out, code := r.ctl(args...); code != 0 {
			r.t.Errorf("mxshieldctl %s: exit code %d, want 0\n%s", args, code, out)
		}
		return time.Since(start)
	}

	ticker := time.NewTicker(500 * time.Millisecond)
	defer ticker.Stop()
	for i := 0; time.Now().Before(end); i++ {
		<-ticker.C
		source := sources[i*100%len(sources)].String()
		baseline = append(baseline, measure("--version"))
		commands = append(commands, measure("why", source))
		commands = append(commands, measure("unblock", source))
	}
	return commands, baseline
}

// percentile90 returns the 90th percentile of the durations, or 0 if there are none.
func percentile90(durations []time.Duration) time.Duration {
	if len(durations) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(durations))[len(durations)*9/10]
}
