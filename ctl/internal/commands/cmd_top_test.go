package commands

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// floodedAgent is a fake agent of a host under attack. Its responses differ only in the time and the count of dropped
// packets.
type floodedAgent struct {
	*fakeAgent
	requestCount atomic.Int64
}

func (a *floodedAgent) now() time.Time {
	return fixedNow.Add(time.Duration(a.requestCount.Load()) * time.Second)
}

func (a *floodedAgent) Top(limit int) (control.Top, error) {
	a.requestCount.Add(1)
	t := control.Top{Now: a.now(), SampleEvery: 1024, Reasons: map[string]float64{"drop_exact": 3000}}
	for i, source := range []string{"198.18.0.1/32", "2001:db8:1234:5678::/64", "198.18.0.2/32", "198.18.0.3/32", "198.18.0.4/32", "198.18.0.5/32", "198.18.0.6/32", "198.18.0.7/32"} {
		p := netip.MustParsePrefix(source)
		t.Talkers = append(t.Talkers, control.Talker{
			Source:  p,
			Rate:    float64(2000 / (i + 1)),
			Reasons: map[string]float64{"drop_exact": 2000},
			Ports:   []uint16{25},
			Last:    t.Now.Add(-time.Second),
			Block:   p,
			Cause:   "dictionary",
			Drops:   uint64(1234567 / (i + 1)),
		})
	}
	t.Talkers = t.Talkers[:min(limit, len(t.Talkers))]
	return t, nil
}

func (a *floodedAgent) Live(newest int) control.Live {
	l := control.Live{
		Node:     "mx1",
		Dropped:  uint64(8000 * a.requestCount.Load()),
		Blocks:   1234,
		Behind:   []control.Input{{ID: "/var/log/mail.log", Lag: 5 << 20, LagSeconds: 75}},
		Warnings: []string{"none of the logs mention the mail server's clients, although 40 connected in the last 10 minutes; add its log to `logs` in the config"},
	}
	for i := range newest {
		e := control.Listed{
			Listed: block.Listed{Entry: block.Entry{
				Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, 0, byte(i)}), 32),
				Kind:   block.Block,
				Cause:  block.Dictionary,
				Since:  a.now().Add(-time.Duration(i) * time.Minute),
				Until:  fixedNow.Add(72 * time.Hour),
				Reason: "unknown-recipient",
			}},
			Drops: uint64(i),
		}
		switch i {
		case 1:
			e.Prefix = netip.MustParsePrefix("2001:db8:1234:5678:9abc:def0:1234:5678/128")
			e.Cause = block.Manual
			e.Reason = "客户 4711\x1b[2J\u009b31m, blocked on request after repeated complaints from several of our users"
		case 2:
			e.Until = time.Time{}
		}
		l.Newest = append(l.Newest, e)
	}
	return l
}

// tmuxPane is a tmux terminal that runs a shell.
type tmuxPane struct {
	*testing.T
	socket string
}

func newTmuxPane(t *testing.T, width, height int, env ...string) *tmuxPane {
	t.Helper()
	testenv.Require(t, testenv.Program("tmux"))
	p := &tmuxPane{t, filepath.Join(t.TempDir(), "tmux")}
	args := []string{"-f", "/dev/null", "new-session", "-d", "-x", fmt.Sprint(width), "-y", fmt.Sprint(height)}
	for _, e := range append(env, "PS1=ready> ", "TZ=UTC", "LC_ALL=C.UTF-8") {
		args = append(args, "-e", e)
	}
	p.tmux(append(args, "bash", "--norc", "--noprofile")...)
	t.Cleanup(func() { p.tmux("kill-server") })
	p.waitFor("the shell is ready", func(s string) bool { return strings.Contains(s, "ready>") })
	return p
}

func (p *tmuxPane) tmux(args ...string) string {
	p.Helper()
	out, err := exec.Command("tmux", append([]string{"-u", "-S", p.socket}, args...)...).CombinedOutput()
	if err != nil {
		p.Fatalf("tmux %q: %v\n%s", args, err, out)
	}
	return string(out)
}

