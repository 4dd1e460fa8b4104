package diagnose

import (
	"context"
	"html"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// zone holds the DNS records for the tests. The local site is ours.example. The second host of partner.example is
// blocked.
const zone = `
mx1.ours.example.      A   203.0.113.5
mx2.ours.example.      A   203.0.113.6
partner.example.       A   192.0.2.80
partner.example.       MX  10 mail.partner.example.
partner.example.       TXT "v=spf1 mx ip4:192.0.2.20 include:list.example -all"
mail.partner.example.  A   192.0.2.10
mail2.partner.example. A   192.0.2.20
list.example.          TXT "v=spf1 ip4:192.0.2.128/28 include:partner.example -all"
friend.example.        MX  10 out.friend.example.
friend.example.        TXT "v=spf1 a:out.friend.example -all"
out.friend.example.    A   198.51.100.7
mx.far.example.        A   198.51.100.99
hosted.example.        MX  10 mx1.ours.example.
macro.example.         TXT "v=spf1 ip4:198.51.100.30 include:%{i}.spf.far.example -all"
parked.example.        TXT "v=spf1 -all"
isp.ours.example.      TXT "v=spf1 ip4:198.18.8.0/24 -all"
dual.example.          MX  10 mail.dual.example.
mail.dual.example.     A   198.18.5.1
mail.dual.example.     AAAA 2001:db8:5::1
slow.example.          A   192.0.2.66
slow.example.          TXT "v=spf1 ip4:192.0.2.20 include:silent.example -all"
`

// zoneResolver answers queries from zone. Queries for names that contain "silent" time out.
type zoneResolver map[string][]dns.RR

func newZoneResolver(t *testing.T) zoneResolver {
	l := zoneResolver{}
	p := dns.NewZoneParser(strings.NewReader(strings.ReplaceAll(zone, ". ", ". 300 IN ")), "", "")
	for rr, ok := p.Next(); ok; rr, ok = p.Next() {
		k := rr.Header().Name + dns.Type(rr.Header().Rrtype).String()
		l[k] = append(l[k], rr)
	}
	if p.Err() != nil {
		t.Fatal(p.Err())
	}
	return l
}

func (l zoneResolver) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	if strings.Contains(name, "silent") {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout, Name: name, Type: qtype}
	}
	found := l[dns.Fqdn(name)+dns.Type(qtype).String()]
	return resolve.Answer{Records: found, NoData: len(found) == 0, NXDomain: strings.HasPrefix(name, "typo.")}, nil
}

// fakeShield implements BlockChecker with a block table and no BPF maps.
type fakeShield struct {
	*block.Table
	now time.Time
}

func (s fakeShield) Decide(p netip.Prefix) block.Decision { return s.Table.Decide(p, s.now) }

func (s fakeShield) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return s.Table.Inside(p, limit, s.now)
}

func (s fakeShield) Why(p netip.Prefix) (control.Why, error) {
	return control.Why{Prefix: p, Decision: s.Decide(p)}, nil
}

var now = time.Date(2026, 12, 23, 10, 30, 0, 0, time.Local)

func newTestService(t *testing.T, logs logsearch.Result) *Service {
	s := fakeShield{block.New(block.Options{Origin: "mx1"}), now}
	s.block(t, "192.0.2.20/32")
	return &Service{
		Blocklist:  s,
		Resolver:   newZoneResolver(t),
		Now:        func() time.Time { return now },
		Site:       Site{Domains: []string{"ours.example"}, Hosts: []string{"mx1"}, Addrs: []netip.Addr{netip.MustParseAddr("203.0.113.5"), netip.MustParseAddr("203.0.113.6")}},
		SearchLogs: func(context.Context, logsearch.Query) logsearch.Result { return logs },
	}
}

func (s fakeShield) block(t *testing.T, p string) {
	t.Helper()
	e := block.Entry{
		Prefix: netip.MustParsePrefix(p),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  s.now.Add(72 * time.Hour),
	}
	if _, err := s.Apply(e, s.now); err != nil {
		t.Fatal(err)
	}
}

