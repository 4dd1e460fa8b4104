package maillog

import (
	"bytes"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "rewrite the expected events in testdata")

// corpusRef is the reference time at which the test corpus is parsed.
var corpusRef = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

const corpusSeed = 42

// corpusTraps are the spamtraps that the corpus files use.
var corpusTraps = mustTraps("honeypot@example.org", "user+tag@example.org", "box-*@example.org", "@trap.example.net")

func mustTraps(list ...string) *Traps {
	t := new(Traps)
	for _, s := range list {
		if err := t.Add(s); err != nil {
			panic(err)
		}
	}
	return t
}

var corpora = []string{"testdata/headers.txt", "testdata/postfix.txt", "testdata/exim.txt", "testdata/opensmtpd.txt", "testdata/sendmail.txt", "testdata/courier.txt", "testdata/dovecot.txt", "testdata/hostile.txt"}

func describeEvent(e *Event, ok bool) string {
	if !ok {
		return "none"
	}
	s := fmt.Sprintf("%s %s %s", e.Kind, e.Source, e.Time.UTC().Format(time.RFC3339Nano))
	if e.Count != 1 {
		s += fmt.Sprintf(" count=%d", e.Count)
	}
	if e.Submission {
		s += " submission"
	}
	if e.WithMessage {
		s += " with-message"
	}
	if e.SameMessage {
		s += " same-message"
	}
	if e.Temporary {
		s += " temporary"
	}
	if e.AutomatedSender {
		s += " automatic"
	}
	if e.AfterAcceptedRecipient {
		s += " midway"
	}
	if e.RevokesDelivery {
		s += " undone"
	}
	if e.PasswordUnchecked {
		s += " untried"
	}
	if e.User != 0 {
		s += fmt.Sprintf(" user=%016x", e.User)
	}
	if e.Sender != 0 {
		s += fmt.Sprintf(" sender=%08x", e.Sender)
	}
	if e.Login != nil {
		s += fmt.Sprintf(" login=%q", e.Login)
	}
	if e.DNSBLZone != nil {
		s += fmt.Sprintf(" list=%s", e.DNSBLZone)
		if e.DNSBLFailed {
			s += " failed"
		}
	}
	if e.FromPostscreen && e.Kind == DNSBLReject && e.DNSBLZone == nil {
		s += " rank"
	}
	return s
}

const expectPrefix = "\t= "

// readCorpus returns the log lines of a corpus file, without comments and expectations.
func readCorpus(t testing.TB, file string) [][]byte {
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var lines [][]byte
	for _, l := range bytes.Split(b, []byte("\n")) {
		if len(l) > 0 && l[0] != '#' && !bytes.HasPrefix(l, []byte(expectPrefix)) {
			lines = append(lines, l)
		}
	}
	return lines
}