func (p *tmuxPane) sendKeys(keys ...string) {
	p.Helper()
	p.tmux(append([]string{"send-keys"}, keys...)...)
}

func (p *tmuxPane) capture() string {
	p.Helper()
	return p.tmux("capture-pane", "-p")
}

// captureWithScrollback returns the contents of the screen, including the lines that have scrolled off the top.
func (p *tmuxPane) captureWithScrollback() string {
	p.Helper()
	return p.tmux("capture-pane", "-p", "-S", "-")
}

// waitFor waits until ok returns true for the contents of the screen, and returns those contents.
func (p *tmuxPane) waitFor(what string, ok func(screen string) bool) string {
	p.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		s := p.capture()
		if ok(s) {
			return s
		}
		if time.Now().After(end) {
			p.Fatalf("timed out waiting until %s\n%s", what, s)
		}
	}
}

func (p *tmuxPane) waitForText(text string) string {
	p.Helper()
	return p.waitFor("it shows "+text, func(s string) bool { return strings.Contains(s, text) })
}

// TestTopLayoutAndKeyBindings checks that rows stay aligned with wide characters and long addresses, and that each key
// performs its documented action.
func TestTopLayoutAndKeyBindings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		width, height int
		term          string
		lines         []string // expected prefixes of some screen lines
	}{
		{80, 24, "linux", []string{
			"mx1  12:00:",
			"8000 packets/s dropped, 1234 clients blocked",
			"LOG BACKLOG /var/log/mail.log: 1m15s, 5242880 bytes",
			"WARNING none of the logs mention the mail server's clients, although 40",
			"  DROPPED NOW                             PACKETS/S    DROPS  CAUSE",
			"> 198.18.0.1                                   2000  1234567  dictionary attack>",
			"  2001:db8:1234:5678:9abc:def0:1234:5678         1m        1  manual: \"客户 471>",
		}},
		{200, 50, "xterm-256color", []string{
			"  198.18.0.7                                    250   154320  dictionary attack, port 25",
			`  2001:db8:1234:5678:9abc:def0:1234:5678         1m        1  manual: "客户 4711\x1b[2J\u009b31m, blocked on request after repeated`,
			"  198.19.0.30                                   30m       30  unknown recipients",
		}},
	} {
		t.Run(fmt.Sprintf("%dx%d", c.width, c.height), func(t *testing.T) {
			t.Parallel()
			a := &floodedAgent{fakeAgent: newFakeAgent()}
			p := newTmuxPane(t, c.width, c.height, "MXSHIELD_SOCKET="+serveAgent(t, a), "TERM="+c.term)
			p.sendKeys("mxshieldctl top", "Enter")
			for _, want := range append(c.lines, "8000 packets/s", topKeyHelp) {
				p.waitFor("a line begins with "+want, func(s string) bool {
					return strings.Contains("\n"+s, "\n"+want)
				})
			}
			if lines := strings.Split(p.capture(), "\n"); !strings.HasPrefix(lines[c.height-1], topKeyHelp) {
				t.Errorf("the last line is %q", lines[c.height-1])
			}
			p.sendKeys("j", "Down", "k", "Enter")
			p.waitForText("2001:db8:1234:5678::/64 in words")
			p.sendKeys("q", "k")
			p.waitForText("> 198.18.0.1 ")
			p.sendKeys("u")
			p.waitForText("Unblock 198.18.0.1 on all nodes? [y/N]")
			p.sendKeys("n")
			p.waitForText(topKeyHelp)
			if !a.isBlocked("198.18.0.1") {
				t.Error("the source was unblocked although the prompt was declined")
			}
			p.sendKeys("-l", "uy") // Send both keys at once, like pasted text.
			p.waitForText("[y/N]")
			p.sendKeys("y")
			p.waitForText("198.18.0.1 is unblocked")
			if a.isBlocked("198.18.0.1") {
				t.Error("the source is still blocked")
			}
			p.sendKeys("Escape")
			p.waitForText(topKeyHelp)
			p.sendKeys("a")
			p.waitForText("Add 198.18.0.1 to the allowlist? [y/N]")
			p.sendKeys("y")
			p.waitForText("198.18.0.1 is allowlisted permanently")
			p.sendKeys("q", "s")
			p.waitForText("interface    eth0")
			p.sendKeys("q", "h")
			p.waitForText("j, k, arrows")
			p.sendKeys("q", "Space")
			p.waitForText("PAUSED")
			p.sendKeys("Space", "q")
			p.waitFor("the shell prompt returns", func(s string) bool {
				return strings.HasSuffix(strings.TrimRight(s, "\n"), "\nready>")
			})
		})
	}
}

