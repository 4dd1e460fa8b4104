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
)

// attacked is an agent of a host under attack. Its answers are the same but for the count of dropped packets and the time.
type attacked struct {
	*desk
	asked atomic.Int64
}

func (a *attacked) now() time.Time { return frozen.Add(time.Duration(a.asked.Load()) * time.Second) }

func (a *attacked) Top(limit int) (control.Top, error) {
	a.asked.Add(1)
	t := control.Top{Now: a.now(), SampleEvery: 1024, Reasons: map[string]float64{"drop_exact": 3000}}
	for i, source := range []string{"198.18.0.1/32", "2001:db8:1234:5678::/64", "198.18.0.2/32", "198.18.0.3/32", "198.18.0.4/32", "198.18.0.5/32", "198.18.0.6/32", "198.18.0.7/32"} {
		p := netip.MustParsePrefix(source)
		t.Talkers = append(t.Talkers, control.Talker{
			Source: p, Rate: float64(2000 / (i + 1)), Reasons: map[string]float64{"drop_exact": 2000}, Ports: []uint16{25}, Last: t.Now.Add(-time.Second),
			Block: p, Cause: "dictionary", Drops: uint64(1234567 / (i + 1)),
		})
	}
	t.Talkers = t.Talkers[:min(limit, len(t.Talkers))]
	return t, nil
}

func (a *attacked) Live(newest int) control.Live {
	l := control.Live{
		Node: "mx1", Dropped: uint64(4000 * a.asked.Load()), Blocks: 1234,
		Behind:   []control.Input{{ID: "/var/log/mail.log", Lag: 5 << 20, LagSeconds: 75}},
		Warnings: []string{"no log tells of the clients of the mail server, though 40 talked to it in the last 10 minutes: is the log that it writes among `logs`?"},
	}
	for i := range newest {
		e := control.Listed{Listed: block.Listed{Entry: block.Entry{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, 0, byte(i)}), 32), Kind: block.Block, Cause: block.Dictionary,
			Since: a.now().Add(-time.Duration(i) * time.Minute), Until: frozen.Add(72 * time.Hour), Reason: "unknown-recipient",
		}}, Drops: uint64(i)}
		switch i {
		case 1:
			e.Prefix, e.Cause, e.Reason = netip.MustParsePrefix("2001:db8:1234:5678:9abc:def0:1234:5678/128"), block.Manual, "客户 4711\x1b[2J\u009b31m, by hand, because they asked for it and would not stop asking for it"
		case 2:
			e.Until = time.Time{}
		}
		l.Newest = append(l.Newest, e)
	}
	return l
}

// pane is a terminal with a shell in it.
type pane struct {
	*testing.T
	socket string
}

func newPane(t *testing.T, width, height int, env ...string) *pane {
	t.Helper()
	if _, err := exec.LookPath("tmux"); err != nil {
		t.Skip("no tmux here; apt install tmux")
	}
	p := &pane{t, filepath.Join(t.TempDir(), "tmux")}
	args := []string{"-f", "/dev/null", "new-session", "-d", "-x", fmt.Sprint(width), "-y", fmt.Sprint(height)}
	for _, e := range append(env, "PS1=ready> ", "TZ=UTC", "LC_ALL=C.UTF-8") {
		args = append(args, "-e", e)
	}
	p.tmux(append(args, "bash", "--norc", "--noprofile")...)
	t.Cleanup(func() { p.tmux("kill-server") })
	p.await("the shell is ready", func(s string) bool { return strings.Contains(s, "ready>") })
	return p
}

func (p *pane) tmux(args ...string) string {
	p.Helper()
	out, err := exec.Command("tmux", append([]string{"-u", "-S", p.socket}, args...)...).CombinedOutput()
	if err != nil {
		p.Fatalf("tmux %q: %v\n%s", args, err, out)
	}
	return string(out)
}

func (p *pane) keys(keys ...string) { p.Helper(); p.tmux(append([]string{"send-keys"}, keys...)...) }

func (p *pane) screen() string { p.Helper(); return p.tmux("capture-pane", "-p") }

// history returns also what has left the screen at its top.
func (p *pane) history() string { p.Helper(); return p.tmux("capture-pane", "-p", "-S", "-") }

