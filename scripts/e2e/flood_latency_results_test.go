//go:build linux

package e2e

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

// window is how much of a fire a line of its table is about.
const window = 2 * time.Second

// honest is what happened to the messages of one kind of senders, by when they set out.
type honest struct {
	mu   sync.Mutex
	took [][]time.Duration // by window; -1: it was not delivered
}

func (h *honest) add(since, took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.took) <= int(since/window) {
		h.took = append(h.took, nil)
	}
	h.took[since/window] = append(h.took[since/window], took)
}

// from are the messages of the i-th window.
func (h *honest) from(i int) []time.Duration {
	if i < len(h.took) {
		return h.took[i]
	}
	return nil
}

func (h *honest) all() []time.Duration { return slices.Concat(h.took...) }

// quantile is false if it falls on a message that was not delivered.
func quantile(took []time.Duration, q float64) (d time.Duration, ok bool) {
	s := slices.Clone(took)
	slices.SortFunc(s, func(a, b time.Duration) int {
		if (a < 0) != (b < 0) {
			return map[bool]int{true: 1, false: -1}[a < 0]
		}
		return int(a - b)
	})
	if len(s) == 0 {
		return 0, false
	}
	d = s[min(int(q*float64(len(s))), len(s)-1)]
	return d, d >= 0
}

func failures(took []time.Duration) (n int) {
	for _, d := range took {
		if d < 0 {
			n++
		}
	}
	return n
}

// at is a quantile in milliseconds.
func at(took []time.Duration, q float64) string {
	d, ok := quantile(took, q)
	if !ok {
		return "-"
	}
	return fmt.Sprintf("%.0f", float64(d)/1e6)
}

func both(took []time.Duration) string { return at(took, 0.5) + " / " + at(took, 0.9) }

// figures are what came of a fire. CPU is in cores.
type figures struct {
	fire, shield              string
	known, strangers          honest
	served                    []int // attack sessions, by window
	processes                 int   // of the mail server, at most
	blocks, honestBlocks      int
	shieldCPU, mailCPU, other float64
	load                      string // before it

	mu                         sync.Mutex
	cutOff, unanswered, waited int // why messages were lost: the connection was ended; no answer for a minute; neither
}

func newFigures(f fire, s shield) *figures {
	return &figures{fire: f.words(), shield: s.name, served: make([]int, burns/window)}
}

func (f *figures) sessions() (n int) {
	for _, k := range f.served {
		n += k
	}
	return n
}

func (f *figures) String() string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s; shield: %s\n", f.fire, f.shield)
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "from\tknown p50, ms\tp90\tlost\tstrangers p50, ms\tp90\tlost\tattack sessions\t")
	line := func(name string, known, strangers []time.Duration, served int) {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%d\t%d\t\n", name, at(known, 0.5), at(known, 0.9), failures(known),
			at(strangers, 0.5), at(strangers, 0.9), failures(strangers), served)
	}
	for i, n := range f.served {
		line(fmt.Sprintf("%.0f s", (time.Duration(i)*window).Seconds()), f.known.from(i), f.strangers.from(i), n)
	}
	line("all", f.known.all(), f.strangers.all(), f.sessions())
	w.Flush()
	fmt.Fprintf(&b, "lost: %d cut off, %d without an answer for a minute, %d still waited a minute after the flood\n", f.cutOff, f.unanswered, f.waited)
	fmt.Fprintf(&b, "cores: shield %.2f, mail server %.2f, other work on this machine %.2f; up to %d smtpd processes; %d blocks, %d of them of honest senders; load before it %s",
		f.shieldCPU, f.mailCPU, f.other, f.processes, f.blocks, f.honestBlocks, f.load)
	return b.String()
}

// columns are the windows that stand in the Markdown table.
var columns = []int{0, 1, 3, 5, 9}

// markdown is for ctl/manual/figures.md.
func markdown(all []*figures) string {
	var b bytes.Buffer
	b.WriteString("| attack | shield |")
	for _, i := range columns {
		fmt.Fprintf(&b, " known, %.0f s |", (time.Duration(i) * window).Seconds())
	}
	b.WriteString(" lost | strangers | lost | sessions | shield's CPU | mail server's | other work |\n|")
	b.WriteString(strings.Repeat("---|", len(columns)+9) + "\n")
	last := ""
	for _, f := range all {
		name := f.fire
		if name == last {
			name = ""
		}
		last = f.fire
		fmt.Fprintf(&b, "| %s | %s |", name, f.shield)
		for _, i := range columns {
			fmt.Fprintf(&b, " %s |", both(f.known.from(i)))
		}
		fmt.Fprintf(&b, " %d | %s | %d | %d | %.2f | %.2f | %.2f |\n", failures(f.known.all()), both(f.strangers.all()), failures(f.strangers.all()),
			f.sessions(), f.shieldCPU, f.mailCPU, f.other)
	}
	return b.String()
}

// summary is for the README: mail of known senders in the whole flood.
func summary(all []*figures, shields []shield) string {
	var b bytes.Buffer
	b.WriteString("| flood |")
	for _, s := range shields {
		fmt.Fprintf(&b, " %s |", s.name)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(shields)))
	last := ""
	for i := 0; i < len(all); {
		if all[i].fire != last {
			last = all[i].fire
			fmt.Fprintf(&b, "\n| %s |", last)
		}
		for _, s := range shields {
			cell := "?" // it did not work
			if i < len(all) && all[i].fire == last && all[i].shield == s.name {
				cell = both(all[i].known.all())
				i++
			}
			fmt.Fprintf(&b, " %s |", cell)
		}
	}
	b.WriteString("\n")
	return b.String()
}
