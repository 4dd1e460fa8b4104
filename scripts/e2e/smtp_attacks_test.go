//go:build linux

package e2e

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// shortTimeouts is for clients that may get blocked and should not wait long for a dropped reply.
var shortTimeouts = lab.Talk{Reply: 3 * time.Second}

// longTimeouts is for clients that are not blocked and whose every reply matters. They wait as long as real MTAs do, so
// that a busy machine cannot make them time out and any failure is caused by the agent.
var longTimeouts = lab.Talk{Connect: waitTimeout, Reply: waitTimeout}

// TestSMTPAttacksAreBlocked checks that each kind of attack on smtpd gets its source blocked, so that its connections
// time out, while a legitimate sender with a few typos is not blocked. After an unblock the source can connect, and old
// evidence does not block it again.
func TestSMTPAttacksAreBlocked(t *testing.T) {
	r := newRig(t, lab.Options{AuthOnMX: true}, "")
	r.start()
	ctx := t.Context()
	src := lab.Sources(lab.Attack4, 4)
	src6 := lab.Sources(lab.Attack6, 1)[0]

	done := make(chan lab.LegitimateResult, 1)
	go func() {
		done <- lab.SendLegitimateMail(ctx, r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 25, Interval: 20 * time.Millisecond})
	}()
	for _, a := range []struct {
		name   string
		from   netip.Addr
		to     netip.AddrPort
		cause  block.Cause
		scope  block.Scope
		attack func()
	}{
		{"unknown recipients", src[0], mxAddr, block.Dictionary, block.ScopeMX, func() {
			lab.RunDictionaryAttack(ctx, r.topology.Net, src[0], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
		}},
		{"unknown recipients over IPv6", src6, mxAddr6, block.Dictionary, block.ScopeMX, func() {
			lab.RunDictionaryAttack(ctx, r.topology.Net, src6, mxAddr6, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
		}},
		{"relay probes", src[1], mxAddr, block.RelayProbe, block.ScopeMX, func() {
			lab.RelayProbe(ctx, r.topology.Net, src[1], mxAddr, lab.RelayOptions{Talk: shortTimeouts, Attempts: 10})
		}},
		{"logins", src[2], submissionAddr, block.AuthBrute, block.ScopeAll, func() {
			lab.RunSASLBruteForce(ctx, r.topology.Net, src[2], submissionAddr, lab.SASLOptions{Talk: shortTimeouts, Attempts: 12})
		}},
	} {
		a.attack()
		w := r.awaitBlock(a.from)
		if w.Decision.By == nil || w.Decision.By.Cause != a.cause || w.Decision.Scope != a.scope {
			t.Errorf("%s: %s", a.name, w.Words)
		}
		if !r.connectTimesOut(a.from, a.to) {
			t.Errorf("%s: the source can still connect", a.name)
		}
		if a.scope == block.ScopeMX && a.to == mxAddr && r.connectTimesOut(a.from, submissionAddr) {
			t.Errorf("%s: the submission port is closed too", a.name)
		}
		if w.Evidence == nil || len(w.Evidence.Samples) == 0 || w.Decision.By.Since.IsZero() || w.Decision.Until.IsZero() {
			t.Errorf("%s: why does not explain: %+v", a.name, w)
		}
	}
	if w := r.why(src[0]); w.Drops == 0 {
		t.Error("why counts no drops of a source whose connects time out")
	}

	h := <-done
	lab.RunDictionaryAttack(ctx, r.topology.Net, lab.Legitimate4, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 5})
	more := lab.SendLegitimateMail(ctx, r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 5})
	r.awaitLogRead()
	if w := r.why(lab.Legitimate4); w.Decision.Drop || h.Accepted != 25 || more.Accepted != 5 {
		t.Errorf("legitimate sender: %d and %d messages delivered, %s", h.Accepted, more.Accepted, w.Words)
	}
	if w := r.why(lab.Legitimate4); eventCount(w, "unknown_recipient") != 5 {
		t.Errorf("events counted for the legitimate sender: %+v", w.Known)
	}

	// The list command shows all blocked sources.
	list := r.mustCtl("list")
	for _, s := range src[:3] {
		if !strings.Contains(list, s.String()) {
			t.Errorf("list lacks %s:\n%s", s, list)
		}
	}

	// After an unblock, old evidence must not block the source again.
	out := r.mustCtl("unblock", src[0].String())
	r.eventually("the unblocked source can connect", func() bool { return !r.connectTimesOut(src[0], mxAddr) })
	if !strings.Contains(out, "is unblocked") {
		t.Errorf("unblock printed %q", out)
	}
	lab.RunDictionaryAttack(ctx, r.topology.Net, src[0], mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 1})
	r.awaitLogRead()
	if w := r.why(src[0]); w.Decision.Drop || w.Decision.Rule != block.RuleCleared {
		t.Errorf("after the unblock: %s", w.Words)
	}
	if !r.connectTimesOut(src[1], mxAddr) {
		t.Error("unblocking one source also unblocked another")
	}
}

