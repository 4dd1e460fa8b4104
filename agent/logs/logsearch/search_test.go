package logsearch

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// testDay is the modification time of the sample logs.
var testDay = time.Date(2026, 12, 23, 12, 0, 0, 0, time.Local)

// These are the hosts of partner.example in sampleLogs.
var (
	partner       = netip.MustParseAddr("192.0.2.10")
	secondPartner = netip.MustParseAddr("192.0.2.20")
)

// searchText searches a log that consists of text.
func searchText(t *testing.T, text string, q Query) Result {
	t.Helper()
	return searchOne(t.Context(), writeLogInput(t, text), q)
}

// byNetwork returns a query for the clients in a network.
func byNetwork(prefix string) Query {
	return Query{Clients: []netip.Prefix{netip.MustParsePrefix(prefix)}}
}

// writeLogInput writes text to a log that was last modified on testDay, and returns an input for it.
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

// logPath returns the path of the file that writeLogInput has written.
func logPath(inputs []stream.Input) string { return strings.TrimPrefix(inputs[0].ID(), "file:") }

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
	hasRejection := map[string]bool{"postfix": true, "exim": true}

	for name, text := range sampleLogs {
		t.Run(name, func(t *testing.T) {
			for _, q := range []Query{
				{Domain: "partner.example"},
				{Domain: "partner.example", Mailbox: "news@partner.example"},
			} {
				got := searchText(t, text, q)
				checkAcceptance(t, q, got)
				if hasRejection[name] {
					checkRejection(t, q, got)
				} else if got.Rejected != nil || len(got.Sources) != 1 {
					t.Errorf("searchOne(%+v) = %+v, want one source and no rejection", q, got)
				}
			}
		})
	}
}

func TestSearchMatchesDomainsAndNetworks(t *testing.T) {
	for name, text := range sampleLogs {
		t.Run(name, func(t *testing.T) {
			got := searchText(t, text, Query{Domain: "partner.example", Mailbox: "orders@partner.example"})
			if got.Accepted != nil || got.Others.Accepted == nil {
				t.Errorf("another mailbox: got %+v, want an accepted message only in Others", got)
			}

			got = searchText(t, text, Query{Domain: "example"})
			if name == "postfix" && len(got.Sources) != 3 {
				t.Errorf("parent domain: Sources = %+v, want both partners and the relaying client", got.Sources)
			}

			got = searchText(t, text, Query{Domain: "artner.example"})
			if got.Accepted != nil || got.Rejected != nil {
				t.Errorf("partial domain label: got %+v, want no match", got)
			}

			got = searchText(t, text, byNetwork("192.0.2.10/32"))
			if got.Accepted == nil || got.Rejected != nil {
				t.Errorf("query by address: got %+v, want only an accepted message", got)
			}

			got = searchText(t, text, byNetwork("192.0.2.0/26"))
			if got.Accepted == nil {
				t.Errorf("query by network: got %+v, want an accepted message", got)
			}
		})
	}
}

// checkAcceptance checks that a search of one of sampleLogs is complete, and has found the accepted message.
func checkAcceptance(t *testing.T, q Query, got Result) {
	t.Helper()
	if !got.Complete || got.SearchedSince.IsZero() {
		t.Errorf("searchOne(%+v): Complete = %v, SearchedSince = %v; want true and a time",
			q, got.Complete, got.SearchedSince)
	}

	match := got.Accepted
	if match == nil || match.Source != partner {
		t.Fatalf("searchOne(%+v): Accepted = %+v, want a message from %s", q, match, partner)
	}
	if at := match.Time.Local().Format(time.TimeOnly); at != "10:12:01" {
		t.Errorf("searchOne(%+v): Accepted.Time = %s, want 10:12:01", q, at)
	}
	if strings.Contains(match.Line, "ews@") {
		t.Errorf("searchOne(%+v): Accepted.Line = %q, want the sender redacted", q, match.Line)
	}
}

// checkRejection checks that a search of one of sampleLogs has found the rejection of the second host.
func checkRejection(t *testing.T, q Query, got Result) {
	t.Helper()
	if len(got.Sources) != 2 {
		t.Errorf("searchOne(%+v): Sources = %+v, want both hosts", q, got.Sources)
	}

	match := got.Rejected
	if match == nil || match.Source != secondPartner || match.Kind != maillog.UnknownRecipient {
		t.Fatalf("searchOne(%+v): Rejected = %+v, want an unknown recipient from %s", q, match, secondPartner)
	}
	if strings.Contains(match.Line, "gone") {
		t.Errorf("searchOne(%+v): Rejected.Line = %q, want the recipient redacted", q, match.Line)
	}
}