// await waits until the screen is as it should be.
func (p *pane) await(what string, ok func(screen string) bool) string {
	p.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		s := p.screen()
		if ok(s) {
			return s
		}
		if time.Now().After(end) {
			p.Fatalf("not true: %s\n%s", what, s)
		}
	}
}

func (p *pane) shows(text string) string {
	p.Helper()
	return p.await("it shows "+text, func(s string) bool { return strings.Contains(s, text) })
}

// TestTopOnTerminal: every line has its place, also those with wide characters and long addresses, and the keys do what they say.
func TestTopOnTerminal(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		width, height int
		term          string
		lines         []string // the beginnings of some
	}{
		{80, 24, "linux", []string{
			"mx1  12:00:",
			"4000 packets/s dropped, 1234 sources blocked",
			"BEHIND /var/log/mail.log: 1m15s, 5242880 bytes",
			"WARNING no log tells of the clients of the mail server, though 40 talked to it",
			"  DROPPED NOW                             PACKETS/S    DROPS  CAUSE",
			"> 198.18.0.1                                   2000  1234567  dictionary, port >",
			"  2001:db8:1234:5678:9abc:def0:1234:5678      1m00s        1  manual: \"客户 471>",
		}},
		{200, 50, "xterm-256color", []string{
			"  198.18.0.7                                    250   154320  dictionary, port 25",
			`  2001:db8:1234:5678:9abc:def0:1234:5678      1m00s        1  manual: "客户 4711\x1b[2J\u009b31m, by hand, because they asked for it`,
			"  198.19.0.30                                30m00s       30  dictionary: unknown-recipient",
		}},
	} {
		t.Run(fmt.Sprintf("%dx%d", c.width, c.height), func(t *testing.T) {
			t.Parallel()
			a := &attacked{desk: newDesk()}
			p := newPane(t, c.width, c.height, "MXSHIELD_SOCKET="+serve(t, a), "TERM="+c.term)
			p.keys("mxshieldctl top", "Enter")
			for _, want := range append(c.lines, "4000 packets/s", topKeys) {
				p.await("a line begins with "+want, func(s string) bool { return strings.Contains("\n"+s, "\n"+want) })
			}
			if lines := strings.Split(p.screen(), "\n"); !strings.HasPrefix(lines[c.height-1], topKeys) {
				t.Errorf("the last line is %q", lines[c.height-1])
			}
			p.keys("j", "Down", "k", "Enter")
			p.shows("2001:db8:1234:5678::/64 in words")
			p.keys("q", "k")
			p.shows("> 198.18.0.1 ")
			p.keys("u")
			p.shows("Unblock 198.18.0.1, on all hosts? [y/N]")
			p.keys("n")
			p.shows(topKeys)
			if !a.drops("198.18.0.1") {
				t.Error("unblocked without consent")
			}
			p.keys("-l", "uy") // as if it was pasted
			p.shows("[y/N]")
			p.keys("y")
			p.shows("198.18.0.1 is unblocked")
			if a.drops("198.18.0.1") {
				t.Error("still blocked")
			}
			p.keys("Escape")
			p.shows(topKeys)
			p.keys("a")
			p.shows("Never block 198.18.0.1 automatically? [y/N]")
			p.keys("y")
			p.shows("198.18.0.1 is allowed without end")
			p.keys("q", "s")
			p.shows("eth0, native")
			p.keys("q", "h")
			p.shows("j, k, arrows")
			p.keys("q", "Space")
			p.shows("PAUSED")
			p.keys("Space", "q")
			p.await("the shell is back", func(s string) bool { return strings.HasSuffix(strings.TrimRight(s, "\n"), "\nready>") })
		})
	}
}