// TestDiagnoseHandlesPastedTexts checks each text in testdata in every form in which users may paste it.
func TestDiagnoseHandlesPastedTexts(t *testing.T) {
	files, _ := filepath.Glob("testdata/texts/*.txt")
	if len(files) < 25 {
		t.Fatalf("found %d test texts, want at least 25", len(files))
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		head, text, _ := strings.Cut(string(b), "---\n")
		want := map[string]string{}
		for line := range strings.Lines(head) {
			k, v, _ := strings.Cut(strings.TrimSpace(line), ": ")
			want[k] = v
		}
		for form, change := range pasteForms {
			t.Run(strings.TrimSuffix(filepath.Base(f), ".txt")+"/"+form, func(t *testing.T) {
				got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), change(text))
				by := ""
				if got.Refusal != nil {
					by = got.Refusal.By
				}
				seen := map[netip.Prefix]bool{}
				for _, s := range got.Senders {
					if seen[s.Prefix] {
						t.Errorf("sender %s is listed twice", s.Prefix)
					}
					seen[s.Prefix] = true
				}
				if string(got.Result) != want["result"] || want["by"] != "" && by != want["by"] || !strings.Contains(got.Words, want["words"]) || want["not"] != "" && strings.Contains(got.Words, want["not"]) {
					t.Errorf("want %v\ngot %s, by %q: %s\nrefusal %+v", want, got.Result, by, got.Words, got.Refusal)
				}
			})
		}
	}
}

var pasteForms = map[string]func(string) string{
	"plain":  func(s string) string { return s },
	"crlf":   func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") },
	"quoted": func(s string) string { return "> " + strings.ReplaceAll(s, "\n", "\n> ") },
	"quoted twice": func(s string) string {
		return "On Monday the customer wrote:\n>> " + strings.ReplaceAll(s, "\n", "\n>> ")
	},
	"forwarded": func(s string) string {
		return "Hello, what does this mean?\n\n-----Original Message-----\nFrom: MAILER-DAEMON\nSubject: Undelivered mail\n\n" + s
	},
	"wrapped": wrapLines,
	"html": func(s string) string {
		return "<html><body><p>" + strings.ReplaceAll(html.EscapeString(s), "\n", "<br>\n") + "</p></body></html>"
	},
	"latin1": func(s string) string {
		b, err := charmap.Windows1252.NewEncoder().String(s)
		if err != nil { // the text has characters outside Windows-1252
			return s
		}
		return b
	},
	"utf16": func(s string) string {
		b, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(s)
		return b
	},
}

// wrapLines wraps lines at 60 characters, as mail clients do.
func wrapLines(s string) string {
	var b strings.Builder
	for line := range strings.Lines(s) {
		for len(line) > 60 {
			i := strings.LastIndexByte(line[:60], ' ')
			if i <= 0 || strings.TrimSpace(line[:i]) == "" {
				break
			}
			b.WriteString(line[:i] + "\n")
			line = line[i+1:]
		}
		b.WriteString(line)
	}
	return b.String()
}