func TestPregreetClientIsBlocked(t *testing.T) {
	r := newRig(t, lab.Options{Postscreen: true}, "")
	r.start()
	bot := lab.Sources(lab.Attack4, 1)[0]
	lab.Pregreet(t.Context(), r.topology.Net, bot, mxAddr, lab.PregreetOptions{Talk: shortTimeouts, Attempts: 5})
	w := r.awaitBlock(bot)
	if w.Decision.By.Cause != block.ProtocolAbuse {
		t.Errorf("%s", w.Words)
	}
	if !r.connectTimesOut(bot, mxAddr) {
		t.Error("the source can still connect")
	}
	if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 2}); h.Accepted != 2 || r.why(lab.Legitimate4).Decision.Drop {
		t.Errorf("legitimate sender: %+v", h)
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
	light := all[:len(all)*5/6]
	heavy := all[len(all)*5/6:]
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	lights := make(chan []lab.Result, 1)
	go func() {
		lights <- lab.RunClients(ctx, light, 6, func(ctx context.Context, a netip.Addr) lab.Result {
			return lab.RunDictionaryAttack(ctx, r.topology.Net, a, mxAddr, lab.DictionaryOptions{
				Talk:       longTimeouts,
				Recipients: 7,
				PerSession: 2,
				Pause:      30 * time.Millisecond,
			})
		})
	}()
	heavies := make(chan []lab.Result, 1)
	go func() {
		heavies <- lab.RunClients(ctx, heavy, len(heavy), func(ctx context.Context, a netip.Addr) lab.Result {
			return lab.RunDictionaryAttack(ctx, r.topology.Net, a, mxAddr, lab.DictionaryOptions{
				Talk:       shortTimeouts,
				Recipients: 40,
				PerSession: 4,
				Pause:      200 * time.Millisecond,
			})
		})
	}()
	for round := range rounds {
		// Vary the delay so that each kill hits a different point in the agent's periodic work.
		time.Sleep(time.Duration(150+round*67) * time.Millisecond)
		r.kill()
		r.start()
	}
	for _, x := range <-lights {
		if x.Rejected != 7 {
			t.Errorf("a light source saw %d rejections, want 7: %+v", x.Rejected, x)
		}
	}
	<-heavies
	blocked := map[netip.Addr]control.Why{}
	for _, a := range heavy {
		blocked[a] = r.awaitBlock(a)
	}
	r.awaitLogRead()
	for _, a := range light {
		if w := r.why(a); w.Decision.Drop || eventCount(w, "unknown_recipient") != 7 {
			t.Errorf("light source %s: %s %+v", a, w.Words, w.Known)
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

	r.kill()
	for _, a := range heavy[:3] {
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is not dropped while the agent is dead", a)
		}
	}
	r.start()
	for a, before := range blocked {
		w := r.why(a)
		if !w.Decision.Drop || !w.Decision.Until.Equal(before.Decision.Until) || w.Decision.By.Stamp != before.Decision.By.Stamp || w.Drops < before.Drops {
			t.Errorf("%s after the restart: %s, before: %s", a, w.Words, before.Words)
		}
	}
}

func countLines(t *testing.T, path, text string) int {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(b), text)
}

