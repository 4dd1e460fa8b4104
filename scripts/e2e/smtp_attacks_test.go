//go:build linux

package e2e

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestSMTPAttacksAreBlocked checks that each kind of attack on smtpd gets its source blocked, so that its connections
// time out, while a legitimate sender with a few typos is not blocked. After an unblock the source can connect, and old
// evidence does not block it again.
func TestSMTPAttacksAreBlocked(t *testing.T) {
	r := newRig(t, lab.Options{AuthOnMX: true}, "")
	r.start()
	ctx := t.Context()
	src := lab.Sources(lab.Attack4, 3)
	guesser, relayProber, bruteForcer := src[0], src[1], src[2]
	guesser6 := lab.Sources(lab.Attack6, 1)[0]

	// A legitimate sender delivers mail during the attacks.
	const messages = 25
	done := make(chan lab.LegitimateResult, 1)
	go func() {
		o := lab.LegitimateOptions{Messages: messages, Interval: 20 * time.Millisecond}
		done <- r.sendMail(lab.Legitimate4, mxAddr, o)
	}()

	r.guessRecipients(guesser, 40)
	r.expectExplainedBlock(guesser, mxAddr, block.Dictionary, block.ScopeMX)

	r.guessRecipients(guesser6, 40)
	r.expectExplainedBlock(guesser6, mxAddr6, block.Dictionary, block.ScopeMX)

	lab.RelayProbe(ctx, r.topology.Net, relayProber, mxAddr, lab.RelayOptions{Talk: shortTimeouts, Attempts: 10})
	r.expectExplainedBlock(relayProber, mxAddr, block.RelayProbe, block.ScopeMX)

	logins := lab.SASLOptions{Talk: shortTimeouts, Attempts: 12}
	lab.RunSASLBruteForce(ctx, r.topology.Net, bruteForcer, submissionAddr, logins)
	r.expectExplainedBlock(bruteForcer, submissionAddr, block.AuthBrute, block.ScopeAll)

	if w := r.why(guesser); w.Drops == 0 {
		t.Error("why counts no drops of a source whose connects time out")
	}

	// The legitimate sender has lost no mail, and five typos do not block it.
	if got := <-done; got.Accepted != messages {
		t.Errorf("%d legitimate messages were accepted during the attacks, want %d: %+v", got.Accepted, messages, got)
	}
	r.runDictionaryAttack(lab.Legitimate4, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 5})
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 5})
	r.eventually("the typos are counted", func() bool {
		return eventCount(r.why(lab.Legitimate4), "unknown_recipient") >= 5
	})
	r.awaitLogRead()
	r.expectNoBlockEntry("after five typos", lab.Legitimate4)
	if got := eventCount(r.why(lab.Legitimate4), "unknown_recipient"); got != 5 {
		t.Errorf("the legitimate sender has %d unknown recipients, want 5", got)
	}

	// The list command shows all blocked sources.
	expectContains(t, "list", r.mustCtl("list"), guesser.String(), relayProber.String(), bruteForcer.String())

	// After an unblock, old evidence must not block the source again.
	out := r.mustCtl("unblock", guesser.String())
	r.eventually("the unblocked source can connect", func() bool { return !r.connectTimesOut(guesser, mxAddr) })
	expectContains(t, "unblock", out, "is unblocked")
	r.runDictionaryAttack(guesser, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 1})
	r.awaitLogRead()
	if w := r.why(guesser); w.Decision.Drop || w.Decision.Rule != block.RuleCleared {
		t.Errorf("after the unblock, why = %q, want no block and the rule %v", w.Words, block.RuleCleared)
	}
	if !r.connectTimesOut(relayProber, mxAddr) {
		t.Error("unblocking one source also unblocked another")
	}
}