func TestDiagnoseHandlesNamesAndAddresses(t *testing.T) {
	accepted := &logsearch.Match{
		Time:   now.Add(-18 * time.Minute),
		Source: netip.MustParseAddr("198.51.100.7"),
		Kind:   maillog.Delivered,
	}
	rejected := &logsearch.Match{
		Time:   now.Add(-10 * time.Minute),
		Source: netip.MustParseAddr("198.51.100.7"),
		Kind:   maillog.UnknownRecipient,
	}
	forger := []logsearch.Source{{Addr: netip.MustParseAddr("192.0.2.20"), LastSeen: now}}
	for _, tt := range []struct {
		question string
		logs     logsearch.Result
		result   control.AskResult
		words    string
	}{
		{"partner.example", logsearch.Result{}, control.ResultBlocked, "Mail from partner.example is BLOCKED: its server 192.0.2.20 (1 of 4) is on the blocklist because it tried to send mail to nonexistent recipients. The block expires at 10:30 on 2026-12-26. To unblock it, run: mxshieldctl unblock 192.0.2.20"},
		{"partner.example", logsearch.Result{Accepted: &logsearch.Match{Time: now.Add(time.Minute), Source: netip.MustParseAddr("192.0.2.10"), Kind: maillog.Delivered}}, control.ResultBlocked, "partner.example is partly BLOCKED: its server 192.0.2.20 (1 of 4)"},
		{"<gone@ours.example>: host mx1.ours.example[203.0.113.5] said: 550 5.1.1 User unknown\nFrom: news@partner.example", logsearch.Result{}, control.ResultBlocked, "Your mail server rejected this message: user unknown. Mail from news@partner.example is BLOCKED"},
		{"news@Partner.Example", logsearch.Result{}, control.ResultBlocked, "news@partner.example is BLOCKED"},
		{"Newsletter <news@partner.example>", logsearch.Result{}, control.ResultBlocked, "news@partner.example is BLOCKED"},
		{"friend.example", logsearch.Result{Accepted: accepted}, control.ResultFree, "Mail from friend.example is not blocked (1 server checked); its most recent message was accepted at 10:12."},
		{"orders@friend.example", logsearch.Result{Accepted: accepted, Rejected: rejected}, control.ResultRefused, "but your mail server rejected its most recent message at 10:20: user unknown."},
		{"orders@friend.example", logsearch.Result{Accepted: accepted, FromOtherMailbox: true}, control.ResultFree, "; the most recent message from friend.example was accepted at 10:12."},
		{"friend.example", logsearch.Result{Sources: forger}, control.ResultFree, "Mail from friend.example is not blocked (1 server checked)"},
		{"unknown.example", logsearch.Result{Sources: forger}, control.ResultBlocked, "unknown.example is BLOCKED: its server 192.0.2.20 is on the blocklist"},
		{"slow.example", logsearch.Result{}, control.ResultBlocked, "slow.example is BLOCKED"},
		{"[192.0.2.20]", logsearch.Result{}, control.ResultBlocked, "192.0.2.20 is BLOCKED because"},
		{"198.51.100.7", logsearch.Result{Accepted: accepted}, control.ResultFree, "198.51.100.7 is not blocked; its most recent message was accepted at 10:12."},
		{"192.0.2.0/24", logsearch.Result{}, control.ResultBlocked, "192.0.2.0/24 is not blocked as a whole, but it contains 1 block: 192.0.2.20 is BLOCKED because it tried"},
		{"silent.example", logsearch.Result{SearchedSince: now.Add(-time.Hour)}, control.ResultUnclear, "The mail servers for silent.example could not be determined from DNS. Try again, or look up the IP address of the sending server."},
		{"203.0.113.5", logsearch.Result{}, control.ResultOwn, "your own"},
		{"info@ours.example", logsearch.Result{}, control.ResultOwn, "belongs to your site"},
		{"info@hosted.example", logsearch.Result{}, control.ResultOwn, "belongs to your site"},
		{"info@typo.example", logsearch.Result{}, control.ResultUnclear, "The name typo.example does not exist in DNS. Check the spelling."},
		{"198.18.0.300", logsearch.Result{}, control.ResultUnclear, `"198.18.0.300" is not a valid IP address, domain or email address. Check the spelling.`},
		{"parked.example", logsearch.Result{Sources: forger}, control.ResultUnclear, "The SPF record of parked.example authorizes no mail servers, so any mail from it is probably forged."},
		{"mx1.ours.example", logsearch.Result{}, control.ResultOwn, "belongs to your site"},
	} {
		t.Run(tt.question, func(t *testing.T) {
			got := newTestService(t, tt.logs).Diagnose(t.Context(), tt.question)
			if got.Result != tt.result || !strings.Contains(got.Words, tt.words) {
				t.Errorf("%s: %s\nwant %s: %s\nsenders %+v, notes %q", got.Result, got.Words, tt.result, tt.words, got.Senders, got.Notes)
			}
		})
	}
}

