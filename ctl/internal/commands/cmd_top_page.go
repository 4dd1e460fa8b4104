package commands

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// topPage holds the state of the interactive `mxshieldctl top` view.
type topPage struct {
	latestResponse *control.Top // most recent response from the agent
	receivedAt     time.Time    // local time at which the latest response arrived
	dropRate       float64      // dropped packets per second between the last two responses; negative if unknown
	refreshErr     error        // error of the last refresh, or nil

	rows        []topRow // selectable rows that were last drawn
	selectedRow int
	// keyPressed is set by the first key press. From then on, the selection stays on the same source when the rows are
	// reordered.
	keyPressed bool
	paused     bool
	// isHelpdesk is true if the user is connected to the helpdesk socket, which grants fewer rights and requires a
	// ticket number for changes.
	isHelpdesk  bool
	prompt      *confirmPrompt
	pendingArgs []string  // arguments of the command to run next
	textView    *textPage // text that is shown in place of the tables, or nil
}

// topRow is a selectable row that shows one source.
type topRow struct {
	prefix       netip.Prefix
	inNewestList bool // whether the row belongs to the list of newest blocks
	cells        []string
}

// confirmPrompt is a prompt that the user must confirm before the interactive top view unblocks or allows a source.
type confirmPrompt struct {
	text        string
	commandArgs []string
	ticket      *string // ticket number typed so far by a helpdesk user; nil for a yes/no prompt
}

func (q *confirmPrompt) displayText() string {
	if q.ticket != nil {
		return q.text + " Ticket number: " + *q.ticket
	}
	return q.text + " [y/N] "
}

// update stores a new response from the agent and recomputes the drop rate, unless the view is paused.
func (p *topPage) update(t *control.Top, now time.Time) {
	if p.paused {
		p.receivedAt = now
		return
	}
	rate := -1.
	if old := p.latestResponse; old != nil && t.Now.After(old.Now) && t.Live.Dropped >= old.Live.Dropped {
		rate = float64(t.Live.Dropped-old.Live.Dropped) / t.Now.Sub(old.Now).Seconds()
	}
	p.latestResponse = t
	p.receivedAt = now
	p.dropRate = rate
}

const topKeyHelp = "w why  u unblock  a allow  s status  space pause  h help  q quit"

// draw returns the lines of the page for a screen of the given size.
func (p *topPage) draw(width, height int, now time.Time) []screen.Line {
	if p.textView != nil {
		return p.textView.draw(width, height)
	}
	page := append(p.headerLines(width, height/3, now), screen.Line{})
	p.layoutRows(height - len(page) - 4) // Reserve lines for two headings, a separator and the key help.
	page = append(page, p.tableLines()...)
	page = page[:min(len(page), max(height-1, 0))]
	for len(page) < height-1 {
		page = append(page, screen.Line{})
	}
	if p.prompt != nil {
		return append(page, screen.Line{Text: p.prompt.displayText(), Style: screen.Bold})
	}
	return append(page, screen.Line{Text: topKeyHelp + " "})
}

// headerLines returns the lines at the top of the page: whether the shield is on, and any problems. It stops adding
// problems once it has maxLines lines.
func (p *topPage) headerLines(width, maxLines int, now time.Time) (page []screen.Line) {
	t := p.latestResponse
	l := p.latestResponse.Live
	state := "on"
	switch {
	case l.Off != nil:
		state = "OFF: no packets are dropped on this host until `mxshieldctl on`"
	case l.DryRun:
		state = "DRY RUN: no packets are dropped on this host"
	}
	title := fmt.Sprintf("%s  %s  filter %s", l.Node, t.Now.Local().Format(time.TimeOnly), state)
	if p.paused {
		title += "  PAUSED (space to resume)"
	}
	rate := "..."
	if p.dropRate >= 0 {
		rate = p.formatTotalRate()
	}
	blocked := hint.Count(l.Blocks, "client", "clients") + " blocked"
	if l.DryRun || l.Off != nil {
		blocked = hint.Count(l.Blocks, "client", "clients") + " would be blocked"
	}
	page = []screen.Line{{Text: title, Style: screen.Bold}, {Text: rate + " packets/s dropped, " + blocked}}
	for _, text := range p.listProblems(now) {
		if len(page) >= maxLines {
			return append(page, screen.Line{Text: "Press s to see all warnings."})
		}
		for _, part := range screen.Wrap(text, width) {
			page = append(page, screen.Line{Text: part})
		}
	}
	return page
}

// formatTotalRate formats the total drop rate. The rows are averages over about ten seconds and decay more slowly than
// the rate of the last second, so the total is raised to their sum.
func (p *topPage) formatTotalRate() string {
	rows := 0.0
	for _, k := range p.latestResponse.Talkers {
		rows += k.Rate
	}
	if p.dropRate == 0 && len(p.latestResponse.Talkers) == 0 {
		return "0"
	}
	return formatRate(max(p.dropRate, rows))
}