// expectExplainedBlock waits until the source of an attack on to is blocked. It checks which ports are closed to the
// source, and that the why command has the details.
func (r *rig) expectExplainedBlock(source netip.Addr, to netip.AddrPort, cause block.Cause, scope block.Scope) {
	t := r.t
	t.Helper()
	w := r.awaitBlock(source)
	expectCause(t, w, cause)
	expectScope(t, w, scope)

	if !r.connectTimesOut(source, to) {
		t.Errorf("%s can still connect to %s", source, to)
	}
	if scope == block.ScopeMX && to == mxAddr && r.connectTimesOut(source, submissionAddr) {
		t.Errorf("%s is dropped on the submission port, want it to connect", source)
	}

	if w.Evidence == nil || len(w.Evidence.Samples) == 0 {
		t.Errorf("the evidence for %s is %+v, want sample lines", source, w.Evidence)
	}
	if w.Decision.By.Since.IsZero() || w.Decision.Until.IsZero() {
		t.Errorf("the decision for %s is %+v, want a start and an end", source, w.Decision)
	}
}

// TestPregreetClientIsBlocked checks that a client that repeatedly talks before postscreen's greeting is blocked.
func TestPregreetClientIsBlocked(t *testing.T) {
	r := newRig(t, lab.Options{Postscreen: true}, "")
	r.start()

	bot := lab.Sources(lab.Attack4, 1)[0]
	lab.Pregreet(t.Context(), r.topology.Net, bot, mxAddr, lab.PregreetOptions{Talk: shortTimeouts, Attempts: 5})
	r.expectBlocked(bot, mxAddr, block.ProtocolAbuse)

	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 2})
	r.expectNoBlockEntry("after its deliveries", lab.Legitimate4)
}

// lightAttackRecipients is the number of unknown recipients that each source of a light attack tries. They are too few
// for a block, so that the agent's counts must be exact.
const lightAttackRecipients = 7

// startAttacks runs a dictionary attack from each source in the background, at most parallel at a time.
func (r *rig) startAttacks(sources []netip.Addr, parallel int, o lab.DictionaryOptions) <-chan []lab.Result {
	attack := func(ctx context.Context, from netip.Addr) lab.Result {
		return lab.RunDictionaryAttack(ctx, r.topology.Net, from, mxAddr, o)
	}
	results := make(chan []lab.Result, 1)
	go func() { results <- lab.RunClients(r.t.Context(), sources, parallel, attack) }()
	return results
}

// startLightAttacks is like startAttacks for light attacks that pause between their sessions. The returned function
// waits for them, and checks that all recipients were rejected.
func (r *rig) startLightAttacks(sources []netip.Addr, parallel int, pause time.Duration) (wait func()) {
	o := lab.DictionaryOptions{Talk: longTimeouts, Recipients: lightAttackRecipients, PerSession: 2, Pause: pause}
	results := r.startAttacks(sources, parallel, o)

	return func() {
		r.t.Helper()
		for _, got := range <-results {
			if got.Rejected != lightAttackRecipients {
				r.t.Errorf("a source saw %d rejections, want %d: %+v", got.Rejected, lightAttackRecipients, got)
			}
		}
	}
}

// expectLightAttacksCounted waits until the agent has counted the light attack of each source, and checks that it has
// counted no line twice.
func (r *rig) expectLightAttacksCounted(sources []netip.Addr) {
	r.t.Helper()
	for _, a := range sources {
		count := func() uint32 { return eventCount(r.why(a), "unknown_recipient") }
		r.eventually(a.String()+" is known", func() bool { return count() >= lightAttackRecipients })
		if got := count(); got != lightAttackRecipients {
			r.t.Errorf("%s has %d unknown recipients, want %d", a, got, lightAttackRecipients)
		}
	}
}