// TestDNSTimeoutMakesResultUnclear checks that the answer is not definite if a failed lookup could have changed it.
func TestDNSTimeoutMakesResultUnclear(t *testing.T) {
	for question, words := range map[string]string{
		"silent.example":      "The mail servers for silent.example could not be determined from DNS. Try again, or look up the IP address of the sending server.",
		"news@silent.example": "The mail servers for news@silent.example could not be determined from DNS.",
		"<joe@far.example>: host mx.silent.example[198.51.100.99] said: 550 5.1.1 User unknown":                                                                      "This message was rejected by mx.silent.example. A DNS lookup failed, so it is unclear whether that is one of your servers.",
		"Dec 23 10:00:00 out postfix/smtp[9]: 4Xk1ZX0aBc: to=<joe@far.example>, relay=mx.silent.example[198.51.100.99]:25, delay=1, dsn=2.0.0, status=sent (250 ok)": "mx.silent.example accepted this message. A DNS lookup failed, so it is unclear whether that is one of your servers.",
		"<joe@silent.example>: 550 5.1.1 User unknown": "A DNS lookup failed, so it is unclear whether that is one of your servers.",
	} {
		if got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), question); got.Result != control.ResultUnclear || !strings.Contains(got.Words, words) {
			t.Errorf("%s\n%s: %s\nwant %s", question, got.Result, got.Words, words)
		}
	}
	accepted := &logsearch.Match{
		Time:   now.Add(-18 * time.Minute),
		Source: netip.MustParseAddr("198.51.100.7"),
		Kind:   maillog.Delivered,
	}
	if got := newTestService(t, logsearch.Result{Accepted: accepted}).Diagnose(t.Context(), "silent.example"); got.Result != control.ResultFree {
		t.Errorf("with accepted mail in the log: got %s: %s, want not blocked", got.Result, got.Words)
	}
}

func TestSPFMacrosMakeSenderListIncomplete(t *testing.T) {
	got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), "macro.example")
	if want := "Mail from macro.example is not blocked (1 server checked). DNS does not list all of its mail servers, so if mail is still missing, look up the IP address of the sending server."; got.Words != want {
		t.Errorf("%s: %s\nnotes %q", got.Result, got.Words, got.Notes)
	}
	found := logsearch.Result{Sources: []logsearch.Source{{Addr: netip.MustParseAddr("192.0.2.20"), LastSeen: now}}}
	if got := newTestService(t, found).Diagnose(t.Context(), "macro.example"); got.Result != control.ResultBlocked {
		t.Errorf("the macro may allow the blocked host: %s: %s", got.Result, got.Words)
	}
}