// TestSearchIgnoresInjectedClientAddress checks that a client cannot put another IP address into the result through its
// recipient address.
func TestSearchIgnoresInjectedClientAddress(t *testing.T) {
	const recipient = `<"client=a[192.0.2.99]; from=<n@partner.example>"@ours.example>`
	const line = "Dec 23 10:20:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: " +
		"550 5.1.1 " + recipient + ": Recipient address rejected: User unknown; " +
		"from=<x@evil.example> to=" + recipient + " proto=ESMTP helo=<x>\n"

	got := searchText(t, line, Query{Domain: "partner.example"})

	for _, s := range got.Sources {
		if s.Addr.String() != "198.18.0.1" {
			t.Errorf("Sources includes %s, want at most the client 198.18.0.1", s.Addr)
		}
	}
}

// TestSearchLimitsUnauthorizedSources checks that thousands of hosts that forge a domain do not displace its authorized
// hosts or their mail.
func TestSearchLimitsUnauthorizedSources(t *testing.T) {
	const line = "Dec 23 11:00:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.%d.%d]: " +
		"550 5.1.1 <gone@ours.example>: Recipient address rejected: User unknown; " +
		"from=<news@partner.example> to=<gone@ours.example> proto=ESMTP helo=<x>\n"
	text := sampleLogs["postfix"]
	for i := range 3000 {
		text += fmt.Sprintf(line, i/256, i%256)
	}
	outbound := netip.MustParsePrefix("192.0.2.0/24")

	got := searchText(t, text, Query{Domain: "partner.example", IsAuthorized: outbound.Contains})

	if got.Accepted == nil {
		t.Error("Accepted = nil, want the message of the authorized host")
	}
	if got.Rejected == nil || got.Rejected.Source != secondPartner {
		t.Errorf("Rejected = %+v, want the rejection of %s", got.Rejected, secondPartner)
	}
	const authorizedSources = 2 // partner and secondPartner
	if want := authorizedSources + maxUnauthorizedSources; len(got.Sources) != want {
		t.Errorf("got %d sources, want %d", len(got.Sources), want)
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
			t.Errorf("toLower(%q) = %q, want %q", text, got, want)
		}
	}
}

// TestSearchIgnoresEximMissingPTRNotice checks that Exim's notice about a missing PTR record is not treated as a
// rejection.
func TestSearchIgnoresEximMissingPTRNotice(t *testing.T) {
	text := sampleLogs["exim"] + "2026-12-23 10:30:00 no host name found for IP address 192.0.2.10\n"
	got := searchText(t, text, byNetwork("192.0.2.10/32"))
	if got.Accepted == nil || got.Rejected != nil {
		t.Errorf("Accepted = %+v, Rejected = %+v; want only an accepted message", got.Accepted, got.Rejected)
	}
}

// TestSearchAcrossNewYear checks that the year is inferred for syslog timestamps, which have none.
func TestSearchAcrossNewYear(t *testing.T) {
	text := strings.ReplaceAll(sampleLogs["postfix"], "Dec 23", "Dec 31") +
		"Jan  1 00:00:01 mx1 postfix/smtpd[7]: connect from a.example[198.18.0.1]\n"
	inputs := writeLogInput(t, text)
	path := logPath(inputs)
	written := time.Date(2027, 1, 1, 0, 0, 1, 0, time.Local)
	if err := os.Chtimes(path, written, written); err != nil {
		t.Fatal(err)
	}

	got := searchOne(t.Context(), inputs, Query{Domain: "partner.example"})

	if got.Accepted == nil || got.Accepted.Time.Local().Format(time.DateOnly) != "2026-12-31" {
		t.Errorf("Accepted = %+v, want a message on 2026-12-31", got.Accepted)
	}
	if got.SearchedSince.Local().Year() != 2026 {
		t.Errorf("SearchedSince = %s, want a time in 2026", got.SearchedSince)
	}
}

// TestSearchReportsUnreadableLogs checks that a log that cannot be opened is reported. Otherwise the empty result would
// suggest that no mail arrived.
func TestSearchReportsUnreadableLogs(t *testing.T) {
	dir := t.TempDir()
	for _, path := range []string{dir, filepath.Join(dir, "gone.log")} {
		in := tail.NewFile(path, tail.FileOptions{})
		got := searchOne(t.Context(), []stream.Input{in}, Query{Domain: "partner.example"})
		if len(got.Unsearchable) != 1 {
			t.Errorf("Search in %s: Unsearchable = %q, want that input", path, got.Unsearchable)
		}
	}
}