// TestKillDuringAttackCountsEachLineOnce repeatedly kills the agent during an attack. Sources that try seven unknown
// recipients stay below the threshold and must end up with exactly seven events, which proves that no line was lost or
// counted twice. Sources that try many are blocked, are still dropped while no agent runs, and keep their entries after
// a restart.
func TestKillDuringAttackCountsEachLineOnce(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRig(t, lab.Options{}, "")
	r.start()
	all := lab.Sources(lab.Attack4, 36)
	rounds := 4
	if testenv.Long.IsMet() {
		all = lab.Sources(lab.Attack4, 72)
		rounds = 6
	}

	// A sixth of the sources attack heavily.
	lightCount := len(all) * 5 / 6
	light, heavy := all[:lightCount], all[lightCount:]

	// Kill and restart the agent during the attacks.
	const parallel = 6
	awaitLight := r.startLightAttacks(light, parallel, 30*time.Millisecond)
	heavyDone := r.startAttacks(heavy, len(heavy), lab.DictionaryOptions{
		Talk:       shortTimeouts,
		Recipients: 40,
		PerSession: 4,
		Pause:      200 * time.Millisecond,
	})
	for round := range rounds {
		// Vary the delay so that each kill hits a different point in the agent's periodic work.
		time.Sleep(time.Duration(150+round*67) * time.Millisecond)
		r.kill()
		r.start()
	}
	awaitLight()
	<-heavyDone

	// The heavy sources are blocked, and all counts are exact.
	blocked := map[netip.Addr]control.Why{}
	for _, a := range heavy {
		blocked[a] = r.awaitBlock(a)
	}
	r.awaitLogRead()
	for _, a := range light {
		w := r.why(a)
		if w.Decision.Drop {
			t.Errorf("the light source %s is blocked: %s", a, w.Words)
		}
		if got := eventCount(w, "unknown_recipient"); got != lightAttackRecipients {
			t.Errorf("%s has %d unknown recipients, want %d", a, got, lightAttackRecipients)
		}
	}

	lines := countLines(t, r.mta.LogPath(), "Recipient address rejected")
	seen := uint64(0)
	for _, a := range all {
		seen += uint64(eventCount(r.why(a), "unknown_recipient"))
	}
	if seen != uint64(lines) {
		t.Errorf("the log has %d rejections, the agent counted %d", lines, seen)
	}

	// The blocks stay in effect without an agent, and a new agent has the same entries.
	r.kill()
	for _, a := range heavy[:3] {
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is not dropped while the agent is dead", a)
		}
	}
	r.start()
	for a, before := range blocked {
		w := r.why(a)
		if !w.Decision.Drop {
			t.Errorf("after the restart, %s is not blocked: %s", a, w.Words)
			continue
		}
		if !w.Decision.Until.Equal(before.Decision.Until) || w.Decision.By.Stamp != before.Decision.By.Stamp {
			t.Errorf("after the restart, %s is blocked by %+v, want %+v", a, w.Decision.By, before.Decision.By)
		}
		if w.Drops < before.Drops {
			t.Errorf("after the restart, %s has %d drops, want at least %d", a, w.Drops, before.Drops)
		}
	}
}

// TestLogRenameDuringAttackLosesNoLines rotates the log twice during attacks whose events must be counted exactly.
func TestLogRenameDuringAttackLosesNoLines(t *testing.T) {
	testenv.Require(t, testenv.Long)
	r := newRig(t, lab.Options{}, "")
	r.start()

	light := lab.Sources(lab.Attack4, 60)
	const parallel = 4
	wait := r.startLightAttacks(light, parallel, 60*time.Millisecond)
	for range 2 {
		mustSucceed(t, r.mta.Rotate())
	}
	wait()

	r.awaitLogRead()
	r.expectLightAttacksCounted(light)
}

// rotateLog runs logrotate with the given directives on Postfix's log, and waits until Postfix writes to a new file.
func (r *rig) rotateLog(root, directives string) {
	r.t.Helper()
	postfix := r.mta.(*lab.Postfix)
	mustSucceed(r.t, lab.Logrotate(r.t.Context(), root, filepath.Dir(postfix.LogPath()), directives))
	if strings.Contains(directives, "copytruncate") {
		return
	}

	_, err := postfix.Run("postfix", "reload") // as logrotate's postrotate script would
	mustSucceed(r.t, err)

	// Postfix creates the new file with its next line. The attack may be over, so a message provides one.
	r.eventually("Postfix has created the new log", func() bool {
		if _, err := os.Stat(postfix.LogPath()); err == nil {
			return true
		}
		r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
		return false
	})
}

