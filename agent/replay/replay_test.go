package replay

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/seeds"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// sampleLog returns a log of 41 lines, one a second, that begins ten seconds before the new year:
//
//   - 203.0.113.10 sends a message, and has one unknown recipient.
//   - 198.18.0.1 has 14 unknown recipients, and then an accepted message.
//   - 198.18.8.8, which runReplay allowlists, has 14 unknown recipients.
//   - 198.18.0.2 is rejected four times because of a DNSBL.
func sampleLog() string {
	var b strings.Builder
	at := time.Date(2025, 12, 31, 23, 59, 50, 0, time.UTC)
	line := func(format string, args ...any) {
		fmt.Fprintf(&b, "%s mx1 postfix/%s\n", at.Format(time.Stamp), fmt.Sprintf(format, args...))
		at = at.Add(time.Second)
	}
	names := 0 // each attempt uses a new recipient, because repeats count once
	reject := func(client string) {
		names++
		line("smtpd[7]: %s", unknownRecipientLine(client, fmt.Sprint("x", names)))
	}
	accept := func(queueID, client string) {
		line("smtpd[7]: %s: client=unknown[%s]", queueID, client)
		line("qmgr[8]: %s: from=<s@example.net>, size=300, nrcpt=1 (queue active)", queueID)
	}

	accept("4A0000000001", "203.0.113.10")
	reject("203.0.113.10")
	for i := range 14 {
		reject("198.18.0.1")
		reject("198.18.8.8")
		if i < 4 {
			line("smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.2]: 554 5.7.1 Service unavailable; " +
				"Client host [198.18.0.2] blocked using zen.example; " +
				"from=<s@example.net> to=<user1@example.org> proto=ESMTP helo=<h>")
			line("smtpd[7]: disconnect from unknown[198.18.0.2]")
		}
	}
	accept("4A0000000002", "198.18.0.1")
	return b.String()
}

// runReplay runs the command without DNS. In args, LOG stands for a file with sampleLog, and LOG.gz for a compressed
// copy.
func runReplay(t *testing.T, args ...string) commandResult {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("PATH", dir) // hide any installed Postfix
	configPath := filepath.Join(dir, "conf.yaml")
	writeFile(t, configPath, "allow: [198.18.8.0/24]\n")

	log := filepath.Join(dir, "mail.log")
	modTime := time.Date(2026, 1, 1, 0, 5, 0, 0, time.UTC)
	for path, content := range map[string]string{log: sampleLog(), log + ".gz": gzipped(t, sampleLog())} {
		writeFile(t, path, content)
		setModTime(t, path, modTime)
	}

	expanded := []string{"--no-dns"}
	for _, arg := range args {
		expanded = append(expanded, strings.ReplaceAll(arg, "LOG", log))
	}
	return runWithConfig(context.Background(), configPath, expanded...)
}

func TestReplayReportsBlocksAndExemptions(t *testing.T) {
	t.Run("JSON", func(t *testing.T) {
		var blocks []string
		for _, file := range []string{"LOG", "LOG.gz"} {
			result := runReplay(t, "-o", "json", file)
			result.wantExit(t, 0)
			if result.stderr != "" {
				t.Fatalf("replay of %s printed the notes %q, want none", file, result.stderr)
			}
			lines := strings.Split(strings.TrimSpace(result.stdout), "\n")
			if len(lines) != 2 {
				t.Fatalf("replay of %s printed\n%s\nwant one block and the summary", file, result.stdout)
			}

			block, summary := lines[0], lines[1]
			wantText(t, block,
				`"prefix":"198.18.0.1/32","cause":"dictionary","scope":"mx"`,
				`"at":"2026-01-01T00:00`,
				`"first":"2025-12-31T23:59:53Z"`,
				`,"accepted":1,"authenticated":0,"logins":0,"accepted_while_blocked":1`)
			wantNoText(t, block, `"offences_later":0`)
			wantText(t, summary,
				`"blocks":1,"blocks_with_accepted_mail":1,"never_blocked":1,`,
				`"blocks_if_listed":{"zen.example":1},`+
					`"spared":[{"source":"198.18.8.8/32","gate":"never","by":"allowlist entry in config line 1",`)
			blocks = append(blocks, block)
		}

		if blocks[1] != blocks[0] {
			t.Errorf("the compressed log gives\n%s\nwant\n%s", blocks[1], blocks[0])
		}
	})

	t.Run("year", func(t *testing.T) {
		result := runReplay(t, "-o", "json", "--year", "2024", "LOG")
		wantText(t, result.stdout, `"at":"2025-01-01T00:00:19Z","first":"2024-12-31T`)
	})

	t.Run("table", func(t *testing.T) {
		wantText(t, runReplay(t, "LOG").stdout,
			"198.18.0.1  dictionary  25  ",
			"198.18.8.8: allowlist entry in config line 1 (",
			"; is unclear, so check who operates it (in total: 14 unknown recipients, 1 message accepted)\n",
			"\nmxshield would have blocked 1 IP address in 1 minute of logs. "+
				"Check 1 client for which the evidence is unclear: "+
				"198.18.0.1 (14 unknown recipients, 1 message accepted). "+
				"Your mail server rejected 1 more IP address as listed on zen.example; "+
				"mxshield would block it if the DNSBL confirms the listing.\n")
	})

	t.Run("trusted DNSBLs", func(t *testing.T) {
		wantText(t, runReplay(t, "--trust-lists", "LOG").stdout, "198.18.0.2  dnsbl")
	})
}

