package replay

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// sampleLog returns a log with an attacker that has 14 unknown recipients and one accepted message, a legitimate sender
// with a typo, an allowlisted source, and a source rejected because of a DNSBL.
func sampleLog() string {
	var b strings.Builder
	at := time.Date(2025, 12, 31, 23, 59, 50, 0, time.UTC)
	line := func(format string, args ...any) {
		fmt.Fprintf(&b, "%s mx1 postfix/%s\n", at.Format(time.Stamp), fmt.Sprintf(format, args...))
		at = at.Add(time.Second)
	}
	names := 0 // each attempt uses a new recipient, because repeats count once
	reject := func(a string) {
		names++
		line("smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x%d@example.org> proto=ESMTP helo=<h>", a, names, names)
	}
	accept := func(q, a string) {
		line("smtpd[7]: %s: client=unknown[%s]", q, a)
		line("qmgr[8]: %s: from=<s@example.net>, size=300, nrcpt=1 (queue active)", q)
	}
	accept("4A0000000001", "203.0.113.10")
	reject("203.0.113.10")
	for i := range 14 {
		reject("198.18.0.1")
		reject("198.18.8.8")
		if i < 4 {
			line("smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.2]: 554 5.7.1 Service unavailable; Client host [198.18.0.2] blocked using zen.example; from=<s@example.net> to=<user1@example.org> proto=ESMTP helo=<h>")
			line("smtpd[7]: disconnect from unknown[198.18.0.2]")
		}
	}
	accept("4A0000000002", "198.18.0.1")
	return b.String()
}