// TestLogrotateLosesNoLines runs the real logrotate in its common configurations against a live Postfix, while the
// agent is running, is being killed or is down. No log line may be lost or counted twice.
func TestLogrotateLosesNoLines(t *testing.T) {
	r := newRig(t, lab.Options{}, "")
	root := requireRootFS(t, lab.KindLogrotate)
	r.start()

	// Each attack takes new sources: n in a long test, and otherwise half as many.
	sources := lab.Sources(lab.Attack4, 160)
	used := 0
	startAttack := func(n int) (wait func()) {
		if !testenv.Long.IsMet() {
			n /= 2
		}
		const parallel = 4
		attackers := sources[used : used+n]
		used += n
		return r.startLightAttacks(attackers, parallel, 20*time.Millisecond)
	}
	attack := func() {
		wait := startAttack(20)
		wait()
	}

	catchUpAndRestart := func() {
		t.Helper()
		r.awaitLogRead()
		r.mustStop()
		r.start()
	}

	// The log is rotated twice during an attack.
	wait := startAttack(30)
	r.rotateLog(root, "create")
	r.rotateLog(root, "create")
	wait()
	catchUpAndRestart()

	// The agent is killed between two rotations.
	wait = startAttack(30)
	r.rotateLog(root, "compress\n\tdelaycompress")
	r.kill()
	r.rotateLog(root, "dateext\n\tdateformat -%Y%m%d-%s")
	r.start()
	wait()
	catchUpAndRestart()
	r.rotateLog(root, "compress\n\tdelaycompress")
	attack()

	// Lines written between logrotate's copy and its truncation end up in neither file, so keep the log idle here.
	r.awaitLogRead()
	r.rotateLog(root, "copytruncate")
	attack()
	r.awaitLogRead()

	// The agent is down, so the lines of the first two attacks survive only in the rotated copies.
	r.kill()
	attack()
	r.rotateLog(root, "copytruncate")
	attack()
	r.rotateLog(root, "copytruncate")
	attack()
	r.start()

	r.awaitLogRead()
	r.expectLightAttacksCounted(sources[:used])
}