func TestEventsFlagPrintsParsedEvents(t *testing.T) {
	result := runReplay(t, "--events", "-o", "json", "LOG")
	result.wantExit(t, 0)
	const want = `{"line":2,"source":"203.0.113.10","event":"delivered"}` + "\n" +
		`{"line":3,"source":"203.0.113.10","event":"unknown_recipient"}` + "\n"
	if !strings.HasPrefix(result.stdout, want) {
		t.Errorf("replay printed\n%s\nwant it to begin with\n%s", result.stdout, want)
	}

	// A Postfix log has no events for Exim's parser.
	result = runReplay(t, "--events", "--mta", "exim", "LOG")
	result.wantExit(t, 0)
	wantText(t, result.stderr, "note: no mail events found in 41 lines")
	if result.stdout != "" {
		t.Errorf("replay with --mta exim printed %q, want no events", result.stdout)
	}

	// With several files, each event names its file. The second one is a copy, whose lines are ignored.
	result = runReplay(t, "--events", "LOG", "LOG.gz")
	wantText(t, result.stdout, `mail.log" 3 203.0.113.10 unknown_recipient 1`)
}

func TestReplayRejectsInvalidArguments(t *testing.T) {
	for _, tt := range []struct {
		args        []string
		code        int
		wantMessage string
	}{
		{[]string{"-o", "xml", "LOG"}, usageExitCode, "xml"},
		{[]string{"--year", "7", "LOG"}, usageExitCode, "out of range"},
		{[]string{"--mta", "qmail", "LOG"}, usageExitCode, "qmail"},
		{[]string{"--frob"}, usageExitCode, "frob"},
		{[]string{"LOG.none"}, failureExitCode, "no such file"},
		{[]string{"/"}, failureExitCode, "directory"},
	} {
		result := runReplay(t, tt.args...)
		if result.code != tt.code || !strings.Contains(result.stderr, tt.wantMessage) {
			t.Errorf("replay %q exited with %d and printed %q, want %d and %q",
				tt.args, result.code, result.stderr, tt.code, tt.wantMessage)
		}
	}
}

// TestReplayContinuesAfterOverlongLine checks that the line after a 10 MB line is read.
func TestReplayContinuesAfterOverlongLine(t *testing.T) {
	overlong := strings.Repeat("x", 10<<20)
	const connect = "Dec 31 23:59:50 mx1 postfix/smtpd[7]: connect from unknown[203.0.113.10]"
	path := writeTempFile(t, "log", overlong+"\n"+connect+"\nno newline")

	result := runReplay(t, "--events", path)
	result.wantExit(t, 0)
	if want := "2 203.0.113.10 connect"; !strings.HasPrefix(result.stdout, want) {
		t.Errorf("replay printed %q, want it to begin with %q", result.stdout, want)
	}
}

// TestSkippingNoOpEventsKeepsResult checks the optimization in handleLine, including with out-of-order timestamps and
// with a config that scores connects. Trials are off in that case, because they depend on the latest time of all
// events.
func TestSkippingNoOpEventsKeepsResult(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	seed := seeds.ForTest(t)
	log, err := traffic.New(traffic.Options{Seed: seed, Lines: 20_000})
	if err != nil {
		t.Fatal(err)
	}

	t.Run("defaults", func(t *testing.T) {
		cfg := config.Default()
		cfg.Weights[maillog.Connect] = 0
		wantSkipped := map[maillog.Kind]bool{maillog.Connect: true, maillog.Disconnect: true, maillog.Delivered: false}

		wantSameResultWithSkipping(t, cfg, log.Lines, wantSkipped)
	})

	t.Run("scored connects, out of order", func(t *testing.T) {
		cfg := config.Default()
		cfg.Weights[maillog.Connect] = 1
		cfg.Block.Probation = config.ProbationOff
		wantSkipped := map[maillog.Kind]bool{maillog.Connect: false, maillog.Disconnect: true, maillog.Delivered: false}

		wantSameResultWithSkipping(t, cfg, swapNearbyLines(log.Lines, seed), wantSkipped)
	})
}

