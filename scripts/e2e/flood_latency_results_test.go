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

	"github.com/mxshield/mxshield/scripts/lab"
)

// reportWindow is the period that one row of a flood's result table covers.
const reportWindow = 2 * time.Second

// deliveryHistory records the delivery latencies of one class of legitimate senders, grouped by the time window in
// which each delivery started.
type deliveryHistory struct {
	mu        sync.Mutex
	latencies [][]time.Duration // indexed by window; -1 marks an undelivered message
	// These fields count undelivered messages by cause: a 421 reply, another rejection or a closed connection, and no
	// result by the end of the run.
	deferred, failed, pending int
}

// record adds the result of one delivery attempt. A message that is deferred with 421 counts as undelivered, however
// fast the reply was, because a real MTA retries only after several minutes.
func (h *deliveryHistory) record(startOffset time.Duration, r lab.LegitimateResult) {
	if r.Accepted > 0 {
		h.add(startOffset, r.Latencies[0])
		return
	}
	h.add(startOffset, -1)
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case strings.HasPrefix(r.Last, "421 "):
		h.deferred++
	case r.Refused+r.Rejected+r.Ended+r.ConnectErrors > 0:
		h.failed++
	default:
		h.pending++
	}
}

// formatLost formats the number of undelivered messages, followed in parentheses by the number that got a 421 reply.
func (h *deliveryHistory) formatLost() string {
	s := fmt.Sprint(countUndelivered(h.all()))
	if h.deferred > 0 {
		s += fmt.Sprintf(" (%d)", h.deferred)
	}
	return s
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
	loadBefore                    string        // load average before the flood
	listenOverflows               int           // packets dropped because the accept queue was full
	floodModeAfter                time.Duration // time until the agent entered flood mode; 0 if it did not

	mu sync.Mutex // guards attackSessions
}

func newFloodResult(f floodScenario, s defense) *floodResult {
	return &floodResult{scenario: f.description(), defense: strings.TrimSuffix(s.name, ", flood: auto"),
		attackSessions: make([]int, (floodDuration+reportWindow-1)/reportWindow)}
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
	fmt.Fprintf(&b, "Lost (known + unknown): %d + %d got 421, %d + %d were rejected or disconnected, %d + %d were pending at the end\n",
		f.known.deferred, f.unknown.deferred, f.known.failed, f.unknown.failed, f.known.pending, f.unknown.pending)
	fmt.Fprintf(&b, "Accept queue overflows: %d\n", f.listenOverflows)
	if f.floodModeAfter > 0 {
		fmt.Fprintf(&b, "Flood mode started after %d ms\n", f.floodModeAfter.Milliseconds())
	}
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

// maxOtherCPU is the CPU usage of unrelated processes, in cores, above which a measurement is reported as disturbed.
const maxOtherCPU = 0.2

// formatMarkdownTable formats the results as the table in ctl/manual/benchmarks.md, followed by its legend.
func formatMarkdownTable(all []*floodResult) string {
	if len(all) == 0 {
		return ""
	}
	var b, warnings bytes.Buffer
	b.WriteString("| Attack | Defense | Known, first 2 s | Known, later | Known, lost | Unknown | Unknown, lost | Attack sessions | CPU, Postfix / defense |\n")
	b.WriteString("|" + strings.Repeat("---|", 9) + "\n")
	last := ""
	for _, f := range all {
		name := f.scenario
		if name == last {
			name = ""
		}
		last = f.scenario
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s | %s | %s | %s | %.2f / %.2f |\n", name, f.defense,
			formatMedianAndP90(f.known.inWindow(0)), formatMedianAndP90(slices.Concat(f.known.latencies[1:]...)), f.known.formatLost(),
			formatMedianAndP90(f.unknown.all()), f.unknown.formatLost(), formatThousands(f.totalAttackSessions()), f.mailCPU, f.defenseCPU)
		if f.otherCPU > maxOtherCPU {
			fmt.Fprintf(&warnings, "Warning: other processes used %.1f cores during %q with defense %q.\n", f.otherCPU, f.scenario, f.defense)
		}
	}
	fmt.Fprintf(&b, `
Latencies are the median / p90 in milliseconds; "-" means that the percentile falls among the lost messages. Known
senders sent %d messages, %d of them in the first 2 s, and unknown clients %d. A message is lost if its first attempt
failed or was still pending %.0f s after the flood; the number that got a 421 reply is in parentheses. Attack sessions are
those that smtpd served. CPU usage is in cores, and postscreen and dnsblog count as the defense.
`, len(all[0].known.all()), len(all[0].known.inWindow(0)), len(all[0].unknown.all()), drainTimeout.Seconds())
	return b.String() + warnings.String()
}