func TestCorpusLinesYieldExpectedEvents(t *testing.T) {
	for _, file := range corpora {
		t.Run(file, func(t *testing.T) {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			p := New(Options{Seed: corpusSeed, Traps: corpusTraps})
			var out []string
			got := ""
			raw := ""
			cases := 0
			for i, l := range strings.Split(strings.TrimSuffix(string(b), "\n"), "\n") {
				if want, ok := strings.CutPrefix(l, expectPrefix); ok {
					if !*update && want != got {
						t.Errorf("%s:%d:\nline %s\nwant %s\ngot  %s", file, i+1, raw, want, got)
					}
					got = ""
					continue
				}
				if got != "" && !*update {
					t.Errorf("%s:%d: no expectation for %s", file, i+1, raw)
				}
				got = ""
				out = append(out, l)
				if l == "" || l[0] == '#' {
					continue
				}
				var e Event
				ok := p.Parse([]byte(l), corpusRef, &e)
				raw, got = l, describeEvent(&e, ok)
				out = append(out, expectPrefix+got)
				cases++
				if ok && e.Source == netip.MustParseAddr("198.51.100.9") {
					t.Errorf("%s:%d: event has the forged address: %s", file, i+1, l)
				}
				if ok && bytes.Contains(e.DNSBLZone, []byte("evil")) {
					t.Errorf("%s:%d: event has a forged DNSBL zone: %s", file, i+1, l)
				}
			}
			if cases < 20 {
				t.Errorf("only %d lines", cases)
			}
			if *update {
				if err := os.WriteFile(file, []byte(strings.Join(out, "\n")+"\n"), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// TestTruncatedLinesDoNotPanic parses prefixes and suffixes of every corpus line.
func TestTruncatedLinesDoNotPanic(t *testing.T) {
	p := New(Options{Seed: corpusSeed, MaxPending: 64, Traps: corpusTraps, Recipients: true, Outgoing: true})
	var e Event
	for _, file := range corpora {
		for _, l := range readCorpus(t, file) {
			l = l[:min(len(l), 300)]
			for i := range l {
				p.Parse(l[:i], corpusRef, &e)
				if i < 60 {
					p.Parse(l[i:], corpusRef, &e)
				}
			}
		}
	}
}

// TestParseSkipsLeadingNULBytes covers the NUL bytes that a power failure can leave in a log file.
func TestParseSkipsLeadingNULBytes(t *testing.T) {
	const line = "Mar  2 10:00:00 mx1 postfix/smtpd[1]: connect from mail.example.net[192.0.2.1]"
	for zeros, want := range map[string]bool{"\x00": true, strings.Repeat("\x00", 5000): true, "\x00x": false, "\x00\xef\xbb\xbf\x00": false} {
		var e Event
		if got := New(Options{}).Parse([]byte(zeros+line), corpusRef, &e); got != want {
			t.Errorf("Parse after a prefix of %d bytes = %v", len(zeros), got)
		}
	}
	if New(Options{}).Parse(make([]byte, 100), corpusRef, new(Event)) {
		t.Error("a line of NUL bytes yielded an event")
	}
}

func TestSyslogTimestampYearIsInferred(t *testing.T) {
	berlin := time.FixedZone("CET", 3600)
	for _, c := range []struct{ timestamp, ref, want string }{
		{"Dec 31 23:59:58", "2026-01-01T00:00:02+01:00", "2025-12-31T23:59:58+01:00"},
		{"Jan  1 00:00:05", "2025-12-31T23:59:58+01:00", "2026-01-01T00:00:05+01:00"},
		{"Jan  1 00:00:05", "2026-12-31T00:00:04+01:00", "2026-01-01T00:00:05+01:00"},
		{"Jun  1 00:00:05", "2026-05-01T00:00:00+01:00", "2025-06-01T00:00:05+01:00"},
		{"Feb 29 12:00:00", "2026-05-01T00:00:00+01:00", "2024-02-29T12:00:00+01:00"},
		{"Feb 29 12:00:00", "2024-02-29T13:00:00+01:00", "2024-02-29T12:00:00+01:00"},
	} {
		p := New(Options{})
		ref, err := time.Parse(time.RFC3339, c.ref)
		if err != nil {
			t.Fatal(err)
		}
		line := []byte(c.timestamp + " mx postfix/smtpd[1]: connect from a[192.0.2.1]")
		var e Event
		for range 2 { // the second iteration uses the cache
			if !p.Parse(line, ref.In(berlin), &e) || e.Time.Format(time.RFC3339) != c.want {
				t.Errorf("%s read at %s: %v, want %s", c.timestamp, c.ref, e.Time, c.want)
			}
		}
	}
	// The cache must not reuse the inferred year when the reference time is a year later.
	p := New(Options{})
	line := []byte("Mar  2 10:00:00 mx postfix/smtpd[1]: connect from a[192.0.2.1]")
	var e Event
	for y := 2026; y < 2030; y++ {
		p.Parse(line, corpusRef.AddDate(y-2026, 0, 0), &e)
		if e.Time.Year() != y {
			t.Errorf("read in %d: %v", y, e.Time)
		}
	}
}

func TestUserHashIgnoresCaseAndDependsOnSeed(t *testing.T) {
	p := New(Options{Seed: 1})
	q := New(Options{Seed: 2})
	if p.userHash([]byte("Alice")) != p.userHash([]byte("aLICE")) || p.userHash([]byte("alice")) == p.userHash([]byte("alicf")) ||
		p.userHash([]byte("alice")) == q.userHash([]byte("alice")) || p.userHash(nil) != 0 {
		t.Error("userHash must ignore case, depend on the name and seed, and be 0 for no name")
	}
}