// TestTopRequiresTicketFromHelpdesk checks that a helpdesk user can unblock only after typing or pasting a ticket
// number.
func TestTopRequiresTicketFromHelpdesk(t *testing.T) {
	a := &floodedAgent{fakeAgent: newFakeAgent()}
	socket := control.HelpdeskSocket(filepath.Join(t.TempDir(), "sock"))
	l, err := socket.Listen()
	if err != nil {
		t.Fatal(err)
	}
	s := control.NewServer(a, slog.New(slog.DiscardHandler))
	s.Limit(socket.Rights)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, l) }()
	defer func() {
		cancel()
		<-done
	}()

	p := newTmuxPane(t, 100, 24, "MXSHIELD_SOCKET="+socket.Path)
	p.sendKeys("mxshieldctl top", "Enter")
	p.waitForText(topKeyHelp)
	const ticketPrompt = "Unblock 198.18.0.1 on all nodes? Ticket number:"
	for _, none := range []string{"Enter", "Escape"} {
		p.sendKeys("u")
		p.waitForText(ticketPrompt)
		p.sendKeys(none)
		p.waitForText(topKeyHelp)
	}
	p.sendKeys("u")
	p.waitForText(ticketPrompt)
	p.sendKeys("-l", "qy 4712")
	p.waitForText(ticketPrompt + " qy 4712")
	p.sendKeys("BSpace", "1")
	p.waitForText(ticketPrompt + " qy 4711")
	if !a.isBlocked("198.18.0.1") {
		t.Error("the source was unblocked without a ticket")
	}
	p.sendKeys("Enter")
	p.waitForText("198.18.0.1 is unblocked")
	if a.isBlocked("198.18.0.1") {
		t.Error("the source is still blocked")
	}
	p.sendKeys("q")
	p.waitForText(topKeyHelp)
	p.sendKeys("j", "j")
	p.waitForText("> 198.18.0.2 ")
	p.sendKeys("a")
	p.waitForText("Unblock 198.18.0.2 and allowlist it for 30 days? Ticket number:")
	p.sendKeys("7", "Enter")
	p.waitForText("198.18.0.2 is allowlisted")
}

func (d *fakeAgent) isBlocked(addr string) bool {
	return d.table.Decide(netip.MustParsePrefix(addr+"/32"), fixedNow).Drop
}

// TestTopRestoresTerminalOnExit checks that the terminal settings and the scrollback are intact however top exits.
func TestTopRestoresTerminalOnExit(t *testing.T) {
	p := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()}))
	settings := func(name string) string {
		t.Helper()
		p.sendKeys("clear; stty -g; echo "+name+" | tr a-z A-Z", "Enter")
		s := p.waitForText(strings.ToUpper(name))
		line, _, _ := strings.Cut(s, "\n")
		return line + p.tmux("display-message", "-p", "#{cursor_flag} #{wrap_flag} #{alternate_on} #{insert_flag}")
	}
	before := settings("before")
	for _, end := range []string{"q", "C-c", "C-\\", "TERM", "HUP", "INT", "QUIT", "KILL", "panic"} {
		command := "mxshieldctl top"
		if end == "panic" {
			command = "panicking-top"
		}
		p.sendKeys("echo earlier; "+command, "Enter")
		switch {
		case end == "panic":
			p.waitForText("main.main()")
		case end == strings.ToUpper(end) && len(end) > 3 || end == "HUP" || end == "INT":
			p.waitForText(topKeyHelp)
			p.sendSignal(end)
		default:
			p.waitForText(topKeyHelp)
			p.sendKeys(end)
		}
		p.waitFor("the shell prompt returns", func(s string) bool {
			return strings.HasSuffix(strings.TrimRight(s, "\n"), "ready>")
		})
		if all := p.captureWithScrollback(); !strings.Contains(all, "\nearlier\n") || end == "panic" && !strings.Contains(all, "\npanic: oops") {
			t.Errorf("after %s the terminal shows:\n%s", end, all)
		}
		if after := settings("after"); after != before {
			t.Errorf("terminal settings after %s: %q, want %q", end, after, before)
		}
		p.tmux("clear-history")
	}
}

