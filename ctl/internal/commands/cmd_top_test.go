package commands

import (
	"context"
	"fmt"
	"net/netip"
	"os"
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

// now advances by one second with each call of Top.
func (a *floodedAgent) now() time.Time {
	return fixedNow.Add(time.Duration(a.requestCount.Load()) * time.Second)
}

// Top returns eight blocked sources. The nth has 1/n of the first one's rate and drops.
func (a *floodedAgent) Top(limit int) (control.Top, error) {
	a.requestCount.Add(1)
	top := control.Top{Now: a.now(), SampleEvery: 1024, Reasons: map[string]float64{"drop_exact": 3000}}
	for i, source := range []string{
		"198.18.0.1/32", "2001:db8:1234:5678::/64", "198.18.0.2/32", "198.18.0.3/32",
		"198.18.0.4/32", "198.18.0.5/32", "198.18.0.6/32", "198.18.0.7/32",
	} {
		p := netip.MustParsePrefix(source)
		top.Talkers = append(top.Talkers, control.Talker{
			Source:  p,
			Rate:    float64(2000 / (i + 1)),
			Reasons: map[string]float64{"drop_exact": 2000},
			Ports:   []uint16{25},
			Last:    top.Now.Add(-time.Second),
			Block:   p,
			Cause:   "dictionary",
			Drops:   uint64(1234567 / (i + 1)),
		})
	}
	top.Talkers = top.Talkers[:min(limit, len(top.Talkers))]
	return top, nil
}

// Live reports 8000 dropped packets per second. Of the newest blocks, number i is for 198.19.0.i, is i minutes old and
// has dropped i packets. Number 1 has a long address and a hostile reason instead, and number 2 is permanent.
func (a *floodedAgent) Live(newest int) control.Live {
	live := control.Live{
		Node:    "mx1",
		Dropped: uint64(8000 * a.requestCount.Load()),
		Blocks:  1234,
		Behind:  []control.Input{{ID: "/var/log/mail.log", Lag: 5 << 20, LagSeconds: 75}},
		Warnings: []string{"none of the logs mention the mail server's clients, " +
			"although 40 connected in the last 10 minutes; add its log to `logs` in the config"},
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
			e.Reason = "客户 4711\x1b[2J\u009b31m, " +
				"blocked on request after repeated complaints from several of our users"
		case 2:
			e.Until = time.Time{}
		}
		live.Newest = append(live.Newest, e)
	}
	return live
}

