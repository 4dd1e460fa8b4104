package commands

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// topPage holds the state of the interactive `mxshieldctl top` view, and draws it:
//
//	mx1  14:30:05  filter on
//	120 packets/s dropped, 2 clients blocked
//
//	  DROPPED NOW    PACKETS/S  DROPS  CAUSE
//	> 192.0.2.7            120   5310  dictionary attack, port 25
//
//	  NEWEST BLOCKS        AGE  DROPS  CAUSE
//	  198.51.100.9          5s      0  ...
//
// The first table shows the "talkers", which are the clients with the highest rates of dropped packets. The user moves
// one selection through both tables, and can explain, unblock or allowlist the selected client.
type topPage struct {
	latestResponse *control.Top // most recent response from the agent
	receivedAt     time.Time    // local time at which the latest response arrived
	dropRate       float64      // dropped packets per second between the last two responses; may be unknownRate
	refreshErr     error        // error of the last refresh, or nil

	rows        []topRow // rows of both tables, as last drawn
	selectedRow int      // index into rows
	// keyPressed is set by the first key press. From then on, the selection stays on the same client when the rows are
	// reordered. Until then, it stays on the first row.
	keyPressed bool
	paused     bool

	// isHelpdesk is true if the user is connected to the helpdesk socket, which grants fewer rights and requires a
	// ticket number for changes.
	isHelpdesk bool

	prompt      *confirmPrompt // the open prompt, or nil
	pendingArgs []string       // arguments of the command to run next
	textView    *textPage      // text that is shown in place of the tables, or nil
}

// unknownRate is the drop rate until there are two responses to compare, or after the agent's counter was reset.
const unknownRate = -1

// topRow is a selectable row that shows one client.
type topRow struct {
	prefix       netip.Prefix
	inNewestList bool // whether the row belongs to the list of newest blocks
	cells        []string
}

// confirmPrompt is a prompt that the user must confirm before the interactive top view unblocks or allows a client.
type confirmPrompt struct {
	question    string
	commandArgs []string
	ticket      []rune // ticket number typed so far; a helpdesk user confirms with that instead of yes or no
}

// update stores a new response from the agent and recomputes the drop rate, unless the view is paused.
func (p *topPage) update(top *control.Top, now time.Time) {
	p.receivedAt = now
	if p.paused {
		return
	}

	old := p.latestResponse
	p.latestResponse = top
	p.dropRate = unknownRate
	if old != nil && top.Now.After(old.Now) && top.Live.Dropped >= old.Live.Dropped {
		p.dropRate = float64(top.Live.Dropped-old.Live.Dropped) / top.Now.Sub(old.Now).Seconds()
	}
}

const topKeyHelp = "w why  u unblock  a allow  s status  space pause  h help  q quit"

// draw returns the lines of the page for a screen of the given size.
func (p *topPage) draw(width, height int, now time.Time) []screen.Line {
	if p.textView != nil {
		return p.textView.draw(width, height)
	}

	// The header takes up to a third of the screen. The rows get what the headings and the footer leave over.
	const fixedLines = 4 // two headings, the blank line between the tables, and the footer
	page := append(p.headerLines(width, height/3, now), screen.Line{})
	p.layoutRows(height - len(page) - fixedLines)
	page = append(page, p.tableLines()...)

	footer := screen.Line{Text: topKeyHelp + " "}
	if p.prompt != nil {
		reply := " [y/N] "
		if p.isHelpdesk {
			reply = " Ticket number: " + string(p.prompt.ticket)
		}
		footer = screen.Line{Text: p.prompt.question + reply, Style: screen.Bold}
	}
	return withFooter(page, footer, height)
}