// TestTopSuspendsAndResumes checks that the shell is usable after Ctrl-Z and that top continues after fg.
func TestTopSuspendsAndResumes(t *testing.T) {
	p := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()}))
	p.sendKeys("mxshieldctl top", "Enter")
	p.waitForText("8000 packets/s")
	p.sendKeys("C-z")
	p.waitForText("Stopped")
	p.sendKeys("clear; echo $((6 * 7)) is echoed", "Enter")
	p.waitForText("42 is echoed")
	p.sendKeys("fg", "Enter")
	p.waitForText("8000 packets/s")
	p.sendKeys("h")
	p.waitForText("j, k, arrows")
}

// sendSignal sends a signal to the program that runs in the pane.
func (p *tmuxPane) sendSignal(name string) {
	p.Helper()
	shell := strings.TrimSpace(p.tmux("display-message", "-p", "#{pane_pid}"))
	children, err := os.ReadFile(filepath.Join("/proc", shell, "task", shell, "children"))
	if err != nil {
		p.Skip("skipped: the kernel does not list child processes in /proc:", err)
	}
	if out, err := exec.Command("kill", "-"+name, strings.TrimSpace(string(children))).CombinedOutput(); err != nil {
		p.Fatalf("%v: %s", err, out)
	}
}

// runPanickingTop runs the top view with a background task that panics.
func runPanickingTop() {
	a := &floodedAgent{fakeAgent: newFakeAgent()}
	first, _ := a.Top(10)
	live := a.Live(10)
	first.Live = &live
	l := &topLoop{ctl: newCtl(os.Stdout, os.Stderr), ctx: context.Background(), callbacks: make(chan func())}
	l.update(&first, time.Now())
	l.runInBackground(func() func() { panic("oops") })
	if err := l.run(os.Stdin, os.Stdout); err != nil {
		panic(err)
	}
}

// TestTopSurvivesAgentRestartAndResize checks that top reports an unreachable agent, recovers when the agent returns,
// and adapts to the terminal size.
func TestTopSurvivesAgentRestartAndResize(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	a := &floodedAgent{fakeAgent: newFakeAgent()}
	socket := filepath.Join(t.TempDir(), "sock")
	start := func() (stop func()) {
		t.Helper()
		l, err := control.Listen(socket)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- control.NewServer(a, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
		return func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	stop := start()
	p := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+socket)
	p.sendKeys("mxshieldctl top", "Enter")
	p.waitForText("8000 packets/s")
	stop()
	p.waitForText("NO UPDATE for ")
	defer start()()
	p.waitFor("top receives data again", func(s string) bool { return !strings.Contains(s, "NO UPDATE") })
	for _, size := range [][2]string{{"120", "40"}, {"60", "12"}, {"10", "3"}, {"80", "24"}} {
		p.tmux("resize-window", "-x", size[0], "-y", size[1])
		p.waitFor("the page fits into "+strings.Join(size[:], "x"), func(s string) bool {
			lines := strings.Split(strings.TrimSuffix(s, "\n"), "\n")
			return fmt.Sprint(len(lines)) == size[1] && strings.HasPrefix(lines[0], "mx1  12") && strings.HasPrefix(lines[len(lines)-1], "w why")
		})
	}
}

// TestTopFallsBackToPlainTable checks that top prints a single table on a dumb terminal, with --limit, and with
// redirected input or output.
func TestTopFallsBackToPlainTable(t *testing.T) {
	socket := "MXSHIELD_SOCKET=" + serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()})
	for _, c := range [][2]string{{"dumb", "mxshieldctl top"}, {"xterm", "mxshieldctl top --limit 20"}, {"xterm", "mxshieldctl top | cat"}, {"xterm", "mxshieldctl top </dev/null"}} {
		p := newTmuxPane(t, 120, 24, socket)
		p.sendKeys("TERM="+c[0]+" "+c[1], "Enter")
		p.waitForText("total 3000 packets/s: blocked client")
		if s := p.waitForText("\nready>"); !strings.Contains(s, "CLIENT ") {
			t.Errorf("%s:\n%s", c[1], s)
		}
	}
}