// TestTopLayoutAndKeyBindings checks that rows stay aligned with wide characters and long addresses, and that each key
// performs its documented action.
func TestTopLayoutAndKeyBindings(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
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
			`  2001:db8:1234:5678:9abc:def0:1234:5678         1m        1  manual: ` +
				`"客户 4711\x1b[2J\u009b31m, blocked on request after repeated`,
			"  198.19.0.30                                   30m       30  unknown recipients",
		}},
	} {
		t.Run(fmt.Sprintf("%dx%d", tt.width, tt.height), func(t *testing.T) {
			t.Parallel()
			agent := &floodedAgent{fakeAgent: newFakeAgent()}
			pane := newTmuxPane(t, tt.width, tt.height, "MXSHIELD_SOCKET="+serveAgent(t, agent), "TERM="+tt.term)

			pane.sendKeys("mxshieldctl top", "Enter")
			for _, want := range append(tt.lines, "8000 packets/s", topKeyHelp) {
				pane.waitFor("a line begins with "+want, func(s string) bool {
					return strings.Contains("\n"+s, "\n"+want)
				})
			}
			if lines := strings.Split(pane.capture(), "\n"); !strings.HasPrefix(lines[tt.height-1], topKeyHelp) {
				t.Errorf("the last line is %q, want the key help", lines[tt.height-1])
			}

			// Select a row and ask why it is blocked.
			pane.sendKeys("j", "Down", "k", "Enter")
			pane.waitForText("2001:db8:1234:5678::/64 in words")
			pane.sendKeys("q", "k")
			pane.waitForText("> 198.18.0.1 ")

			// Decline to unblock it.
			pane.sendKeys("u")
			pane.waitForText("Unblock 198.18.0.1 on all nodes? [y/N]")
			pane.sendKeys("n")
			pane.waitForText(topKeyHelp)
			if !agent.isBlocked("198.18.0.1") {
				t.Error("the source was unblocked although the prompt was declined")
			}

			// Pasted text must not confirm a prompt, but a typed key does.
			pane.sendKeys("-l", "uy")
			pane.waitForText("[y/N]")
			pane.sendKeys("y")
			pane.waitForText("198.18.0.1 is unblocked")
			if agent.isBlocked("198.18.0.1") {
				t.Error("the source is still blocked")
			}
			pane.sendKeys("Escape")
			pane.waitForText(topKeyHelp)

			// Allowlist it.
			pane.sendKeys("a")
			pane.waitForText("Add 198.18.0.1 to the allowlist? [y/N]")
			pane.sendKeys("y")
			pane.waitForText("198.18.0.1 is allowlisted permanently")

			// Show the status and the help, pause, and quit.
			pane.sendKeys("q", "s")
			pane.waitForText("interface    eth0")
			pane.sendKeys("q", "h")
			pane.waitForText("j, k, arrows")
			pane.sendKeys("q", "Space")
			pane.waitForText("PAUSED")
			pane.sendKeys("Space", "q")
			pane.waitFor("the shell prompt returns", func(s string) bool {
				return strings.HasSuffix(strings.TrimRight(s, "\n"), "\nready>")
			})
		})
	}
}

// TestTopRequiresTicketFromHelpdesk checks that a helpdesk user can unblock only after typing or pasting a ticket
// number.
func TestTopRequiresTicketFromHelpdesk(t *testing.T) {
	agent := &floodedAgent{fakeAgent: newFakeAgent()}
	socket := control.HelpdeskSocket(filepath.Join(t.TempDir(), "sock"))
	l, err := socket.Listen()
	if err != nil {
		t.Fatal(err)
	}
	server := newControlServer(agent)
	server.Limit(socket.Rights)
	stop := startServer(t, server, l)
	defer stop()

	pane := newTmuxPane(t, 100, 24, "MXSHIELD_SOCKET="+socket.Path)
	pane.sendKeys("mxshieldctl top", "Enter")
	pane.waitForText(topKeyHelp)

	// Without a ticket, the prompt closes and nothing happens.
	const ticketPrompt = "Unblock 198.18.0.1 on all nodes? Ticket number:"
	for _, key := range []string{"Enter", "Escape"} {
		pane.sendKeys("u")
		pane.waitForText(ticketPrompt)
		pane.sendKeys(key)
		pane.waitForText(topKeyHelp)
	}

	// Type a ticket that starts with command keys, correct it, and confirm.
	pane.sendKeys("u")
	pane.waitForText(ticketPrompt)
	pane.sendKeys("-l", "qy 4712")
	pane.waitForText(ticketPrompt + " qy 4712")
	pane.sendKeys("BSpace", "1")
	pane.waitForText(ticketPrompt + " qy 4711")
	if !agent.isBlocked("198.18.0.1") {
		t.Error("the source was unblocked without a ticket")
	}
	pane.sendKeys("Enter")
	pane.waitForText("198.18.0.1 is unblocked")
	if agent.isBlocked("198.18.0.1") {
		t.Error("the source is still blocked")
	}
	pane.sendKeys("q")
	pane.waitForText(topKeyHelp)

	// Allowlisting needs a ticket too.
	pane.sendKeys("j", "j")
	pane.waitForText("> 198.18.0.2 ")
	pane.sendKeys("a")
	pane.waitForText("Unblock 198.18.0.2 and allowlist it for 30 days? Ticket number:")
	pane.sendKeys("7", "Enter")
	pane.waitForText("198.18.0.2 is allowlisted")
}

