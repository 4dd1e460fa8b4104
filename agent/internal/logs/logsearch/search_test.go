package logsearch

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/reread"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var testDay = time.Date(2026, 12, 23, 12, 0, 0, 0, time.Local)

func writeLogInput(t testing.TB, text string) []stream.Input {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mail.log")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, testDay, testDay); err != nil {
		t.Fatal(err)
	}
	return []stream.Input{tail.NewFile(path, tail.FileOptions{})}
}

// sampleLogs holds the same scenario in each MTA's format: 192.0.2.10 delivers a message from News@Partner.Example at
// 10:12, and 192.0.2.20 tries an unknown recipient at 10:20. In between, this host sends mail to partner.example, and
// another client tries to relay to that domain.
var sampleLogs = map[string]string{
	"postfix": `Dec 23 10:11:59 mx1 postfix/smtpd[7]: connect from mail.partner.example[192.0.2.10]
Dec 23 10:12:00 mx1 postfix/smtpd[7]: 4Xk1ZW2cJh: client=mail.partner.example[192.0.2.10]
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<News@Partner.Example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:12:01 mx1 postfix/smtpd[7]: disconnect from mail.partner.example[192.0.2.10]
Dec 23 10:15:00 mx1 postfix/smtp[9]: 4Xk1ZX0aBc: to=<info@partner.example>, relay=mail.partner.example[192.0.2.10]:25, delay=1, dsn=2.0.0, status=sent (250 ok)
Dec 23 10:16:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: 554 5.7.1 <a@partner.example>: Relay access denied; from=<x@other.example> to=<a@partner.example> proto=ESMTP helo=<partner.example>
Dec 23 10:20:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from mail2.partner.example[192.0.2.20]: 550 5.1.1 <gone@ours.example>: Recipient address rejected: User unknown in virtual mailbox table; from=<news@partner.example> to=<gone@ours.example> proto=ESMTP helo=<mail2.partner.example>
`,
	"exim": `2026-12-23 10:12:01 1tPabc-000123-4X <= News@Partner.Example H=mail.partner.example [192.0.2.10] P=esmtps S=1200 for joe@ours.example
2026-12-23 10:15:00 1tPabd-000124-4X => info@partner.example F=<joe@ours.example> R=dnslookup T=remote_smtp H=mail.partner.example [192.0.2.10] C="250 ok"
2026-12-23 10:16:00 H=(partner.example) [198.18.0.1] F=<x@other.example> rejected RCPT <a@partner.example>: relay not permitted
2026-12-23 10:20:00 H=mail2.partner.example [192.0.2.20] F=<news@partner.example> rejected RCPT <gone@ours.example>: Unrouteable address
`,
	"sendmail": `Dec 23 10:12:01 mx1 sm-mta[7]: 5BNACxyz000007: from=<News@Partner.Example>, size=1200, class=0, nrcpts=1, msgid=<1@partner.example>, proto=ESMTP, daemon=MTA, relay=mail.partner.example [192.0.2.10]
Dec 23 10:12:02 mx1 sm-mta[8]: 5BNACxyz000007: to=<joe@ours.example>, delay=00:00:01, xdelay=00:00:01, mailer=local, pri=31200, dsn=2.0.0, stat=Sent
`,
	"opensmtpd": `Dec 23 10:12:00 mx1 smtpd[7]: 1a2b3c4d5e6f7a8b smtp connected address=192.0.2.10 host=mail.partner.example
Dec 23 10:12:01 mx1 smtpd[7]: 1a2b3c4d5e6f7a8b smtp message msgid=0a1b2c3d size=1200 nrcpt=1 proto=ESMTP
Dec 23 10:12:01 mx1 smtpd[7]: 1a2b3c4d5e6f7a8b smtp envelope evpid=0a1b2c3d4e5f6a7b from=<News@Partner.Example> to=<joe@ours.example>
`,
}