// TestTopSelectionFollowsSource checks that a source stays selected after a key press even if the rows move, so that
// the user unblocks the intended source.
func TestTopSelectionFollowsSource(t *testing.T) {
	live := (&floodedAgent{fakeAgent: newFakeAgent()}).Live(10)
	first := control.Top{Now: fixedNow, Live: &live}
	second := first
	second.Talkers = []control.Talker{{Source: netip.MustParsePrefix("203.0.113.9/32")}}
	selected := func(p *topPage, answer *control.Top) string {
		p.update(answer, fixedNow)
		p.draw(80, 24, fixedNow)
		return p.rows[p.selectedRow].prefix.String()
	}
	for key, want := range map[screen.Key]string{0: "203.0.113.9/32", 'w': "198.19.0.0/32"} {
		p := topPage{}
		if got := selected(&p, &first); got != "198.19.0.0/32" {
			t.Errorf("initial selection is %s", got)
		}
		if key != 0 {
			p.handleKey(key, 24)
		}
		if got := selected(&p, &second); got != want {
			t.Errorf("after %q: %s, want %s", rune(key), got, want)
		}
	}
}

// TestTopPageFillsScreenHeight checks that a page has exactly as many lines as the screen, for any screen size and
// response.
func TestTopPageFillsScreenHeight(t *testing.T) {
	a := &floodedAgent{fakeAgent: newFakeAgent()}
	empty := control.Top{Live: &control.Live{}}
	busy, _ := a.Top(10)
	live := a.Live(100)
	busy.Live = &live
	for _, answer := range []*control.Top{&empty, &busy, newHostileValue[control.Top]().(*control.Top)} {
		p := topPage{}
		p.update(answer, fixedNow)
		for height := 1; height < 60; height++ {
			for _, width := range []int{0, 1, 10, 20, 21, 80, 200} {
				for _, keys := range []string{"", "j", "s", "u", "n", "h", " ", "q"} {
					for _, k := range keys {
						p.handleKey(screen.Key(k), height)
					}
					if page := p.draw(width, height, fixedNow); len(page) != height {
						t.Fatalf("%dx%d after %q: %d lines", width, height, keys, len(page))
					}
				}
			}
		}
	}
}

// fixedLiveAgent is a fakeAgent with a given status summary.
type fixedLiveAgent struct {
	*fakeAgent
	live control.Live
}

func (a fixedLiveAgent) Live(int) control.Live { return a.live }

func TestTopSaysWhenBlocksAreNotEnforced(t *testing.T) {
	for mode, live := range map[string]control.Live{"dry run": {DryRun: true}, "OFF": {Off: &control.Off{}}} {
		var out strings.Builder
		socket := serveAgent(t, fixedLiveAgent{newFakeAgent(), live})
		run(t.Context(), []string{"mxshieldctl", "--socket", socket, "top"}, &out, &out)
		if want := mode + ", so no packets are dropped"; !strings.Contains(out.String(), want) {
			t.Errorf("%s: top printed %q, want %q", mode, &out, want)
		}
		page := topPage{latestResponse: &control.Top{Live: &live}}
		drawn := fmt.Sprint(page.draw(80, 24, fixedNow))
		for _, want := range []string{"clients would be blocked", "WOULD BE BLOCKED"} {
			if !strings.Contains(drawn, want) {
				t.Errorf("%s: the interactive view is %s, want %q in it", mode, drawn, want)
			}
		}
	}
}