// swapNearbyLines returns a copy of lines in which many lines are swapped with one that is up to 3,000 lines later.
func swapNearbyLines(lines []string, seed uint64) []string {
	lines = slices.Clone(lines)
	rnd := rand.New(rand.NewPCG(seed, 1))
	for range len(lines) / 3 {
		i := rnd.IntN(len(lines))
		j := min(i+rnd.IntN(3000), len(lines)-1)
		lines[i], lines[j] = lines[j], lines[i]
	}
	return lines
}

// wantSameResultWithSkipping replays lines with and without skipping events, and compares the results. It also checks
// which kinds of events are skipped.
func wantSameResultWithSkipping(t *testing.T, cfg *config.Config, lines []string, wantSkipped map[maillog.Kind]bool) {
	t.Helper()
	skipNothing := func(r *replay) { clear(r.skipKinds[:]) }
	checkSkipped := func(r *replay) {
		for kind, want := range wantSkipped {
			if r.skipKinds[kind] != want {
				t.Fatalf("skipKinds[%s] = %t, want %t", kind, r.skipKinds[kind], want)
			}
		}
	}

	log := strings.Join(lines, "\n")
	want := replayToJSON(t, cfg, log, skipNothing)
	got := replayToJSON(t, cfg, log, checkSkipped)
	if got != want {
		t.Errorf("with skipped events got\n%s\nwant\n%s", got, want)
	}
}

// replayToJSON replays a log that must cause blocks, after prepare has adjusted the replay. It returns the JSON output
// without the running time and the times of notices. A notice is dated by the newest event so far, which in a shuffled
// log may be a skipped one.
func replayToJSON(t *testing.T, cfg *config.Config, log string, prepare func(*replay)) string {
	t.Helper()
	var out bytes.Buffer
	r := newReplay(cfg, options{files: []string{"-"}, json: true}, strings.NewReader(log), &out, io.Discard)
	prepare(r)

	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if len(r.blocks) == 0 {
		t.Fatal("the replay made no block, want at least one")
	}

	text, _, _ := strings.Cut(out.String(), `,"seconds":`)
	return regexp.MustCompile(`,"since":"[^"]*"`).ReplaceAllString(text, "")
}

// TestDiscardedMessageIsNotCountedAsAccepted checks that a Sendmail milter discard cancels the acceptance, although its
// event kind is normally skipped.
func TestDiscardedMessageIsNotCountedAsAccepted(t *testing.T) {
	start := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	var lines []string
	logf := func(minute int, format string, args ...any) {
		at := start.Add(time.Duration(minute) * time.Minute)
		queueID := fmt.Sprintf("622A%06d012345", minute)
		header := at.Format(time.RFC3339) + " mx1 sm-mta[7]: " + queueID + ": "
		lines = append(lines, header+fmt.Sprintf(format, args...))
	}
	discard := func(minute, id int) {
		logf(minute, "from=<s@example.com>, size=25, class=0, nrcpts=1, msgid=<%d@example.com>, "+
			"proto=ESMTP, daemon=MTA-v4, relay=[198.18.0.1]", id)
		logf(minute, "Milter: data, discard")
	}

	// Messages are discarded before and after a dictionary attack. They earn no credit that would delay the block.
	const recipients, recipientsUntilBlock = 20, 10
	for i := range 60 {
		discard(i, i)
	}
	for i := range recipients {
		minute := 60 + i/recipientsUntilBlock // the second batch follows the block
		logf(minute, "ruleset=check_rcpt, arg1=<x%d@example.org>, relay=[198.18.0.1], "+
			"reject=550 5.1.1 <x%[1]d@example.org>... User unknown", i)
	}
	for i := range 5 {
		discard(61+i, i)
	}

	r := replayLines(t, lines)
	if len(r.blocks) != 1 {
		t.Fatalf("got %d blocks, want 1", len(r.blocks))
	}
	b := r.blocks[0]
	if want := recipients - recipientsUntilBlock; b.LaterOffences != want {
		t.Errorf("LaterOffences = %d, want %d", b.LaterOffences, want)
	}
	if b.Accepted != 0 || b.AcceptedWhileBlocked != 0 {
		t.Errorf("got %d accepted messages, %d of them while blocked, want none", b.Accepted, b.AcceptedWhileBlocked)
	}
}