// TestTopOfHelpdesk: the helpdesk names a ticket, typed or pasted, and without one nothing happens.
func TestTopOfHelpdesk(t *testing.T) {
	a := &attacked{desk: newDesk()}
	socket := control.DeskSocket(filepath.Join(t.TempDir(), "sock"))
	l, err := socket.Listen()
	if err != nil {
		t.Fatal(err)
	}
	s := control.NewServer(a, slog.New(slog.DiscardHandler))
	s.Limit(socket.Rights)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, l) }()
	defer func() { cancel(); <-done }()

	p := newPane(t, 100, 24, "MXSHIELD_SOCKET="+socket.Path)
	p.keys("mxshieldctl top", "Enter")
	p.shows(topKeys)
	const asks = "Unblock 198.18.0.1, on all hosts? Ticket number:"
	for _, none := range []string{"Enter", "Escape"} {
		p.keys("u")
		p.shows(asks)
		p.keys(none)
		p.shows(topKeys)
	}
	p.keys("u")
	p.shows(asks)
	p.keys("-l", "qy 4712")
	p.shows(asks + " qy 4712")
	p.keys("BSpace", "1")
	p.shows(asks + " qy 4711")
	if !a.drops("198.18.0.1") {
		t.Error("unblocked without a ticket")
	}
	p.keys("Enter")
	p.shows("198.18.0.1 is unblocked")
	if a.drops("198.18.0.1") {
		t.Error("still blocked")
	}
	p.keys("q")
	p.shows(topKeys)
	p.keys("j", "j")
	p.shows("> 198.18.0.2 ")
	p.keys("a")
	p.shows("Let 198.18.0.2 in for 30 days? Ticket number:")
	p.keys("7", "Enter")
	p.shows("198.18.0.2 is allowed")
}

func (d *desk) drops(addr string) bool {
	return d.table.Decide(netip.MustParsePrefix(addr+"/32"), frozen).Drop
}

// TestTerminalAfterTop: however top ends, the terminal has its old settings, and what stood there can be scrolled back to.
func TestTerminalAfterTop(t *testing.T) {
	p := newPane(t, 80, 24, "MXSHIELD_SOCKET="+serve(t, &attacked{desk: newDesk()}))
	settings := func(name string) string {
		t.Helper()
		p.keys("clear; stty -g; echo "+name+" | tr a-z A-Z", "Enter")
		s := p.shows(strings.ToUpper(name))
		line, _, _ := strings.Cut(s, "\n")
		return line + p.tmux("display-message", "-p", "#{cursor_flag} #{wrap_flag} #{alternate_on} #{insert_flag}")
	}
	before := settings("before")
	for _, end := range []string{"q", "C-c", "C-\\", "TERM", "HUP", "INT", "QUIT", "KILL", "panic"} {
		command := "mxshieldctl top"
		if end == "panic" {
			command = "clumsy"
		}
		p.keys("echo earlier; "+command, "Enter")
		switch {
		case end == "panic":
			p.shows("main.main()")
		case end == strings.ToUpper(end) && len(end) > 3 || end == "HUP" || end == "INT":
			p.shows(topKeys)
			p.signal(end)
		default:
			p.shows(topKeys)
			p.keys(end)
		}
		p.await("the shell is back", func(s string) bool { return strings.HasSuffix(strings.TrimRight(s, "\n"), "ready>") })
		if all := p.history(); !strings.Contains(all, "\nearlier\n") || end == "panic" && !strings.Contains(all, "\npanic: oops") {
			t.Errorf("after %s the terminal has:\n%s", end, all)
		}
		if after := settings("after"); after != before {
			t.Errorf("after %s: %q, before %q", end, after, before)
		}
		p.tmux("clear-history")
	}
}

// TestStoppedTop: Ctrl-Z gives the terminal back for a while.
func TestStoppedTop(t *testing.T) {
	p := newPane(t, 80, 24, "MXSHIELD_SOCKET="+serve(t, &attacked{desk: newDesk()}))
	p.keys("mxshieldctl top", "Enter")
	p.shows("4000 packets/s")
	p.keys("C-z")
	p.shows("Stopped")
	p.keys("clear; echo $((6 * 7)) is echoed", "Enter")
	p.shows("42 is echoed")
	p.keys("fg", "Enter")
	p.shows("4000 packets/s")
	p.keys("h")
	p.shows("j, k, arrows")
}

// signal sends a signal to the program that runs in the pane.
func (p *pane) signal(name string) {
	p.Helper()
	shell := strings.TrimSpace(p.tmux("display-message", "-p", "#{pane_pid}"))
	children, err := os.ReadFile(filepath.Join("/proc", shell, "task", shell, "children"))
	if err != nil {
		p.Skip("this kernel does not say who is whose child:", err)
	}
	if out, err := exec.Command("kill", "-"+name, strings.TrimSpace(string(children))).CombinedOutput(); err != nil {
		p.Fatalf("%v: %s", err, out)
	}
}

