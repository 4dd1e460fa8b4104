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

// reportWindow is the period that one row of a flood's result table covers.
const reportWindow = 2 * time.Second

// deliveryHistory records the delivery latencies of one class of legitimate senders, grouped by the time window in
// which each delivery started.
type deliveryHistory struct {
	mu        sync.Mutex
	latencies [][]time.Duration // indexed by window; -1 marks an undelivered message
}

func (h *deliveryHistory) add(startOffset, took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.latencies) <= int(startOffset/reportWindow) {
		h.latencies = append(h.latencies, nil)
	}
	h.latencies[startOffset/reportWindow] = append(h.latencies[startOffset/reportWindow], took)
}

// inWindow returns the latencies of the deliveries that started in the i-th window.
func (h *deliveryHistory) inWindow(i int) []time.Duration {
	if i < len(h.latencies) {
		return h.latencies[i]
	}
	return nil
}

func (h *deliveryHistory) all() []time.Duration { return slices.Concat(h.latencies...) }

// quantile returns the q-quantile of the latencies, with undelivered messages sorted last. The result ok is false if
// there are no latencies or the quantile falls on an undelivered message.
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

func countUndelivered(took []time.Duration) (n int) {
	for _, d := range took {
		if d < 0 {
			n++
		}
	}
	return n
}

// formatQuantile formats the q-quantile of the latencies in milliseconds, or returns "-" if it is undefined.
func formatQuantile(took []time.Duration, q float64) string {
	d, ok := quantile(took, q)
	if !ok {
		return "-"
	}
	return fmt.Sprintf("%.0f", float64(d)/1e6)
}

func formatMedianAndP90(took []time.Duration) string {
	return formatQuantile(took, 0.5) + " / " + formatQuantile(took, 0.9)
}

// floodResult holds the measurements of one flood scenario with one defense. CPU usage is in cores.
type floodResult struct {
	scenario, defense             string
	known, unknown                deliveryHistory
	attackSessions                []int // served attack sessions in each window
	peakProcesses                 int   // peak number of smtpd processes
	blocks, falsePositives        int
	defenseCPU, mailCPU, otherCPU float64
	loadBefore                    string // load average before the flood

	mu sync.Mutex
	// These fields count undelivered messages by cause: the connection was closed, there was no response for a minute,
	// or the delivery was still pending at the end of the run.
	disconnected, timedOut, stillPending int
}

func newFloodResult(f floodScenario, s defense) *floodResult {
	return &floodResult{scenario: f.description(), defense: s.name, attackSessions: make([]int, floodDuration/reportWindow)}
}

func (f *floodResult) totalAttackSessions() (n int) {
	for _, k := range f.attackSessions {
		n += k
	}
	return n
}

func (f *floodResult) String() string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s; defense: %s\n", f.scenario, f.defense)
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "Window\tKnown, median (ms)\tp90\tLost\tUnknown, median (ms)\tp90\tLost\tAttack sessions\t")
	line := func(name string, known, unknown []time.Duration, served int) {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%d\t%d\t\n", name, formatQuantile(known, 0.5), formatQuantile(known, 0.9), countUndelivered(known),
			formatQuantile(unknown, 0.5), formatQuantile(unknown, 0.9), countUndelivered(unknown), served)
	}
	for i, n := range f.attackSessions {
		line(fmt.Sprintf("%.0f s", (time.Duration(i)*reportWindow).Seconds()), f.known.inWindow(i), f.unknown.inWindow(i), n)
	}
	line("all", f.known.all(), f.unknown.all(), f.totalAttackSessions())
	w.Flush()
	fmt.Fprintf(&b, "Lost: %d disconnected, %d timed out, %d still pending a minute after the flood\n", f.disconnected, f.timedOut, f.stillPending)
	fmt.Fprintf(&b, "CPU (cores): defense %.2f, mail server %.2f, other processes %.2f; up to %d smtpd processes; %d blocks, %d false positives; load average before the flood %s",
		f.defenseCPU, f.mailCPU, f.otherCPU, f.peakProcesses, f.blocks, f.falsePositives, f.loadBefore)
	return b.String()
}

// formatThousands formats a number below one million with a thousands separator, as the manual does.
func formatThousands(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d,%03d", n/1000, n%1000)
}

// markdownWindows lists the indexes of the time windows that appear as columns in the Markdown table.
var markdownWindows = []int{0, 1, 3, 5, 9}

// formatMarkdownTable formats the results as the table in ctl/manual/benchmarks.md. The manual omits the last column,
// which shows whether other processes disturbed the measurement.
func formatMarkdownTable(all []*floodResult) string {
	var b bytes.Buffer
	b.WriteString("| Attack | Defense |")
	for _, i := range markdownWindows {
		fmt.Fprintf(&b, " Known, %.0f s |", (time.Duration(i) * reportWindow).Seconds())
	}
	b.WriteString(" Known, lost | Unknown | Unknown, lost | Attack sessions | Defense CPU | Postfix CPU | Other CPU |\n|")
	b.WriteString(strings.Repeat("---|", len(markdownWindows)+9) + "\n")
	last := ""
	for _, f := range all {
		name := f.scenario
		if name == last {
			name = ""
		}
		last = f.scenario
		fmt.Fprintf(&b, "| %s | %s |", name, f.defense)
		for _, i := range markdownWindows {
			fmt.Fprintf(&b, " %s |", formatMedianAndP90(f.known.inWindow(i)))
		}
		fmt.Fprintf(&b, " %d | %s | %d | %d | %.2f | %.2f | %.2f |\n", countUndelivered(f.known.all()), formatMedianAndP90(f.unknown.all()), countUndelivered(f.unknown.all()),
			f.totalAttackSessions(), f.defenseCPU, f.mailCPU, f.otherCPU)
	}
	return b.String()
}

// formatSummaryTable formats the README's table of the delivery latency of known senders over each whole flood.
func formatSummaryTable(all []*floodResult, defenses []defense) string {
	var b bytes.Buffer
	b.WriteString("| Attack |")
	for _, s := range defenses {
		fmt.Fprintf(&b, " %s |", s.name)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(defenses)))
	last := ""
	for i := 0; i < len(all); {
		if all[i].scenario != last {
			last = all[i].scenario
			fmt.Fprintf(&b, "\n| %s |", last)
		}
		for _, s := range defenses {
			cell := "?" // shown if the run failed
			if i < len(all) && all[i].scenario == last && all[i].defense == s.name {
				cell = formatMedianAndP90(all[i].known.all())
				i++
			}
			fmt.Fprintf(&b, " %s |", cell)
		}
	}
	b.WriteString("\n")
	return b.String()
}