// listProblems returns the conditions that need the operator's attention, most important first.
func (p *topPage) listProblems(now time.Time) (list []string) {
	if old := now.Sub(p.receivedAt); p.refreshErr != nil {
		list = append(list, fmt.Sprintf("NO UPDATE for %s: %v. Existing blocks stay in effect.", formatDuration(old), p.refreshErr))
	} else if old > 5*time.Second {
		list = append(list, fmt.Sprintf("NO UPDATE for %s: the agent is not responding. Existing blocks stay in effect.", formatDuration(old)))
	}
	for _, i := range p.latestResponse.Live.Behind {
		list = append(list, formatInputLag(&i))
	}
	for _, w := range p.latestResponse.Live.Warnings {
		list = append(list, "WARNING "+w)
	}
	return list
}

func formatInputLag(i *control.Input) string {
	if i.LastError != "" {
		return fmt.Sprintf("LOG ERROR %s: %s", i.ID, i.LastError)
	}
	return fmt.Sprintf("LOG BACKLOG %s: %s, %s", i.ID, formatDuration(time.Duration(i.LagSeconds*float64(time.Second))), hint.Count(i.Lag, "byte", "bytes"))
}

// layoutRows builds up to maxRows rows: a third for the top talkers and the rest for the newest blocks. The selected
// source stays selected if it is still shown.
func (p *topPage) layoutRows(maxRows int) {
	t := p.latestResponse
	previous := topRow{}
	if p.selectedRow < len(p.rows) {
		previous = p.rows[p.selectedRow]
	}
	maxRows = max(maxRows, 0)
	talkerCount := min(len(t.Talkers), max(maxRows/3, maxRows-len(t.Live.Newest)))
	p.rows = nil
	for i := range t.Talkers[:talkerCount] {
		p.rows = append(p.rows, talkerRow(&t.Talkers[i]))
	}
	// An empty list of top talkers still needs one line for its placeholder text.
	rest := max(maxRows-max(talkerCount, 1), 0)
	for i := range t.Live.Newest[:min(len(t.Live.Newest), rest)] {
		p.rows = append(p.rows, newestBlockRow(t.Now, &t.Live.Newest[i]))
	}
	if i := slices.IndexFunc(p.rows, func(r topRow) bool { return r.prefix == previous.prefix && r.inNewestList == previous.inNewestList }); i >= 0 && p.keyPressed {
		p.selectedRow = i
	}
	p.selectedRow = max(0, min(p.selectedRow, len(p.rows)-1))
}

func talkerRow(k *control.Talker) topRow {
	why := formatCauseName(k.Cause)
	drops := "-"
	if k.Block.IsValid() {
		drops = strconv.FormatUint(k.Drops, 10)
	} else {
		why = formatDropReasons(k.Reasons)
	}
	if len(k.Ports) > 0 {
		why += ", port " + join(k.Ports, ",")
	}
	return topRow{k.Source, false, []string{control.ShortPrefix(k.Source), formatRate(k.Rate), drops, why}}
}

func newestBlockRow(now time.Time, e *control.Listed) topRow {
	why := control.DescribeCause(e.Cause)
	switch {
	case e.Reason == "":
	case e.Automatic() && e.Cause != block.Feed:
		why = formatRules(e.Reason) // The rules imply the cause, and the column is narrow.
	default:
		why += ": " + quoteRuleNames(e.Reason)
	}
	return topRow{e.Prefix, true, []string{control.ShortPrefix(e.Prefix), formatDuration(now.Sub(e.Since)), strconv.FormatUint(e.Drops, 10), why}}
}

// tableLines returns the tables of top talkers and of newest blocks with their headings, aligned in columns.
func (p *topPage) tableLines() (page []screen.Line) {
	talkerCount := slices.IndexFunc(p.rows, func(r topRow) bool { return r.inNewestList })
	if talkerCount < 0 {
		talkerCount = len(p.rows)
	}
	heads := [][]string{{"DROPPED NOW", "PACKETS/S", "DROPS", "CAUSE"}, {"NEWEST BLOCKS", "AGE", "DROPS", "CAUSE"}}
	if l := p.latestResponse.Live; l.DryRun || l.Off != nil {
		heads[1][0] = "WOULD BE BLOCKED"
	}
	widths := make([]int, len(heads[0])-1) // The last column is not padded.
	for i := range widths {
		for _, cells := range heads {
			widths[i] = max(widths[i], screen.Width(cells[i]))
		}
		for _, r := range p.rows {
			widths[i] = max(widths[i], screen.Width(r.cells[i]))
		}
	}
	line := func(marker string, cells []string) string {
		text := marker + screen.Pad(cells[0], widths[0])
		for i, cell := range cells[1:len(widths)] {
			text += "  " + screen.PadLeft(cell, widths[i+1])
		}
		return text + "  " + cells[len(widths)]
	}
	add := func(rows []topRow, from int) {
		for i, r := range rows {
			l := screen.Line{Text: line("  ", r.cells)}
			if from+i == p.selectedRow {
				l = screen.Line{Text: line("> ", r.cells), Style: screen.Reverse}
			}
			page = append(page, l)
		}
	}
	page = append(page, screen.Line{Text: line("  ", heads[0]), Style: screen.Bold})
	add(p.rows[:talkerCount], 0)
	if talkerCount == 0 {
		page = append(page, screen.Line{Text: "  no drops observed in the last minute"})
	}
	page = append(page, screen.Line{}, screen.Line{Text: line("  ", heads[1]), Style: screen.Bold})
	add(p.rows[talkerCount:], talkerCount)
	if talkerCount == len(p.rows) {
		page = append(page, screen.Line{Text: "  none"})
	}
	return page
}