// clumsy is top with a fault.
func clumsy() {
	a := &attacked{desk: newDesk()}
	first, _ := a.Top(10)
	live := a.Live(10)
	first.Live = &live
	w := &watcher{ctl: newCtl(os.Stdout, os.Stderr), ctx: context.Background(), done: make(chan func())}
	w.answered(&first, time.Now())
	w.beside(func() func() { panic("oops") })
	if err := w.run(os.Stdin, os.Stdout); err != nil {
		panic(err)
	}
}

// TestTopWithoutAgent: while no agent answers, top says so, and it goes on when the agent is back. It follows the size of the terminal.
func TestTopWithoutAgent(t *testing.T) {
	t.Parallel()
	a, socket := &attacked{desk: newDesk()}, filepath.Join(t.TempDir(), "sock")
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
	p := newPane(t, 80, 24, "MXSHIELD_SOCKET="+socket)
	p.keys("mxshieldctl top", "Enter")
	p.shows("4000 packets/s")
	stop()
	p.shows("NOTHING NEW for ")
	defer start()()
	p.await("it goes on", func(s string) bool { return !strings.Contains(s, "NOTHING NEW") })
	for _, size := range [][2]string{{"120", "40"}, {"60", "12"}, {"10", "3"}, {"80", "24"}} {
		p.tmux("resize-window", "-x", size[0], "-y", size[1])
		p.await("the page fits into "+strings.Join(size[:], "x"), func(s string) bool {
			lines := strings.Split(strings.TrimSuffix(s, "\n"), "\n")
			return fmt.Sprint(len(lines)) == size[1] && strings.HasPrefix(lines[0], "mx1  12") && strings.HasPrefix(lines[len(lines)-1], "w why")
		})
	}
}

// TestPlainTop: on a terminal that cannot draw, and with --limit, top prints its table as release 0.1.0 did.
func TestPlainTop(t *testing.T) {
	socket := "MXSHIELD_SOCKET=" + serve(t, &attacked{desk: newDesk()})
	for _, c := range [][2]string{{"dumb", "mxshieldctl top"}, {"xterm", "mxshieldctl top --limit 20"}, {"xterm", "mxshieldctl top | cat"}, {"xterm", "mxshieldctl top </dev/null"}} {
		p := newPane(t, 120, 24, socket)
		p.keys("TERM="+c[0]+" "+c[1], "Enter")
		p.shows("all together 3000 packets/s: exact")
		if s := p.shows("\nready>"); !strings.Contains(s, "SOURCE ") {
			t.Errorf("%s:\n%s", c[1], s)
		}
	}
}

// TestSelection: whoever has looked at a source can unblock it, although the rows have moved.
func TestSelection(t *testing.T) {
	live := (&attacked{desk: newDesk()}).Live(10)
	first := control.Top{Now: frozen, Live: &live}
	second := first
	second.Talkers = []control.Talker{{Source: netip.MustParsePrefix("203.0.113.9/32")}}
	selected := func(p *topPage, answer *control.Top) string {
		p.answered(answer, frozen)
		p.draw(80, 24, frozen)
		return p.rows[p.selected].prefix.String()
	}
	for key, want := range map[screen.Key]string{0: "203.0.113.9/32", 'w': "198.19.0.0/32"} {
		p := topPage{}
		if got := selected(&p, &first); got != "198.19.0.0/32" {
			t.Errorf("first %s", got)
		}
		if key != 0 {
			p.press(key, 24)
		}
		if got := selected(&p, &second); got != want {
			t.Errorf("after %q: %s, want %s", rune(key), got, want)
		}
	}
}

// TestTopPages: a page has as many lines as the screen, of whatever size, and whatever the agent answers.
func TestTopPages(t *testing.T) {
	a := &attacked{desk: newDesk()}
	empty := control.Top{Live: &control.Live{}}
	busy, _ := a.Top(10)
	live := a.Live(100)
	busy.Live = &live
	for _, answer := range []*control.Top{&empty, &busy, filled[control.Top]().(*control.Top)} {
		p := topPage{}
		p.answered(answer, frozen)
		for height := 1; height < 60; height++ {
			for _, width := range []int{0, 1, 10, 20, 21, 80, 200} {
				for _, keys := range []string{"", "j", "s", "u", "n", "h", " ", "q"} {
					for _, k := range keys {
						p.press(screen.Key(k), height)
					}
					if page := p.draw(width, height, frozen); len(page) != height {
						t.Fatalf("%dx%d after %q: %d lines", width, height, keys, len(page))
					}
				}
			}
		}
	}
}