// TestTopRestoresTerminalOnExit checks that the terminal settings and the scrollback are intact however top exits.
func TestTopRestoresTerminalOnExit(t *testing.T) {
	pane := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()}))

	// settings returns the output of stty and the terminal's modes. It echoes name in upper case to mark the end.
	settings := func(name string) string {
		t.Helper()
		pane.sendKeys("clear; stty -g; echo "+name+" | tr a-z A-Z", "Enter")
		s := pane.waitForText(strings.ToUpper(name))
		line, _, _ := strings.Cut(s, "\n")
		return line + pane.tmux("display-message", "-p", "#{cursor_flag} #{wrap_flag} #{alternate_on} #{insert_flag}")
	}
	before := settings("before")

	for round, end := range []string{"q", "C-c", "C-\\", "TERM", "HUP", "INT", "QUIT", "KILL", "panic"} {
		command := "mxshieldctl top"
		if end == "panic" {
			command = "panicking-top"
		}
		pane.sendKeys("echo earlier; "+command, "Enter")

		switch end {
		case "panic":
			pane.waitForText("main.main()")
		case "TERM", "HUP", "INT", "QUIT", "KILL":
			pane.waitForText(topKeyHelp)
			pane.sendSignal(end)
		default:
			pane.waitForText(topKeyHelp)
			pane.sendKeys(end)
		}
		pane.waitFor("the shell prompt returns", func(s string) bool {
			return strings.HasSuffix(strings.TrimRight(s, "\n"), "ready>")
		})

		shown := pane.captureWithScrollback()
		wantContains(t, "terminal after "+end, shown, "\nearlier\n")
		if end == "panic" {
			wantContains(t, "terminal after a panic", shown, "\npanic: oops")
		}
		if after := settings(fmt.Sprint("after", round)); after != before {
			t.Errorf("terminal settings after %s: %q, want %q", end, after, before)
		}
		pane.tmux("clear-history")
	}
}

// TestTopSuspendsAndResumes checks that the shell is usable after Ctrl-Z and that top continues after fg.
func TestTopSuspendsAndResumes(t *testing.T) {
	pane := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()}))
	pane.sendKeys("mxshieldctl top", "Enter")
	pane.waitForText("8000 packets/s")

	pane.sendKeys("C-z")
	pane.waitForText("Stopped")
	pane.sendKeys("clear; echo $((6 * 7)) is echoed", "Enter")
	pane.waitForText("42 is echoed")

	pane.sendKeys("fg", "Enter")
	pane.waitForText("8000 packets/s")
	pane.sendKeys("h")
	pane.waitForText("j, k, arrows")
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
	agent := &floodedAgent{fakeAgent: newFakeAgent()}
	socket := filepath.Join(t.TempDir(), "sock")
	start := func() (stop func()) {
		t.Helper()
		l, err := control.Listen(socket)
		if err != nil {
			t.Fatal(err)
		}
		return startServer(t, newControlServer(agent), l)
	}

	stop := start()
	pane := newTmuxPane(t, 80, 24, "MXSHIELD_SOCKET="+socket)
	pane.sendKeys("mxshieldctl top", "Enter")
	pane.waitForText("8000 packets/s")

	// Restart the agent.
	stop()
	pane.waitForText("NO UPDATE for ")
	defer start()()
	pane.waitFor("top receives data again", func(s string) bool { return !strings.Contains(s, "NO UPDATE") })

	// Resize the terminal.
	for _, size := range [][2]string{{"120", "40"}, {"60", "12"}, {"10", "3"}, {"80", "24"}} {
		pane.tmux("resize-window", "-x", size[0], "-y", size[1])
		pane.waitFor("the page fits into "+strings.Join(size[:], "x"), func(s string) bool {
			lines := strings.Split(strings.TrimSuffix(s, "\n"), "\n")
			hasHeight := fmt.Sprint(len(lines)) == size[1]
			return hasHeight && strings.HasPrefix(lines[0], "mx1  12") &&
				strings.HasPrefix(lines[len(lines)-1], "w why")
		})
	}
}