// TestLogInjectionDoesNotBlameVictim checks that an IP address that a client embeds in the HELO name, sender, recipient
// or login name never gets an event.
func TestLogInjectionDoesNotBlameVictim(t *testing.T) {
	r := newRig(t, lab.Options{AuthOnMX: true}, "")
	r.start()

	const victim = "198.51.100.9"
	texts := []string{
		"x from mail[" + victim + "]: 550 5.1.1 <x>: Recipient address rejected: User unknown in virtual mailbox table",
		"connect from x[" + victim + "]",
		"a]: 550 5.1.1 from x[" + victim + "]",
		"RCPT from x[" + victim + "]: 554 5.7.1 <y>: Relay access denied; from=<",
		"x[" + victim + "]: SASL LOGIN authentication failed: x",
		"PREGREET 9 after 0.1 from [" + victim + "]:25",
	}

	// Each text has four sources: for the HELO name, the sender, the recipient and the login name.
	const loginField, fields = 3, 4
	src := lab.Sources(lab.Attack4, fields*len(texts))
	sourceOf := func(text, field int) netip.Addr { return src[fields*text+field] }

	var attackers sync.WaitGroup // attackers run concurrently because Postfix delays its error replies
	for i, text := range texts {
		quoted := `<"` + text + `"@example.org>`
		attackers.Go(func() {
			for field, o := range []lab.DictionaryOptions{
				{Talk: lab.Talk{Helo: text, Reply: shortTimeouts.Reply}, Recipients: 30},
				{Talk: lab.Talk{From: quoted, Reply: shortTimeouts.Reply}, Recipients: 30},
				{Talk: shortTimeouts, Recipients: 40, Rcpt: []string{quoted}},
			} {
				r.runDictionaryAttack(sourceOf(i, field), mxAddr, o)
			}
			o := lab.SASLOptions{Talk: longTimeouts, Attempts: 3, Users: []string{text, "a" + text, "b" + text}}
			lab.RunSASLBruteForce(t.Context(), r.topology.Net, sourceOf(i, loginField), submissionAddr, o)
		})
	}
	attackers.Wait()
	for i := range texts { // the logins are the last lines of each text
		r.eventually("the failed logins are counted", func() bool {
			return eventCount(r.why(sourceOf(i, loginField)), "auth_failure") >= 3
		})
	}
	r.awaitLogRead()

	// The victim is in the log, but has no event.
	if n := countLines(t, r.mta.LogPath(), victim); n < len(src) {
		t.Errorf("the injected text appears in the log %d times, want at least %d", n, len(src))
	}
	if w := r.why(netip.MustParseAddr(victim)); w.Decision.Drop || w.Known != nil || len(w.Entries) > 0 {
		t.Errorf("why for the victim = %q, want it to be unknown", w.Words)
	}

	// The attackers have their events. A block takes ten unknown recipients.
	for i := range texts {
		for field := range loginField {
			a := sourceOf(i, field)
			if countLines(t, r.mta.LogPath(), "reject: RCPT from unknown["+a.String()+"]") == 0 {
				continue // Postfix rejected the text as an invalid address and logged nothing
			}
			if w := r.why(a); !w.Decision.Drop || eventCount(w, "unknown_recipient") < 10 {
				t.Errorf("text %d, field %d: why = %q, want a block for at least 10 recipients", i, field, w.Words)
			}
		}
		if got := eventCount(r.why(sourceOf(i, loginField)), "auth_failure"); got != 3 {
			t.Errorf("text %d: the brute-force source has %d failed logins, want 3", i, got)
		}
	}
	if s := r.status(); s.Sources > len(src)+1 { // Postfix gets one connection from loopback at startup
		t.Errorf("%d sources have a score, only %d attacked", s.Sources, len(src))
	}
}