func runReplay(t *testing.T, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	t.Setenv("TZ", "UTC")
	dir := t.TempDir()
	t.Setenv("PATH", dir) // hide any installed Postfix
	conf := filepath.Join(dir, "conf.yaml")
	if err := os.WriteFile(conf, []byte("allow: [198.18.8.0/24]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	log := filepath.Join(dir, "mail.log")
	if err := os.WriteFile(log, []byte(sampleLog()), 0o600); err != nil {
		t.Fatal(err)
	}
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	if _, err := w.Write([]byte(sampleLog())); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(log+".gz", z.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	mtime := time.Date(2026, 1, 1, 0, 5, 0, 0, time.UTC)
	for _, p := range []string{log, log + ".gz"} {
		if err := os.Chtimes(p, mtime, mtime); err != nil {
			t.Fatal(err)
		}
	}
	for i, a := range args {
		args[i] = strings.ReplaceAll(a, "LOG", log)
	}
	var out, errs bytes.Buffer
	code = runProgram(context.Background(), append([]string{"mxshield-agent", "--config", conf, "replay", "--no-dns"}, args...), &out, &errs)
	return out.String(), errs.String(), code
}

func TestReplayReportsBlocksAndExemptions(t *testing.T) {
	first := ""
	for _, form := range [][]string{{"-o", "json", "LOG"}, {"-o", "json", "LOG.gz"}} {
		out, errs, code := runReplay(t, form...)
		if code != 0 || errs != "" {
			t.Fatalf("%v: exit %d, %s", form, code, errs)
		}
		lines := strings.Split(strings.TrimSpace(out), "\n")
		if len(lines) != 2 || !strings.Contains(lines[0], `"prefix":"198.18.0.1/32","cause":"dictionary","scope":"mx"`) ||
			strings.Contains(lines[0], `"offences_later":0`) || !strings.Contains(lines[0], `,"accepted":1,"authenticated":0,"logins":0,"accepted_while_blocked":1`) || !strings.Contains(lines[1], `"blocks":1,"blocks_with_accepted_mail":1,"never_blocked":1,`) ||
			!strings.Contains(lines[1], `"blocks_if_listed":{"zen.example":1},"spared":[{"source":"198.18.8.8/32","gate":"never","by":"allowlist entry in config line 1",`) {
			t.Errorf("%v:\n%s", form, out)
		}
		switch {
		case form[len(form)-1] == "LOG" && first == "":
			first = lines[0]
			if !strings.Contains(first, `"first":"2025-12-31T23:59:53Z"`) || !strings.Contains(first, `"at":"2026-01-01T00:00`) {
				t.Errorf("wrong year inferred for a timestamp: %s", first)
			}
		case form[len(form)-1] == "LOG.gz" && lines[0] != first:
			t.Errorf("the compressed log gives\n%s, want\n%s", lines[0], first)
		}
	}
	out, _, _ := runReplay(t, "-o", "json", "--year", "2024", "LOG")
	if !strings.Contains(out, `"at":"2025-01-01T00:00:19Z","first":"2024-12-31T`) {
		t.Errorf("--year 2024:\n%s", out)
	}
	out, _, _ = runReplay(t, "LOG")
	if !strings.Contains(out, "198.18.0.1  dictionary  25  ") || !strings.Contains(out, "Result: 1 block (1 with accepted mail, 0 with logins), 1 exempt client\n") || !strings.Contains(out, "198.18.8.8: allowlist entry in config line 1 (") ||
		!strings.Contains(out, "\nmxshield would have blocked 1 IP address in 1 minute of logs. This client also had accepted mail or successful logins, so check whether it is legitimate: 198.18.0.1 (1 message). "+
			"Your mail server rejected 1 more IP address as listed on zen.example; mxshield would block it if the DNSBL confirms the listing.\n") {
		t.Errorf("%s", out)
	}
	out, _, _ = runReplay(t, "--trust-lists", "LOG")
	if !strings.Contains(out, "198.18.0.2  dnsbl") {
		t.Errorf("%s", out)
	}
}

func TestEventsFlagPrintsParsedEvents(t *testing.T) {
	out, _, code := runReplay(t, "--events", "-o", "json", "LOG")
	lines := strings.Split(strings.TrimSpace(out), "\n")
	if code != 0 || lines[0] != `{"line":2,"source":"203.0.113.10","event":"delivered"}` || lines[1] != `{"line":3,"source":"203.0.113.10","event":"unknown_recipient"}` {
		t.Errorf("exit %d\n%s", code, out)
	}
	if out, errs, code := runReplay(t, "--events", "--mta", "exim", "LOG"); out != "" || code != 0 || !strings.Contains(errs, "note: no mail events found in 41 lines") {
		t.Errorf("a Postfix log read as Exim's: exit %d, %s\n%s", code, errs, out)
	}
	if out, _, _ := runReplay(t, "--events", "LOG", "LOG.gz"); !strings.Contains(out, `mail.log.gz" 3 203.0.113.10 unknown_recipient 1`) {
		t.Errorf("%s", out)
	}
}

func TestReplayRejectsInvalidArguments(t *testing.T) {
	for _, c := range []struct {
		args        []string
		code        int
		wantMessage string
	}{
		{[]string{"-o", "xml", "LOG"}, 2, "xml"}, {[]string{"--year", "7", "LOG"}, 2, "out of range"},
		{[]string{"--mta", "qmail", "LOG"}, 2, "qmail"},
		{[]string{"LOG.none"}, 1, "no such file"}, {[]string{"/"}, 1, "directory"}, {[]string{"--frob"}, 2, "frob"},
	} {
		if _, errs, code := runReplay(t, c.args...); code != c.code || !strings.Contains(errs, c.wantMessage) {
			t.Errorf("%q: exit %d, %q", c.args, code, errs)
		}
	}
}

// TestReplayContinuesAfterOverlongLine checks that the line after a 10 MB line is read.
func TestReplayContinuesAfterOverlongLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	line, _, _ := strings.Cut(sampleLog(), "\n")
	if err := os.WriteFile(path, []byte(strings.Repeat("x", 10<<20)+"\n"+strings.Replace(line, "4A0000000001: client=", "connect from ", 1)+"\nno newline"), 0o600); err != nil {
		t.Fatal(err)
	}
	out, _, code := runReplay(t, "--events", path)
	if code != 0 || !strings.HasPrefix(out, "2 203.0.113.10 connect") {
		t.Errorf("exit %d, %q", code, out)
	}
}

// TestSkippingNoOpEventsKeepsResult checks the optimization in handleLine, including with out-of-order timestamps and
// with a config that scores connects. Trials are off in that case, because they depend on the latest time of all events.
func TestSkippingNoOpEventsKeepsResult(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: long")
	}
	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	l, err := traffic.New(traffic.Options{Seed: seed, Lines: 20_000})
	if err != nil {
		t.Fatal(err)
	}
	ordered := strings.Join(l.Lines, "\n")
	for range len(l.Lines) / 3 {
		i := rnd.IntN(len(l.Lines))
		j := min(i+rnd.IntN(3000), len(l.Lines)-1)
		l.Lines[i], l.Lines[j] = l.Lines[j], l.Lines[i]
	}
	for _, connect := range []float64{0, 1} {
		cfg := config.Default()
		text := ordered
		if connect > 0 {
			cfg.Block.Probation = config.ProbationOff
			text = strings.Join(l.Lines, "\n")
		}
		cfg.Weights[maillog.Connect] = connect
		var last string
		for _, all := range []bool{true, false} {
			var out bytes.Buffer
			r := newReplay(cfg, options{files: []string{"-"}, json: true}, strings.NewReader(text), &out, io.Discard)
			if r.skipKinds[maillog.Connect] != (connect == 0) || !r.skipKinds[maillog.Disconnect] || r.skipKinds[maillog.Delivered] {
				t.Fatalf("weight %v: %v", connect, r.skipKinds)
			}
			if all {
				r.skipKinds = [maillog.NumKinds]bool{}
			}
			if err := r.run(t.Context()); err != nil {
				t.Fatal(err)
			}
			got, _, _ := strings.Cut(out.String(), `,"seconds":`)
			// A warning is dated by the newest event so far, which in a shuffled log may be a skipped one.
			got = regexp.MustCompile(`,"since":"[^"]*"`).ReplaceAllString(got, "")
			if len(r.blocks) == 0 || !all && got != last {
				t.Fatalf("weight %v, %d blocks: with skipped events got\n%s\nwant\n%s", connect, len(r.blocks), got, last)
			}
			last = got
		}
	}
}

// TestDiscardedMessageIsNotCountedAsAccepted checks that a Sendmail milter discard cancels the acceptance, although its
// event kind is normally skipped.
func TestDiscardedMessageIsNotCountedAsAccepted(t *testing.T) {
	var lines []string
	say := func(i int, format string, a ...any) {
		lines = append(lines, fmt.Sprintf("2026-03-02T%02d:%02d:00Z mx1 sm-mta[7]: 622A%06d012345: ", 10+i/60, i%60, i)+fmt.Sprintf(format, a...))
	}
	for i := range 60 {
		say(i, "from=<s@example.com>, size=25, class=0, nrcpts=1, msgid=<%d@example.com>, proto=ESMTP, daemon=MTA-v4, relay=[198.18.0.1]", i)
		say(i, "Milter: data, discard")
	}
	for i := range 20 {
		say(60, "ruleset=check_rcpt, arg1=<x%d@example.org>, relay=[198.18.0.1], reject=550 5.1.1 <x%d@example.org>... User unknown", i, i)
	}
	for i := range 5 {
		say(61+i, "from=<s@example.com>, size=25, class=0, nrcpts=1, msgid=<%d@example.com>, proto=ESMTP, daemon=MTA-v4, relay=[198.18.0.1]", i)
		say(61+i, "Milter: data, discard")
	}
	r := replayLines(t, lines)
	if len(r.blocks) != 1 || r.blocks[0].LaterOffences != 10 || r.blocks[0].Accepted != 0 || r.blocks[0].AcceptedWhileBlocked != 0 {
		t.Errorf("%d blocks: %+v", len(r.blocks), r.blocks)
	}
}

func TestAppendJSONMatchesEncodingJSON(t *testing.T) {
	at := time.Date(2026, 3, 2, 10, 0, 0, 123456000, time.UTC)
	missing := []string{missingPTRLookup, missingMXLookup}
	for _, after := range []float64{0, 1, 0.000001, 1e-9, 5e-7, 41.123456, 1e6, 86399.999999, 3e9} {
		for _, evidence := range []string{"", "10 unknown recipients, 0 accepted, in 41 s", "3 failed logins (about 3 names), 0 accepted; on other nodes 20 points, 1 accepted", `a "b" \ <c> & é` + "\x01\x7f\xff"} {
			b := simulatedBlock{
				Prefix:               netip.MustParsePrefix("2001:db8::/64"),
				Cause:                block.Dictionary,
				Scope:                block.ScopeMX,
				BlockedAt:            at,
				FirstOffence:         at.Truncate(time.Second),
				SecondsToBlock:       after,
				Until:                at.Add(72 * time.Hour).Truncate(time.Second),
				Evidence:             evidence,
				LaterOffences:        3,
				Rules:                "relay 7x",
				usageCounts:          usageCounts{5, 2, 4},
				AcceptedWhileBlocked: 1,
				LoginsWhileBlocked:   6,
				MissingLookups:       missing[:len(evidence)%3],
			}
			want, err := json.Marshal(b)
			if err != nil {
				t.Fatal(err)
			}
			if got := b.appendJSON(nil); string(got) != string(want)+"\n" {
				t.Errorf("got  %swant %s", got, want)
			}
		}
	}
}

func TestBlockIndexMatchesLinearSearch(t *testing.T) {
	r := newReplay(config.Default(), options{json: true}, nil, io.Discard, io.Discard)
	for i, text := range []string{"198.18.0.7/32", "198.18.1.0/24", "2001:db8::/64", "2001:db8:1:200::/56", "2001:db8:2::/48", "0.0.0.0/24", "255.255.255.0/24"} {
		p := netip.MustParsePrefix(text)
		r.blocks = append(r.blocks, &simulatedBlock{Prefix: p, LaterOffences: i, isNetwork: i%2 == 1 || i > 2})
		r.indexBlock(r.blocks[i])
	}
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 2))
	found := map[*simulatedBlock]int{}
	for range 200_000 {
		a := netip.AddrFrom4([4]byte{byte(198 * rnd.IntN(2)), byte(18 * rnd.IntN(2)), byte(rnd.IntN(3)), byte(rnd.IntN(256))})
		switch rnd.IntN(3) {
		case 0:
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 5: byte(rnd.IntN(4)), 6: byte(rnd.IntN(4)), 7: byte(rnd.IntN(2)), 15: byte(rnd.IntN(256))})
		case 1:
			a = netip.AddrFrom4([4]byte{255, 255, byte(254 + rnd.IntN(2)), byte(rnd.IntN(256))})
		}
		var want *simulatedBlock
		for _, b := range r.blocks {
			if b.Prefix.Contains(a) {
				want = b
			}
		}
		if got := r.narrowestBlock(a); got != want {
			t.Fatalf("%v: %+v, want %+v", a, got, want)
		}
		found[want]++
	}
	if len(found) != len(r.blocks)+1 {
		t.Errorf("the random addresses covered only %d cases", len(found))
	}
}