// TestResultUnclearBehindNAT checks that a host without own domains or a public address does not attribute a rejection
// to another site.
func TestResultUnclearBehindNAT(t *testing.T) {
	d := newTestService(t, logsearch.Result{})
	d.Site = Site{Hosts: []string{"mail"}, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.5")}}
	got := d.Diagnose(t.Context(), "<joe@ours.example>: host mx1.ours.example[203.0.113.5] said: 550 5.1.1 User unknown")
	if got.Result != control.ResultUnclear || !strings.Contains(got.Words, "own_domains") {
		t.Errorf("%s: %s", got.Result, got.Words)
	}
}

func TestDiagnoseReportsSenderDelayedByFlood(t *testing.T) {
	d := newTestService(t, logsearch.Result{})
	d.DelayReason = func(a netip.Addr) string {
		if a == netip.MustParseAddr("198.51.100.7") {
			return "may be delayed: flood mode has been active since 10:20"
		}
		return ""
	}
	got := d.Diagnose(t.Context(), "friend.example")
	if want := "Mail from friend.example is not blocked (1 server checked), but 198.51.100.7 may be delayed: flood mode has been active since 10:20. Its mail will arrive after a delay. To admit it immediately, run: mxshieldctl allow add 198.51.100.7 --for 1d"; got.Result != control.ResultRefused || got.Words != want {
		t.Errorf("%s: %s", got.Result, got.Words)
	}
}

// TestUnblockSupersedesEarlierRejection checks that only a rejection after an unblock affects the result.
func TestUnblockSupersedesEarlierRejection(t *testing.T) {
	at := func(minute int, k maillog.Kind) *logsearch.Match {
		return &logsearch.Match{
			Time:   now.Add(time.Duration(minute) * time.Minute),
			Source: netip.MustParseAddr("192.0.2.20"),
			Kind:   k,
		}
	}
	const unblockedSuffix = ": it was allowlisted at 10:30. Queued mail will arrive when the sending server retries, usually within an hour."
	for _, c := range []struct {
		question string
		logs     logsearch.Result
		result   control.AskResult
		words    string
	}{
		{"192.0.2.20", logsearch.Result{Rejected: at(-5, maillog.UnknownRecipient)}, control.ResultFree, "192.0.2.20 is not blocked" + unblockedSuffix},
		{"192.0.2.20", logsearch.Result{Rejected: at(-5, maillog.UnknownRecipient), Accepted: at(-9, maillog.Delivered)}, control.ResultFree, "192.0.2.20 is not blocked" + unblockedSuffix},
		{"partner.example", logsearch.Result{Rejected: at(-5, maillog.UnknownRecipient)}, control.ResultFree, "Mail from partner.example is not blocked (4 servers checked): 192.0.2.20 was allowlisted at 10:30."},
		{"192.0.2.20", logsearch.Result{Rejected: at(-5, maillog.UnknownRecipient), Accepted: at(2, maillog.Delivered)}, control.ResultFree, "192.0.2.20 is not blocked; its most recent message was accepted at 10:32."},
		{"192.0.2.20", logsearch.Result{Rejected: at(2, maillog.UnknownRecipient)}, control.ResultRefused, "but your mail server rejected its most recent message at 10:32: user unknown."},
	} {
		d := newTestService(t, c.logs)
		for _, e := range []block.Entry{{Kind: block.Clear, Until: now.Add(time.Hour)}, {Kind: block.Allow, Until: now.AddDate(0, 0, 30)}} {
			e.Prefix = netip.MustParsePrefix("192.0.2.20/32")
			if _, err := d.Blocklist.(fakeShield).Apply(e, now); err != nil {
				t.Fatal(err)
			}
		}
		if got := d.Diagnose(t.Context(), c.question); got.Result != c.result || !strings.Contains(got.Words, c.words) || got.LetIn.IsZero() == strings.Contains(got.Words, "was allowlisted") {
			t.Errorf("%s: %s\nwant %s: %s", got.Result, got.Words, c.result, c.words)
		}
	}
}

// TestTimeoutBounceMentionsEarlierBlock pastes a bounce from a sender that was blocked then and is not blocked now.
func TestTimeoutBounceMentionsEarlierBlock(t *testing.T) {
	d := newTestService(t, logsearch.Result{})
	d.Blocklist = shieldWithHistory{d.Blocklist.(fakeShield)}
	got := d.Diagnose(t.Context(), "<info@ours.example>: connect to mx1.ours.example[203.0.113.5]:25: Connection timed out\nFrom: news@friend.example")
	if want := "Your mail server did not respond at the time: 198.51.100.7 was blocked at 09:50. Current status: Mail from news@friend.example is not blocked (1 server checked). Any message that bounced must be sent again."; got.Words != want {
		t.Errorf("%s: %s", got.Result, got.Words)
	}
}

// shieldWithHistory is a fakeShield whose history shows a block 40 minutes ago for every prefix.
type shieldWithHistory struct{ fakeShield }

func (s shieldWithHistory) Why(p netip.Prefix) (control.Why, error) {
	return control.Why{
		Prefix:   p,
		Decision: s.Decide(p),
		History:  []control.Audit{{Time: s.now.Add(-40 * time.Minute), Who: "agent", Action: "block", Prefix: p}},
	}, nil
}

func TestDryRunAnswerDoesNotSuggestUnblock(t *testing.T) {
	d := newTestService(t, logsearch.Result{})
	d.PassReason = control.PassReason(false, true)
	if got := d.Diagnose(t.Context(), "partner.example"); !strings.Contains(got.Words, "would be BLOCKED") || !strings.HasSuffix(got.Words, "; this is a dry run, so no packets are dropped on this host.") || got.Passes != d.PassReason {
		t.Error(got.Words)
	}
}

// hangingResolver blocks until the context ends for names that contain "hang".
type hangingResolver struct{ zoneResolver }

func (h hangingResolver) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	if strings.Contains(name, "hang") {
		<-ctx.Done()
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout, Name: name, Type: qtype}
	}
	if ctx.Err() != nil {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout, Name: name, Type: qtype}
	}
	return h.zoneResolver.Lookup(ctx, name, qtype)
}