// TestNeverBlockAddressesStayReachable checks that neither log events nor mxshieldctl can block the host's own
// addresses, the gateway, an allowlisted prefix or a host in mynetworks.
func TestNeverBlockAddressesStayReachable(t *testing.T) {
	nets := netip.MustParsePrefix("198.18.7.0/24")
	r := newRig(t, lab.Options{MyNetworks: []netip.Prefix{nets}}, "allow: [198.18.8.0/24]\n")
	r.start()

	// Attacks from mynetworks and from the allowlist are not dropped, unlike one from elsewhere.
	exempt := []netip.Addr{netip.MustParseAddr("198.18.7.7"), netip.MustParseAddr("198.18.8.8")}
	for _, a := range exempt {
		got := r.runDictionaryAttack(a, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 30})
		if got.Rejected != 30 {
			t.Errorf("%s saw %d rejections, want 30", a, got.Rejected)
		}
	}
	attacker := netip.MustParseAddr("198.18.9.9")
	r.blockByGuesses(attacker, 30)

	// Manual blocks are rejected with the reason and a hint.
	const exitRejected = 4
	for _, tt := range []struct{ prefix, reason string }{
		{lab.MX4.String(), "own address"},
		{lab.MX6.String(), "own address"},
		{lab.Router4.String(), "gateway"},
		{"198.18.7.7", "mynetworks"},
		{"198.18.7.0/24", "mynetworks"},
		{"198.18.8.8", "allowlist entry in config line 4"},
		{"127.0.0.1", "loopback"},
		{"10.2.0.0/16", "private"},
	} {
		out, code := r.ctl("block", tt.prefix)
		if code != exitRejected {
			t.Errorf("block %s: exit code %d, want %d", tt.prefix, code, exitRejected)
		}
		expectContains(t, "block "+tt.prefix, out, tt.reason, "hint:")
	}
	if out, code := r.ctl("block", "10.0.0.0/8"); code == 0 {
		t.Errorf("block 10.0.0.0/8 succeeded, want an error:\n%s", out)
	}
	r.expectNotBlocked("after attacks and manual blocks", exempt...)

	// A prefix that covers the exempt addresses can be blocked, but those addresses stay reachable.
	r.mustCtl("block", "198.18.0.0/16", "--for", "1h", "--reason", "test")
	for _, a := range exempt {
		if r.connectTimesOut(a, mxAddr) {
			t.Errorf("the exempt address %s is dropped inside a blocked /16, want it to connect", a)
		}
	}
	ordinary := netip.MustParseAddr("198.18.10.10")
	neighbor := netip.MustParseAddr("198.18.10.11")
	if !r.connectTimesOut(ordinary, mxAddr) {
		t.Errorf("%s connects from inside a blocked /16, want it to be dropped", ordinary)
	}

	// Unblock one address inside the blocked prefix, then the whole prefix.
	r.mustCtl("unblock", ordinary.String())
	if r.connectTimesOut(ordinary, mxAddr) {
		t.Error("an unblocked address inside the blocked prefix is still dropped")
	}
	if !r.connectTimesOut(neighbor, mxAddr) {
		t.Error("unblocking one address inside the blocked prefix also unblocked its neighbor")
	}
	r.mustCtl("unblock", "198.18.0.0/16")
	for _, a := range []netip.Addr{attacker, neighbor} {
		if r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is still dropped after the CIDR around it was unblocked", a)
		}
	}
}

// TestOffAndOnWorkWithAndWithoutAgent checks that the off command stops all drops immediately, whether or not the agent
// is running, and stays in effect across a restart until the on command.
func TestOffAndOnWorkWithAndWithoutAgent(t *testing.T) {
	r := newRig(t, lab.Options{}, "")
	r.start()
	a := lab.Sources(lab.Attack4, 1)[0]
	r.mustCtl("block", a.String())
	if !r.connectTimesOut(a, mxAddr) {
		t.Fatal("the block is not enforced")
	}

	expectDropped := func(when string) {
		t.Helper()
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s: the source connects, want it to be dropped", when)
		}
	}
	expectPassed := func(when string) {
		t.Helper()
		if r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s: the source is dropped, want it to connect", when)
		}
	}

	// The state outlasts a restart of the agent.
	r.mustCtlWithPaths("off", "--reason", "test")
	expectPassed("off with the agent")
	if s := r.status(); s.Off == nil || s.Off.Reason != "test" || len(s.Interfaces) != 0 {
		t.Errorf("status has the off state %+v and the interfaces %v, want the reason and none", s.Off, s.Interfaces)
	}

	r.kill()
	r.start()
	expectPassed("a restarted agent while off")
	r.mustCtlWithPaths("on")
	expectDropped("on with the agent")

	// Both commands work without an agent.
	r.kill()
	expectDropped("a killed agent")
	r.mustCtlWithPaths("off")
	expectPassed("off without an agent")
	r.mustCtlWithPaths("on")
	expectDropped("on without an agent")

	// A new agent adopts the state.
	r.mustCtlWithPaths("off")
	r.start()
	expectPassed("a new agent while off")
	r.mustCtlWithPaths("on")
	expectDropped("on again")

	// The off command must also work while the agent hangs.
	r.freeze()
	out := r.mustCtlWithPaths("off")
	expectPassed("off while the agent hangs")
	expectContains(t, "off while the agent hangs", out, "the agent is unreachable")
	expectLacks(t, "off while the agent hangs", out, "no attached filter was found")
	r.resume()
}