// headerLines returns the lines at the top of the page: whether the filter is on, and any problems. It stops adding
// problems once it has maxLines lines.
func (p *topPage) headerLines(width, maxLines int, now time.Time) (page []screen.Line) {
	live := p.latestResponse.Live
	state := "on"
	switch {
	case live.Off != nil:
		state = "OFF: no packets are dropped on this host until `mxshieldctl on`"
	case live.DryRun:
		state = "DRY RUN: no packets are dropped on this host"
	}
	title := fmt.Sprintf("%s  %s  filter %s", live.Node, p.latestResponse.Now.Local().Format(time.TimeOnly), state)
	if p.paused {
		title += "  PAUSED (space to resume)"
	}

	rate := "..."
	if p.dropRate != unknownRate {
		rate = p.formatTotalRate()
	}
	verb := " blocked"
	if isPassingAll(live) {
		verb = " would be blocked"
	}
	totals := rate + " packets/s dropped, " + hint.Count(live.Blocks, "client", "clients") + verb

	page = []screen.Line{{Text: title, Style: screen.Bold}, {Text: totals}}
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

// formatTotalRate formats the total drop rate. p.dropRate covers the last second, but the rows are averages over about
// ten seconds. When an attack ends, the rows would thus add up to more than the total, so it is raised to their sum.
func (p *topPage) formatTotalRate() string {
	talkers := p.latestResponse.Talkers
	if p.dropRate == 0 && len(talkers) == 0 {
		return "0"
	}

	sum := 0.0
	for _, t := range talkers {
		sum += t.Rate
	}
	return formatRate(max(p.dropRate, sum))
}

// listProblems returns the conditions that need the operator's attention, most important first.
func (p *topPage) listProblems(now time.Time) (list []string) {
	const noUpdate = "NO UPDATE for %s: %v. Existing blocks stay in effect."
	age := now.Sub(p.receivedAt)
	if p.refreshErr != nil {
		list = append(list, fmt.Sprintf(noUpdate, formatDuration(age), p.refreshErr))
	} else if age > 5*time.Second {
		list = append(list, fmt.Sprintf(noUpdate, formatDuration(age), "the agent is not responding"))
	}

	for _, in := range p.latestResponse.Live.Behind {
		list = append(list, formatInputLag(&in))
	}
	for _, w := range p.latestResponse.Live.Warnings {
		list = append(list, "WARNING "+w)
	}
	return list
}

// formatInputLag describes a mail log that the agent cannot read, or cannot read fast enough.
func formatInputLag(in *control.Input) string {
	if in.LastError != "" {
		return fmt.Sprintf("LOG ERROR %s: %s", in.ID, in.LastError)
	}
	lag := secondsToDuration(in.LagSeconds)
	return fmt.Sprintf("LOG BACKLOG %s: %s, %s", in.ID, formatDuration(lag), hint.Count(in.Lag, "byte", "bytes"))
}

// layoutRows replaces p.rows with up to maxRows rows: a third for the talkers and the rest for the newest blocks.
// Either table may use the room that the other does not need. The selected client stays selected if it is still shown.
func (p *topPage) layoutRows(maxRows int) {
	top := p.latestResponse
	var selected topRow
	if p.selectedRow < len(p.rows) {
		selected = p.rows[p.selectedRow]
	}

	// Divide the room. A table without talkers still needs one line for its placeholder text.
	maxRows = max(maxRows, 0)
	newest := top.Live.Newest
	talkerRoom := max(maxRows/3, maxRows-len(newest))
	talkerCount := min(len(top.Talkers), talkerRoom)
	newestRoom := max(maxRows-max(talkerCount, 1), 0)
	newestCount := min(len(newest), newestRoom)

	p.rows = nil
	for _, talker := range top.Talkers[:talkerCount] {
		p.rows = append(p.rows, talkerRow(&talker))
	}
	for _, entry := range newest[:newestCount] {
		p.rows = append(p.rows, newestBlockRow(top.Now, &entry))
	}

	// Follow the selected client to its new row, and keep the selection within the rows.
	i := slices.IndexFunc(p.rows, func(r topRow) bool {
		return r.prefix == selected.prefix && r.inNewestList == selected.inNewestList
	})
	if i >= 0 && p.keyPressed {
		p.selectedRow = i
	}
	p.selectedRow = max(0, min(p.selectedRow, len(p.rows)-1))
}

// talkerRow returns the row of a client whose packets are being dropped, by a block or otherwise.
func talkerRow(talker *control.Talker) topRow {
	cause := formatCauseName(talker.Cause)
	drops := "-"
	if talker.Block.IsValid() {
		drops = fmt.Sprint(talker.Drops)
	} else {
		cause = formatDropReasons(talker.Reasons)
	}
	if len(talker.Ports) > 0 {
		cause += ", port " + join(talker.Ports, ",")
	}

	cells := []string{control.ShortPrefix(talker.Source), formatRate(talker.Rate), drops, cause}
	return topRow{prefix: talker.Source, cells: cells}
}

// newestBlockRow returns the row of a block in the second table.
func newestBlockRow(now time.Time, entry *control.Listed) topRow {
	cause := control.DescribeCause(entry.Cause)
	switch {
	case entry.Reason == "":
	case entry.Automatic() && entry.Cause != block.Feed:
		cause = formatRules(entry.Reason) // The rules imply the cause, and the column is narrow.
	default:
		cause += ": " + quoteRuleNames(entry.Reason)
	}

	age := formatDuration(now.Sub(entry.Since))
	cells := []string{control.ShortPrefix(entry.Prefix), age, fmt.Sprint(entry.Drops), cause}
	return topRow{prefix: entry.Prefix, inNewestList: true, cells: cells}
}

// tableLines returns the tables of p.rows with their headings, aligned in columns.
func (p *topPage) tableLines() (page []screen.Line) {
	talkersHeading := []string{"DROPPED NOW", "PACKETS/S", "DROPS", "CAUSE"}
	newestHeading := []string{"NEWEST BLOCKS", "AGE", "DROPS", "CAUSE"}
	if isPassingAll(p.latestResponse.Live) {
		newestHeading[0] = "WOULD BE BLOCKED"
	}

	var columns topColumns
	columns.fit(talkersHeading)
	columns.fit(newestHeading)
	for _, row := range p.rows {
		columns.fit(row.cells)
	}

	var talkers, newest []screen.Line
	for i, row := range p.rows {
		line := screen.Line{Text: "  " + columns.align(row.cells)}
		if i == p.selectedRow {
			line = screen.Line{Text: "> " + columns.align(row.cells), Style: screen.Reverse}
		}
		if row.inNewestList {
			newest = append(newest, line)
		} else {
			talkers = append(talkers, line)
		}
	}
	if talkers == nil {
		talkers = []screen.Line{{Text: "  no drops observed in the last minute"}}
	}
	if newest == nil {
		newest = []screen.Line{{Text: "  none"}}
	}

	page = append(page, screen.Line{Text: "  " + columns.align(talkersHeading), Style: screen.Bold})
	page = append(page, talkers...)
	page = append(page, screen.Line{}, screen.Line{Text: "  " + columns.align(newestHeading), Style: screen.Bold})
	return append(page, newest...)
}

// topColumns holds the widths of the first three columns, which both tables share: the client and two numbers. The last
// column, the cause, is not padded.
type topColumns [3]int

// fit widens the columns to fit the cells of a row.
func (c *topColumns) fit(cells []string) {
	for i := range c {
		c[i] = max(c[i], screen.Width(cells[i]))
	}
}

// align joins the cells of a row, with the two numbers aligned to the right.
func (c *topColumns) align(cells []string) string {
	client := screen.Pad(cells[0], c[0])
	return client + "  " + screen.PadLeft(cells[1], c[1]) + "  " + screen.PadLeft(cells[2], c[2]) + "  " + cells[3]
}