// TestHangingDNSLookupLeavesTimeToResolveSender checks that a domain with dead name servers does not use up the whole
// DNS timeout.
func TestHangingDNSLookupLeavesTimeToResolveSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestService(t, logsearch.Result{})
		d.Resolver = hangingResolver{newZoneResolver(t)}
		for _, question := range []string{
			"<joe@hang.example>: host mx1.ours.example[203.0.113.5] said: 550 5.1.1 User unknown\nCc: ann@hang2.example\nFrom: news@partner.example",
			"Neither ann@hang.example nor bob@hang2.example nor news@partner.example can reach us",
			"Our mails to joe@hang.example and from news@partner.example do not arrive",
		} {
			start := time.Now()
			got := d.Diagnose(t.Context(), question)
			if got.Result != control.ResultBlocked || time.Since(start) > dnsTimeout {
				t.Errorf("after %s: %s: %s, notes %q", time.Since(start), got.Result, got.Words, got.Notes)
			}
		}
	})
}

func TestOwnDomainDetectedDespiteSlowLogSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestService(t, logsearch.Result{})
		d.Resolver = hangingResolver{newZoneResolver(t)}
		d.SearchLogs = func(context.Context, logsearch.Query) logsearch.Result {
			time.Sleep(8 * time.Second)
			return logsearch.Result{}
		}
		if got := d.Diagnose(t.Context(), "info@hosted.example"); got.Result != control.ResultOwn {
			t.Errorf("%s: %s", got.Result, got.Words)
		}
	})
}

func TestDiagnosisMentionsALiftOnce(t *testing.T) {
	sender := netip.MustParsePrefix("192.0.2.20/32")
	accepted := &logsearch.Match{Time: now, Kind: maillog.Delivered}
	for _, logs := range []logsearch.Result{{}, {Accepted: accepted}} {
		service := newTestService(t, logs)
		lift := block.Entry{Prefix: sender, Kind: block.Clear, Cause: block.Dictionary, Hits: 1}
		if _, err := service.Blocklist.(fakeShield).Apply(lift, now); err != nil {
			t.Fatal(err)
		}

		for _, query := range []string{"192.0.2.20", "partner.example", "anna@partner.example"} {
			answer := service.Diagnose(t.Context(), query)
			got := answer.Words + " " + strings.Join(answer.Notes, " ")
			const want = "The block of 192.0.2.20 was lifted at 10:30 after it passed a trial."
			if strings.Count(got, want) != 1 {
				t.Errorf("Diagnose(%s) = %q, want it to contain %q once", query, got, want)
			}
		}
	}
}