// TestTopFallsBackToPlainTable checks that top prints a single table on a dumb terminal, with --limit, and with
// redirected input or output.
func TestTopFallsBackToPlainTable(t *testing.T) {
	socket := "MXSHIELD_SOCKET=" + serveAgent(t, &floodedAgent{fakeAgent: newFakeAgent()})
	for _, command := range []string{
		"TERM=dumb mxshieldctl top",
		"TERM=xterm mxshieldctl top --limit 20",
		"TERM=xterm mxshieldctl top | cat",
		"TERM=xterm mxshieldctl top </dev/null",
	} {
		pane := newTmuxPane(t, 120, 24, socket)
		pane.sendKeys(command, "Enter")

		pane.waitForText("total 3000 packets/s: blocked client")
		shown := pane.waitForText("\nready>")
		wantContains(t, "output of "+command, shown, "CLIENT ")
	}
}

// TestTopSelectionFollowsSource checks that a source stays selected after a key press even if the rows move, so that
// the user unblocks the intended source.
func TestTopSelectionFollowsSource(t *testing.T) {
	live := (&floodedAgent{fakeAgent: newFakeAgent()}).Live(10)
	first := control.Top{Now: fixedNow, Live: &live}
	second := first
	second.Talkers = []control.Talker{{Source: netip.MustParsePrefix("203.0.113.9/32")}}
	// selected shows a response on the page, and returns the source that is then selected.
	selected := func(p *topPage, response *control.Top) string {
		p.update(response, fixedNow)
		p.draw(80, 24, fixedNow)
		return p.rows[p.selectedRow].prefix.String()
	}
	const oldFirstRow, newFirstRow = "198.19.0.0/32", "203.0.113.9/32"

	// Until a key is pressed, the first row is selected.
	var untouched topPage
	if got := selected(&untouched, &first); got != oldFirstRow {
		t.Errorf("the initial selection is %s, want %s", got, oldFirstRow)
	}
	if got := selected(&untouched, &second); got != newFirstRow {
		t.Errorf("after a new first row, the selection is %s, want %s", got, newFirstRow)
	}

	// After a key, the selection stays with its source.
	var touched topPage
	selected(&touched, &first)
	touched.handleKey('w', 24)
	if got := selected(&touched, &second); got != oldFirstRow {
		t.Errorf("after a key and a new first row, the selection is %s, want %s", got, oldFirstRow)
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
	hostile := newHostileValue[control.Top]().(*control.Top)

	for _, answer := range []*control.Top{&empty, &busy, hostile} {
		p := topPage{}
		p.update(answer, fixedNow)
		for height := 1; height < 60; height++ {
			for _, width := range []int{0, 1, 10, 20, 21, 80, 200} {
				for _, keys := range []string{"", "j", "s", "u", "n", "h", " ", "q"} {
					for _, k := range keys {
						p.handleKey(screen.Key(k), height)
					}
					if page := p.draw(width, height, fixedNow); len(page) != height {
						t.Fatalf("page of %dx%d after the keys %q has %d lines, want %d",
							width, height, keys, len(page), height)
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
		socket := serveAgent(t, fixedLiveAgent{newFakeAgent(), live})
		got := runCtl(t, "--socket", socket, "top")
		wantContains(t, "table in the mode "+mode, got.stdout, mode+", so no packets are dropped")

		page := topPage{latestResponse: &control.Top{Live: &live}}
		drawn := fmt.Sprint(page.draw(80, 24, fixedNow))
		wantContains(t, "interactive view in the mode "+mode, drawn, "clients would be blocked", "WOULD BE BLOCKED")
	}
}