// TestBlockKeepsItsJSONFormat checks the names and the order of the fields, on which other programs rely.
func TestBlockKeepsItsJSONFormat(t *testing.T) {
	at := time.Date(2026, 3, 2, 10, 0, 0, 123456000, time.UTC)
	got, err := json.Marshal(&simulatedBlock{
		Prefix:               netip.MustParsePrefix("2001:db8::/64"),
		Cause:                block.Dictionary,
		Scope:                block.ScopeMX,
		BlockedAt:            at,
		FirstOffence:         at.Truncate(time.Second),
		SecondsToBlock:       0.123456,
		Until:                at.Add(72 * time.Hour).Truncate(time.Second),
		Evidence:             "10 unknown recipients",
		LaterOffences:        3,
		Rules:                "relay 7x",
		usageCounts:          usageCounts{Accepted: 5, Authenticated: 2, Logins: 4},
		AcceptedWhileBlocked: 1,
		LoginsWhileBlocked:   6,
		MissingLookups:       []string{missingPTRLookup, missingMXLookup},
	})
	if err != nil {
		t.Fatal(err)
	}

	const want = `{"prefix":"2001:db8::/64","cause":"dictionary","scope":"mx","at":"2026-03-02T10:00:00.123456Z",` +
		`"first":"2026-03-02T10:00:00Z","after_seconds":0.123456,"until":"2026-03-05T10:00:00Z",` +
		`"evidence":"10 unknown recipients","offences_later":3,"rules":"relay 7x",` +
		`"accepted":5,"authenticated":2,"logins":4,"accepted_while_blocked":1,"logins_while_blocked":6,` +
		`"not_asked":["reverse name","MXs of our own domains"]}`
	if string(got) != want {
		t.Errorf("the block is encoded as\n%s\nwant\n%s", got, want)
	}
}

// addrNearBlocks returns a random address in or next to one of the blocks of TestBlockIndexMatchesLinearSearch.
func addrNearBlocks(rnd *rand.Rand) netip.Addr {
	below := func(n int) byte { return byte(rnd.IntN(n)) }

	switch rnd.IntN(3) {
	case 0: // 2001:db8:X:Y0Z::H
		addr := netip.MustParseAddr("2001:db8::").As16()
		addr[5] = below(4)
		addr[6] = below(4)
		addr[7] = below(2)
		addr[15] = below(256)
		return netip.AddrFrom16(addr)
	case 1: // the last two /24s of the address space
		return netip.AddrFrom4([4]byte{255, 255, 254 + below(2), below(256)})
	default: // the first three /24s of 0.0.0.0/16, 0.18.0.0/16, 198.0.0.0/16 and 198.18.0.0/16
		return netip.AddrFrom4([4]byte{198 * below(2), 18 * below(2), below(3), below(256)})
	}
}

func TestBlockIndexMatchesLinearSearch(t *testing.T) {
	r := newReplay(config.Default(), options{json: true}, nil, io.Discard, io.Discard)
	for _, text := range []string{
		"198.18.0.7/32", "198.18.1.0/24", "0.0.0.0/24", "255.255.255.0/24",
		"2001:db8::/64", "2001:db8:1:200::/56", "2001:db8:2::/48",
	} {
		p := netip.MustParsePrefix(text)
		b := &simulatedBlock{Prefix: p, isNetwork: p != r.sourcePrefix(p.Addr())}
		r.blocks = append(r.blocks, b)
		r.indexBlock(b)
	}

	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 2))
	found := map[*simulatedBlock]bool{}
	for range 200_000 {
		a := addrNearBlocks(rnd)

		var want *simulatedBlock
		for _, b := range r.blocks {
			if b.Prefix.Contains(a) {
				want = b
			}
		}
		var got *simulatedBlock
		if covering := r.coveringBlocks(a); len(covering) > 0 {
			got = covering[0]
		}
		if got != want {
			t.Fatalf("first of coveringBlocks(%v) = %+v, want %+v", a, got, want)
		}
		found[want] = true
	}

	if want := len(r.blocks) + 1; len(found) != want {
		t.Errorf("the random addresses covered %d cases, want %d: each block, and no block", len(found), want)
	}
}
