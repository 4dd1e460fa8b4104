package main

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

const hour = 3600 // seconds

func newHost(addr string) traffic.Host {
	return traffic.Host{Prefix: traffic.SourcePrefix(netip.MustParseAddr(addr))}
}

// An address and a network are blocked at second 10. The cases run in order, because Enter uses up a trial.
func TestBlocklistHonoursTrialsAndLifts(t *testing.T) {
	const single, freed, neighbor = "198.18.0.1", "198.18.1.1", "198.18.1.2"
	blocks, err := parseReplayOutput(strings.NewReader(`
		{"prefix":"198.18.0.1/32","scope":"mx","at":"2026-03-02T00:00:10Z","until":"2026-03-05T00:00:10Z",
		 "lifted":"2026-03-02T00:00:42Z","trials":[
			{"from":"2026-03-02T00:00:20Z","until":"2026-03-02T00:00:22Z"},
			{"from":"2026-03-02T00:00:30Z","until":"2026-03-02T00:00:30Z"},
			{"from":"2026-03-02T00:00:40Z","until":"2026-03-02T00:00:42Z"}]}
		{"prefix":"198.18.1.0/24","scope":"mx","at":"2026-03-02T00:00:10Z","until":"2026-03-05T00:00:10Z","trials":[
			{"from":"2026-03-02T00:00:20Z","until":"2026-03-02T00:00:22Z","client":"198.18.1.1","passed":true}]}`))
	if err != nil {
		t.Fatal(err)
	}
	list := newBlocklist([]traffic.Host{newHost(single), newHost(freed), newHost(neighbor)}, blocks)

	for _, tt := range []struct {
		name, addr                string
		second                    time.Duration
		wantBlocked, wantAdmitted bool
	}{
		{"at the line that causes the block", single, 10, false, true},
		{"before the first trial", single, 15, true, false},
		{"in a trial", single, 20, true, true},
		{"between trials", single, 23, true, false},
		{"the first attempt after an unused trial", single, 33, true, true},
		{"the second attempt after an unused trial", single, 34, true, false},
		{"after the lift", single, 43, false, true},
		{"in a trial in a network", freed, 20, true, true},
		{"after a passed trial in a network", freed, 50, false, true},
		{"during another client's trial", neighbor, 20, true, false},
		{"after another client has passed", neighbor, 50, true, false},
	} {
		addr := netip.MustParseAddr(tt.addr)
		at := tt.second * time.Second
		if got := list.IsBlocked(addr, false, at); got != tt.wantBlocked {
			t.Errorf("%s: IsBlocked(%s, %v) = %t, want %t", tt.name, addr, at, got, tt.wantBlocked)
		}
		if got := list.Enter(addr, false, at); got != tt.wantAdmitted {
			t.Errorf("%s: Enter(%s, %v) = %t, want %t", tt.name, addr, at, got, tt.wantAdmitted)
		}
	}
}

// A dropped attempt appears in the log as a synthetic session, called a probe. A trial keeps its real lines.
func TestProbesReplaceOnlyDroppedSessions(t *testing.T) {
	addr := netip.MustParseAddr("198.18.0.1")
	line := func(second int, text string) string { return traffic.LineHeader(logTime(second)) + text }

	got := withProbes(
		[]string{line(2, "postfix/smtpd[7]: connect from unknown[198.18.0.1]"), line(3, "dovecot: imap-login: Login")},
		[]blockedAttempt{
			{addr: addr, at: logTime(1)},
			{addr: addr, at: logTime(2), isTrial: true},
			{addr: addr, at: logTime(3), isTrial: true, login: true},
		},
	)

	want := []string{
		line(1, "postfix/smtpd[1]: connect"),
		line(1, "postfix/smtpd[1]: NOQUEUE: reject"),
		line(1, "postfix/smtpd[1]: NOQUEUE: reject"),
		line(1, "postfix/smtpd[1]: NOQUEUE: reject"),
		line(2, "postfix/smtpd[7]: connect"),
		line(3, "postfix/submission/smtpd[1]: connect"),
		line(3, "dovecot: imap-login: Login"),
	}
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got the lines %q, want lines that begin with %q", got, want)
	}
}

// Hours 24 to 96 are measured. A host is locked out in each of them in which at least one block applies to it.
func TestLockoutCountsEachMeasuredHourOnce(t *testing.T) {
	const address, network = "198.18.0.1/32", "198.18.0.0/24"
	sender := newHost("198.18.0.1")
	sender.Messages = []int{1 * hour, 25 * hour}

	block := func(prefix string, from, until int) replayBlock { return newBlock(prefix, "mx", from*hour, until*hour) }
	lifted := block(address, 30, 90)
	lifted.Lifted = logTime(32 * hour)
	passed := block(network, 50, 90)
	passed.Trials = []replayTrial{
		{Until: logTime(51 * hour), Client: netip.MustParseAddr("198.18.0.2"), Passed: true},
		{Until: logTime(53 * hour), Client: sender.Prefix.Addr(), Passed: true},
	}

	for _, tt := range []struct {
		name   string
		blocks []replayBlock
		want   float64
	}{
		{"begins before and ends after the measured days", []replayBlock{block(address, 20, 200)}, 72},
		{"lifted", []replayBlock{lifted}, 2},
		{"freed in a network", []replayBlock{passed}, 3},
		{"overlapping", []replayBlock{block(address, 30, 40), block(network, 35, 45)}, 15},
	} {
		const firstMeasuredDay, days = 1, 4
		s := evaluateHost(sender, sender, tt.blocks, firstMeasuredDay, days)
		if got := s.lockedOut.Hours(); got != tt.want {
			t.Errorf("%s: locked out for %g hours, want %g", tt.name, got, tt.want)
		}
	}
}

// checkProbes checks what the simulation assumes about replay: a probe is a failed trial if one is due, and has no
// other effect.
func (b *buildPair) checkProbes(t *testing.T) {
	t.Helper()
	blocked := netip.MustParseAddr("198.18.0.1")
	other := netip.MustParseAddr("198.18.0.2")

	// One client gets blocked for trying 30 unknown recipients.
	var lines []string
	for i := range 30 {
		recipient := strings.Repeat("x", i+1) + "@example.org"
		lines = append(lines, traffic.LineHeader(logTime(i))+
			"postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: "+
			"550 5.1.1 <"+recipient+">: Recipient address rejected: User unknown in virtual mailbox table; "+
			"from=<s@example.net> to=<"+recipient+"> proto=ESMTP helo=<example.net>")
	}

	// Then it and an unblocked client probe every ten seconds for two hours.
	var attempts []blockedAttempt
	for at := 60; at < 2*hour; at += 10 {
		attempts = append(attempts,
			blockedAttempt{addr: blocked, at: logTime(at)},
			blockedAttempt{addr: other, at: logTime(at)})
	}

	path, err := b.writeLog(withProbes(lines, attempts), oldBuild)
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := b.replay(t.Context(), oldBuild, path)
	if err != nil {
		t.Fatal(err)
	}

	if len(blocks) != 1 || len(blocks[0].Trials) == 0 {
		t.Fatalf("replay with probes: got the blocks %v, want one block with trials", blocks)
	}
	for _, trial := range blocks[0].Trials {
		if !trial.Until.Equal(trial.From) {
			t.Errorf("the trial of a probe lasted from %v until %v, want it to fail at once", trial.From, trial.Until)
		}
	}
}