func TestLogRenameDuringAttackLosesNoLines(t *testing.T) {
	testenv.Require(t, testenv.Long)
	r := newRig(t, lab.Options{}, "")
	r.start()
	light := lab.Sources(lab.Attack4, 60)
	done := make(chan []lab.Result, 1)
	go func() {
		done <- lab.RunClients(t.Context(), light, 4, func(ctx context.Context, a netip.Addr) lab.Result {
			return lab.RunDictionaryAttack(ctx, r.topology.Net, a, mxAddr, lab.DictionaryOptions{
				Talk:       longTimeouts,
				Recipients: 7,
				PerSession: 2,
				Pause:      60 * time.Millisecond,
			})
		})
	}()
	for range 2 {
		if err := r.mta.Rotate(); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range <-done {
		if x.Rejected != 7 {
			t.Errorf("a source saw %d rejections, want 7", x.Rejected)
		}
	}
	r.awaitLogRead()
	for _, a := range light {
		r.eventually(a.String()+" is known", func() bool {
			w := r.why(a)
			return eventCount(w, "unknown_recipient") >= 7
		})
		if w := r.why(a); eventCount(w, "unknown_recipient") != 7 {
			t.Errorf("%s: %d", a, eventCount(w, "unknown_recipient"))
		}
	}
}

// TestLogrotateLosesNoLines runs the real logrotate in its common configurations against a live Postfix, while the
// agent is running, is being killed or is down. No log line may be lost or counted twice.
func TestLogrotateLosesNoLines(t *testing.T) {
	r := newRig(t, lab.Options{}, "")
	p, ok := r.mta.(*lab.Postfix)
	if !ok {
		t.Skip("skipped: no Postfix")
	}
	root := requireRootFS(t, lab.KindLogrotate)
	rotate := func(directives string) {
		t.Helper()
		if err := lab.Logrotate(t.Context(), root, filepath.Dir(p.LogPath()), directives); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(directives, "copytruncate") {
			return
		}
		if _, err := p.Run("postfix", "reload"); err != nil { // as logrotate's postrotate script would
			t.Fatal(err)
		}
		// Postfix creates the new file with its next line. The attack may be over, so a message provides one.
		r.eventually("Postfix has created the new log", func() bool {
			if _, err := os.Stat(p.LogPath()); err == nil {
				return true
			}
			lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
			return false
		})
	}
	sources := lab.Sources(lab.Attack4, 160)
	attack := func(n int) (wait func()) {
		if !testenv.Long.IsMet() {
			n /= 2
		}
		some := sources[:n]
		sources = sources[n:]
		done := make(chan []lab.Result, 1)
		go func() {
			done <- lab.RunClients(t.Context(), some, 4, func(ctx context.Context, a netip.Addr) lab.Result {
				return lab.RunDictionaryAttack(ctx, r.topology.Net, a, mxAddr, lab.DictionaryOptions{
					Talk:       longTimeouts,
					Recipients: 7,
					PerSession: 2,
					Pause:      20 * time.Millisecond,
				})
			})
		}()
		return func() {
			t.Helper()
			for _, x := range <-done {
				if x.Rejected != 7 {
					t.Errorf("a source saw %d rejections, want 7", x.Rejected)
				}
			}
		}
	}
	all := sources
	r.start()

	wait := attack(30) // rotate twice during this attack
	rotate("create")
	rotate("create")
	wait()
	saved := func() {
		t.Helper()
		r.awaitLogRead()
		if code := r.stop(); code != 0 {
			t.Fatalf("exit %d", code)
		}
		r.start()
	}
	// Let the agent catch up first, because a file that logrotate compresses before it was read is lost.
	saved()
	wait = attack(30) // the agent is killed between the two rotations
	rotate("compress\n\tdelaycompress")
	r.kill()
	rotate("dateext\n\tdateformat -%Y%m%d-%s")
	r.start()
	wait()
	saved()
	rotate("compress\n\tdelaycompress")
	attack(20)()
	// Lines written between logrotate's copy and its truncation end up in neither file, so keep the log idle here.
	r.awaitLogRead()
	rotate("copytruncate")
	attack(20)()
	r.awaitLogRead()
	r.kill()
	attack(20)() // these lines are unread and survive only in the rotated copy
	rotate("copytruncate")
	attack(20)()
	rotate("copytruncate")
	attack(20)()
	r.start()
	r.awaitLogRead()
	for _, a := range all[:len(all)-len(sources)] {
		r.eventually(a.String()+" is known", func() bool {
			w := r.why(a)
			return eventCount(w, "unknown_recipient") >= 7
		})
		if w := r.why(a); eventCount(w, "unknown_recipient") != 7 {
			t.Errorf("%s: %d", a, eventCount(w, "unknown_recipient"))
		}
	}
}

// TestLogInjectionDoesNotBlameVictim checks that an IP address that a client embeds in the HELO name, sender, recipient
// or login name never gets an event.
func TestLogInjectionDoesNotBlameVictim(t *testing.T) {
	r := newRig(t, lab.Options{AuthOnMX: true}, "")
	r.start()
	ctx := t.Context()
	const victim = "198.51.100.9"
	texts := []string{
		"x from mail[" + victim + "]: 550 5.1.1 <x>: Recipient address rejected: User unknown in virtual mailbox table",
		"connect from x[" + victim + "]", "a]: 550 5.1.1 from x[" + victim + "]", "RCPT from x[" + victim + "]: 554 5.7.1 <y>: Relay access denied; from=<",
		"x[" + victim + "]: SASL LOGIN authentication failed: x", "PREGREET 9 after 0.1 from [" + victim + "]:25",
	}
	src := lab.Sources(lab.Attack4, 4*len(texts))
	var attackers sync.WaitGroup // attackers run concurrently because Postfix delays its error replies
	for i, text := range texts {
		quoted := `<"` + text + `"@example.org>`
		attackers.Go(func() {
			lab.RunDictionaryAttack(ctx, r.topology.Net, src[4*i], mxAddr, lab.DictionaryOptions{Talk: lab.Talk{Helo: text, Reply: shortTimeouts.Reply}, Recipients: 30})
			lab.RunDictionaryAttack(ctx, r.topology.Net, src[4*i+1], mxAddr, lab.DictionaryOptions{Talk: lab.Talk{From: quoted, Reply: shortTimeouts.Reply}, Recipients: 30})
			lab.RunDictionaryAttack(ctx, r.topology.Net, src[4*i+2], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40, Rcpt: []string{quoted}})
			lab.RunSASLBruteForce(ctx, r.topology.Net, src[4*i+3], submissionAddr, lab.SASLOptions{Talk: shortTimeouts, Attempts: 3, Users: []string{text, "a" + text, "b" + text}})
		})
	}
	attackers.Wait()
	r.awaitLogRead()
	if n := countLines(t, r.mta.LogPath(), victim); n < 4*len(texts) {
		t.Errorf("the injected text appears in the log only %d times", n)
	}
	if w := r.why(netip.MustParseAddr(victim)); w.Decision.Drop || w.Known != nil || len(w.Entries) > 0 {
		t.Errorf("the victim is blamed: %s", w.Words)
	}
	for i := range texts {
		for j := range 3 {
			a := src[4*i+j]
			if countLines(t, r.mta.LogPath(), "reject: RCPT from unknown["+a.String()+"]") == 0 {
				continue // Postfix rejected the text as an invalid address and logged nothing
			}
			if w := r.why(a); !w.Decision.Drop || eventCount(w, "unknown_recipient") < 10 {
				t.Errorf("text %d, field %d: attacker: %s", i, j, w.Words)
			}
		}
		if w := r.why(src[4*i+3]); eventCount(w, "auth_failure") != 3 {
			t.Errorf("text %d: brute-force source: %s", i, w.Words)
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
	ctx := t.Context()
	for _, a := range []string{"198.18.7.7", "198.18.8.8"} {
		x := lab.RunDictionaryAttack(ctx, r.topology.Net, netip.MustParseAddr(a), mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30})
		if x.Rejected != 30 {
			t.Errorf("%s saw %d rejections, want 30", a, x.Rejected)
		}
	}
	attacker := netip.MustParseAddr("198.18.9.9")
	lab.RunDictionaryAttack(ctx, r.topology.Net, attacker, mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30})
	r.awaitBlock(attacker)
	for _, c := range []struct{ prefix, wantText string }{
		{lab.MX4.String(), "own address"}, {lab.MX6.String(), "own address"}, {lab.Router4.String(), "gateway"},
		{"198.18.7.7", "mynetworks"}, {"198.18.7.0/24", "mynetworks"}, {"198.18.8.8", "allowlist entry in config line 4"}, {"127.0.0.1", "loopback"}, {"10.0.0.0/8", ""}, {"10.2.0.0/16", "private"},
	} {
		out, code := r.ctl("block", c.prefix)
		if code == 0 || !strings.Contains(out, c.wantText) || !strings.Contains(out, "hint:") && c.wantText != "" {
			t.Errorf("block %s: exit %d, %q", c.prefix, code, out)
		}
		if c.wantText != "" && code != 4 {
			t.Errorf("block %s: exit %d, want 4", c.prefix, code)
		}
	}
	for _, a := range []string{"198.18.7.7", "198.18.8.8"} {
		if w := r.why(netip.MustParseAddr(a)); w.Decision.Drop || r.connectTimesOut(netip.MustParseAddr(a), mxAddr) {
			t.Errorf("%s", w.Words)
		}
	}
	// A prefix that covers the exempt addresses can be blocked, but those addresses stay reachable.
	r.mustCtl("block", "198.18.0.0/16", "--for", "1h", "--reason", "test")
	for a, blocked := range map[string]bool{"198.18.7.7": false, "198.18.8.8": false, "198.18.10.10": true} {
		if got := r.connectTimesOut(netip.MustParseAddr(a), mxAddr); got != blocked {
			t.Errorf("%s inside a blocked /16: times out %v, want %v", a, got, blocked)
		}
	}
	// Unblock one address inside the blocked prefix, then the whole prefix.
	r.mustCtl("unblock", "198.18.10.10")
	if r.connectTimesOut(netip.MustParseAddr("198.18.10.10"), mxAddr) || !r.connectTimesOut(netip.MustParseAddr("198.18.10.11"), mxAddr) {
		t.Error("unblock of one address inside a blocked CIDR")
	}
	r.mustCtl("unblock", "198.18.0.0/16")
	for _, a := range []netip.Addr{attacker, netip.MustParseAddr("198.18.10.11")} {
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
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	check := func(what string, dropped bool) {
		t.Helper()
		if r.connectTimesOut(a, mxAddr) != dropped {
			t.Errorf("%s: dropped %v", what, !dropped)
		}
	}
	r.mustCtl(append([]string{"off", "--reason", "test"}, where...)...)
	check("off with the agent", false)
	if s := r.status(); s.Off == nil || s.Off.Reason != "test" || len(s.Interfaces) != 0 {
		t.Errorf("status while off: %+v", s.Off)
	}
	r.kill()
	r.start()
	check("a restarted agent while off", false)
	r.mustCtl(append([]string{"on"}, where...)...)
	check("on with the agent", true)
	r.kill()
	check("a killed agent", true)
	r.mustCtl(append([]string{"off"}, where...)...)
	check("off without an agent", false)
	r.mustCtl(append([]string{"on"}, where...)...)
	check("on without an agent", true)
	r.mustCtl(append([]string{"off"}, where...)...)
	r.start()
	check("a new agent while off", false)
	r.mustCtl(append([]string{"on"}, where...)...)
	check("on again", true)
	// The off command must also work while the agent hangs.
	r.freeze()
	out := r.mustCtl(append([]string{"off"}, where...)...)
	check("off while the agent hangs", false)
	if !strings.Contains(out, "the agent is unreachable") || strings.Contains(out, "no attached filter was found") {
		t.Errorf("off printed %q", out)
	}
	if err := r.agent.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
}