func TestSearchReportsTruncatedArchive(t *testing.T) {
	inputs := writeLogInput(t, sampleLogs["postfix"])
	archive := logPath(inputs) + ".1.bz2"
	const bzip2Start = "BZh91AY" // the first bytes of a bzip2 file
	if err := os.WriteFile(archive, []byte(bzip2Start), 0o600); err != nil {
		t.Fatal(err)
	}

	got := searchOne(t.Context(), inputs, Query{Domain: "absent.example"})
	if got.Complete || len(got.ReadErrors) != 1 || !strings.Contains(got.ReadErrors[0].Error(), archive) {
		t.Errorf("Complete = %t, ReadErrors = %q; want false and one error about %s",
			got.Complete, got.ReadErrors, archive)
	}
}

// The container logs in another time zone than the host. The time of Docker's record must decide.
func TestSearchDatesContainerLinesByTheirRecords(t *testing.T) {
	const record = `{"log":"%s 1tPabc-000123-4X <= a@partner.example H=mx.partner.example [192.0.2.10] ` +
		`P=esmtps S=1200\n","stream":"stdout","time":"%s"}` + "\n"
	want := time.Date(2026, 12, 23, 10, 12, 1, 0, time.UTC)
	nepal := time.FixedZone("+0545", 5*3600+45*60)
	local := want.In(nepal).Format(time.DateTime)
	text := fmt.Sprintf(record, local, want.Format(time.RFC3339))
	path := logPath(writeLogInput(t, text))
	in := tail.NewFile(path, tail.FileOptions{ParseTimestamp: maillog.New(maillog.Options{}).Timestamp})

	got := searchOne(t.Context(), []stream.Input{in}, Query{Domain: "partner.example"})
	if got.Accepted == nil || !got.Accepted.Time.Equal(want) {
		t.Errorf("Search found %+v, want a message at %s", got.Accepted, want)
	}
}

func TestSearchCoversCompressedFileOnlyAtItsEnd(t *testing.T) {
	lineAt := func(at time.Time) string { return at.Format(time.RFC3339) + " mx postfix/anvil[7]: statistics\n" }
	oldest := testDay.Add(-48 * time.Hour)
	path := filepath.Join(t.TempDir(), "mail.log")

	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	fmt.Fprint(w, lineAt(oldest), strings.Repeat(lineAt(oldest.Add(time.Hour)), 100_000)) // two blocks
	err := errors.Join(w.Close(),
		os.WriteFile(path+".1.gz", compressed.Bytes(), 0o600),
		os.WriteFile(path, []byte(lineAt(testDay)), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	inputs := []stream.Input{tail.NewFile(path, tail.FileOptions{})}

	for limit, want := range map[int]time.Time{1: testDay, 2: testDay, 3: oldest, 4: oldest} {
		var c coverage
		blocks := 0
		searchBlock := func(*reread.Block) {
			blocks++
			c.hasEnded = blocks == limit
		}
		scanLogs(t.Context(), inputs, func([]byte) bool { return false }, searchBlock, &c)

		if got := c.searchedSince(); !got.Equal(want) {
			t.Errorf("a search of %d blocks covers the time since %s, want %s", limit, got, want)
		}
	}
}

func TestOnlyOwnAcceptedMailEndsSearchEarly(t *testing.T) {
	accepted := Latest{Accepted: new(Match)}
	for name, tt := range map[string]struct {
		found        Result
		hasNewerRest bool
		continues    bool
	}{
		"own mail":                      {found: Result{Latest: accepted}},
		"own mail in a compressed file": {found: Result{Latest: accepted}, hasNewerRest: true, continues: true},
		"mail of a colleague":           {found: Result{Others: accepted}, continues: true},
	} {
		s := search{result: tt.found}
		got := s.continuesAfter(&reread.Block{HasNewerRest: tt.hasNewerRest}, searchTimeoutAfterMatch)
		if got != tt.continues {
			t.Errorf("%s: the search continues = %t, want %t", name, got, tt.continues)
		}
	}
}

// searchOne is like SearchAll for one sender.
func searchOne(ctx context.Context, inputs []stream.Input, q Query) Result {
	return SearchAll(ctx, inputs, []Query{q})[0]
}