func TestSearchFindsLastAcceptanceAndRejection(t *testing.T) {
	for name, text := range sampleLogs {
		t.Run(name, func(t *testing.T) {
			for _, q := range []Query{{Domain: "partner.example"}, {Domain: "partner.example", Mailbox: "news@partner.example"}} {
				got := Search(t.Context(), writeLogInput(t, text), q)
				a := got.Accepted
				r := got.Rejected
				if a == nil || a.Source.String() != "192.0.2.10" || a.Time.Local().Format("15:04:05") != "10:12:01" || strings.Contains(a.Line, "ews@") {
					t.Errorf("%+v: accepted %+v", q, a)
				}
				if strings.Contains(text, "10:20") {
					if r == nil || r.Source.String() != "192.0.2.20" || r.Kind != maillog.UnknownRecipient || strings.Contains(r.Line, "gone") {
						t.Errorf("%+v: rejected %+v", q, r)
					}
				} else if r != nil {
					t.Errorf("%+v: rejected %+v", q, r)
				}
				if !got.Complete || got.SearchedSince.IsZero() || len(got.Sources) != 1+strings.Count(text, "10:20") {
					t.Errorf("%+v: %+v", q, got)
				}
			}
			got := Search(t.Context(), writeLogInput(t, text), Query{Domain: "partner.example", Mailbox: "orders@partner.example"})
			if !got.FromOtherMailbox || got.Accepted == nil {
				t.Errorf("another mailbox: %+v", got)
			}
			if got := Search(t.Context(), writeLogInput(t, text), Query{Domain: "example"}); name == "postfix" && len(got.Sources) != 3 {
				t.Errorf("parent domain: %+v", got.Sources)
			}
			if got := Search(t.Context(), writeLogInput(t, text), Query{Domain: "artner.example"}); got.Accepted != nil || got.Rejected != nil {
				t.Errorf("partial domain label: %+v", got)
			}
			if got := Search(t.Context(), writeLogInput(t, text), Query{Clients: []netip.Prefix{netip.MustParsePrefix("192.0.2.10/32")}}); got.Accepted == nil || got.Rejected != nil {
				t.Errorf("query by address: %+v", got)
			}
			if got := Search(t.Context(), writeLogInput(t, text), Query{Clients: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/26")}}); got.Accepted == nil {
				t.Errorf("query by network: %+v", got)
			}
		})
	}
}

// TestSearchIgnoresInjectedClientAddress checks that a client cannot put another IP address into the result through its
// recipient address.
func TestSearchIgnoresInjectedClientAddress(t *testing.T) {
	got := Search(t.Context(), writeLogInput(t, `Dec 23 10:20:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: 550 5.1.1 <"client=a[192.0.2.99]; from=<n@partner.example>"@ours.example>: Recipient address rejected: User unknown; from=<x@evil.example> to=<"client=a[192.0.2.99]; from=<n@partner.example>"@ours.example> proto=ESMTP helo=<x>
`), Query{Domain: "partner.example"})
	for _, s := range got.Sources {
		if s.Addr.String() != "198.18.0.1" {
			t.Errorf("%+v", got.Sources)
		}
	}
}

// TestSearchLimitsUnauthorizedSources checks that thousands of hosts that forge a domain do not displace its authorized
// hosts or their mail.
func TestSearchLimitsUnauthorizedSources(t *testing.T) {
	text := sampleLogs["postfix"]
	for i := range 3000 {
		text += fmt.Sprintf("Dec 23 11:00:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.%d.%d]: 550 5.1.1 <gone@ours.example>: Recipient address rejected: User unknown; from=<news@partner.example> to=<gone@ours.example> proto=ESMTP helo=<x>\n", i>>8, i&255)
	}
	outbound := netip.MustParsePrefix("192.0.2.0/24")
	got := Search(t.Context(), writeLogInput(t, text), Query{Domain: "partner.example", IsAuthorized: outbound.Contains})
	if got.Accepted == nil || got.Rejected == nil || got.Rejected.Source.String() != "192.0.2.20" || len(got.Sources) != 2+maxUnauthorizedSources {
		t.Errorf("%+v, %d sources", got.Rejected, len(got.Sources))
	}
}

func TestToLowerConvertsOnlyASCIILetters(t *testing.T) {
	var all []byte
	for c := range 256 {
		all = append(all, byte(c))
	}
	for n := range 20 {
		text := all[n:]
		var want []byte
		for _, c := range text {
			if 'A' <= c && c <= 'Z' {
				c += 'a' - 'A'
			}
			want = append(want, c)
		}
		if got := new(search).toLower(text); string(got) != string(want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// TestSearchIgnoresEximMissingPTRNotice checks that Exim's notice about a missing PTR record is not treated as a
// rejection.
func TestSearchIgnoresEximMissingPTRNotice(t *testing.T) {
	got := Search(t.Context(), writeLogInput(t, sampleLogs["exim"]+"2026-12-23 10:30:00 no host name found for IP address 192.0.2.10\n"), Query{Clients: []netip.Prefix{netip.MustParsePrefix("192.0.2.10/32")}})
	if got.Accepted == nil || got.Rejected != nil {
		t.Errorf("rejected %+v", got.Rejected)
	}
}

// TestSearchAcrossNewYear checks that the year is inferred for syslog timestamps, which have none.
func TestSearchAcrossNewYear(t *testing.T) {
	inputs := writeLogInput(t, strings.ReplaceAll(sampleLogs["postfix"], "Dec 23", "Dec 31")+"Jan  1 00:00:01 mx1 postfix/smtpd[7]: connect from a.example[198.18.0.1]\n")
	path := strings.TrimPrefix(inputs[0].ID(), "file:")
	written := time.Date(2027, 1, 1, 0, 0, 1, 0, time.Local)
	if err := os.Chtimes(path, written, written); err != nil {
		t.Fatal(err)
	}
	got := Search(t.Context(), inputs, Query{Domain: "partner.example"})
	if got.Accepted == nil || got.Accepted.Time.Local().Format(time.DateOnly) != "2026-12-31" || got.SearchedSince.Local().Year() != 2026 {
		t.Errorf("accepted %+v, since %s", got.Accepted, got.SearchedSince)
	}
}

// TestSearchReportsUnreadableLogs checks that a log that cannot be opened is reported. Otherwise the empty result would
// suggest that no mail arrived.
func TestSearchReportsUnreadableLogs(t *testing.T) {
	dir := t.TempDir()
	for _, path := range []string{dir, filepath.Join(dir, "gone.log")} {
		got := Search(t.Context(), []stream.Input{tail.NewFile(path, tail.FileOptions{})}, Query{Domain: "partner.example"})
		if len(got.Unsearchable) != 1 {
			t.Errorf("%s: %+v", path, got)
		}
	}
}

func TestSearchReportsTruncatedArchive(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	archive := reread.LogFiles(inputs)[0] + ".1.bz2"
	if err := os.WriteFile(archive, []byte("BZh91AY"), 0o600); err != nil {
		t.Fatal(err)
	}
	got := Search(t.Context(), inputs, Query{Domain: "absent.example"})
	if got.Complete || len(got.ReadErrors) != 1 || !strings.Contains(got.ReadErrors[0].Error(), archive) {
		t.Errorf("Complete = %t, ReadErrors = %q; want false and one error about %s", got.Complete, got.ReadErrors, archive)
	}
}

func TestSearchDatesContainerLinesByTheirRecords(t *testing.T) {
	const record = `{"log":"%s 1tPabc-000123-4X <= a@partner.example H=mx.partner.example [192.0.2.10] P=esmtps S=1200\n","stream":"stdout","time":"%s"}` + "\n"
	want := time.Date(2026, 12, 23, 10, 12, 1, 0, time.UTC)
	local := want.In(time.FixedZone("", (5*60+45)*60)).Format(time.DateTime)
	path := reread.LogFiles(writeLogInput(t, fmt.Sprintf(record, local, want.Format(time.RFC3339))))[0]
	in := tail.NewFile(path, tail.FileOptions{ParseTimestamp: maillog.New(maillog.Options{}).Timestamp})

	got := Search(t.Context(), []stream.Input{in}, Query{Domain: "partner.example"})
	if got.Accepted == nil || !got.Accepted.Time.Equal(want) {
		t.Errorf("Search found %+v, want a message at %s", got.Accepted, want)
	}
}
