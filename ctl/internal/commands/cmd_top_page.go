package commands

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// topPage is what top shows on a terminal.
type topPage struct {
	answer  *control.Top // the last one
	at      time.Time    // when it came, by the clock of this host
	rate    float64      // dropped packets per second between the last two answers; less than 0: not known yet
	trouble error        // why there is no newer answer

	rows     []topRow // as they were drawn last
	selected int
	touched  bool // somebody has pressed a key: the selected source stays so. Before that it is the first one
	paused   bool
	helpdesk bool // has fewer rights, and must name a ticket
	question *question
	order    []string  // the arguments of a command to carry out
	text     *textPage // in front of it all
}

// topRow is a source that can be selected.
type topRow struct {
	prefix netip.Prefix
	newest bool // in the list of the newest blocks
	cells  []string
}

// question is asked before something is changed.
type question struct {
	words  string
	order  []string
	ticket *string // what was typed of the ticket number that the helpdesk must give; nil: yes or no is the answer
}

func (q *question) line() string {
	if q.ticket != nil {
		return q.words + " Ticket number: " + *q.ticket
	}
	return q.words + " [y/N] "
}

// answered takes over new figures.
func (p *topPage) answered(t *control.Top, now time.Time) {
	if p.paused {
		p.at = now
		return
	}
	rate := -1.
	if old := p.answer; old != nil && t.Now.After(old.Now) && t.Live.Dropped >= old.Live.Dropped {
		rate = float64(t.Live.Dropped-old.Live.Dropped) / t.Now.Sub(old.Now).Seconds()
	}
	p.answer, p.at, p.rate = t, now, rate
}

const topKeys = "w why  u unblock  a allow  s status  space pause  h help  q quit"

// draw returns the page for a screen of some size.
func (p *topPage) draw(width, height int, now time.Time) []screen.Line {
	if p.text != nil {
		return p.text.draw(width, height)
	}
	page := append(p.head(width, height/3, now), screen.Line{})
	p.choose(height - len(page) - 4) // two heads, a line between the lists, and the keys
	page = append(page, p.lists()...)
	page = page[:min(len(page), max(height-1, 0))]
	for len(page) < height-1 {
		page = append(page, screen.Line{})
	}
	if p.question != nil {
		return append(page, screen.Line{Text: p.question.line(), Look: screen.Bold})
	}
	return append(page, screen.Line{Text: topKeys + " "})
}

// head says how the shield is, and what is wrong, in not many more lines than most.
func (p *topPage) head(width, most int, now time.Time) (page []screen.Line) {
	t, l := p.answer, p.answer.Live
	state := "on"
	switch {
	case l.Off != nil:
		state = "OFF: nothing is dropped until `mxshieldctl on`"
	case l.DryRun:
		state = "DRY RUN: nothing is dropped"
	}
	title := fmt.Sprintf("%s  %s  shield %s", l.Node, t.Now.Local().Format(time.TimeOnly), state)
	if p.paused {
		title += "  PAUSED: space goes on"
	}
	rate := "..."
	if p.rate >= 0 {
		rate = fmt.Sprintf("%.0f", p.rate)
	}
	page = []screen.Line{{Text: title, Look: screen.Bold}, {Text: fmt.Sprintf("%s packets/s dropped, %s blocked", rate, count(l.Blocks, "source", "sources"))}}
	for _, text := range p.wrong(now) {
		if len(page) >= most {
			return append(page, screen.Line{Text: "There is more: s shows it."})
		}
		for _, part := range screen.Wrap(text, width) {
			page = append(page, screen.Line{Text: part})
		}
	}
	return page
}

// wrong lists what somebody should look at, the most important first.
func (p *topPage) wrong(now time.Time) (list []string) {
	if old := now.Sub(p.at); p.trouble != nil {
		list = append(list, fmt.Sprintf("NOTHING NEW for %s: %v. What is blocked stays blocked.", ago(old), p.trouble))
	} else if old > 5*time.Second {
		list = append(list, fmt.Sprintf("NOTHING NEW for %s: the agent does not answer. What is blocked stays blocked.", ago(old)))
	}
	for _, i := range p.answer.Live.Behind {
		list = append(list, behindWords(&i))
	}
	for _, w := range p.answer.Live.Warnings {
		list = append(list, "WARNING "+w)
	}
	return list
}

func behindWords(i *control.Input) string {
	if i.LastError != "" {
		return fmt.Sprintf("NOT READ %s: %s", i.ID, i.LastError)
	}
	return fmt.Sprintf("BEHIND %s: %s, %s", i.ID, ago(time.Duration(i.LagSeconds*float64(time.Second))), count(i.Lag, "byte", "bytes"))
}

// choose takes as many rows as there is room for: a third for the loudest sources, the rest for the newest blocks. The source that was
// selected stays so, if it is still there.
func (p *topPage) choose(room int) {
	t, was := p.answer, topRow{}
	if p.selected < len(p.rows) {
		was = p.rows[p.selected]
	}
	room = max(room, 0)
	loud := min(len(t.Talkers), max(room/3, room-len(t.Live.Newest)))
	p.rows = nil
	for i := range t.Talkers[:loud] {
		p.rows = append(p.rows, talkerRow(&t.Talkers[i]))
	}
	rest := max(room-max(loud, 1), 0) // "none" takes a line too
	for i := range t.Live.Newest[:min(len(t.Live.Newest), rest)] {
		p.rows = append(p.rows, newestRow(t.Now, &t.Live.Newest[i]))
	}
	if i := slices.IndexFunc(p.rows, func(r topRow) bool { return r.prefix == was.prefix && r.newest == was.newest }); i >= 0 && p.touched {
		p.selected = i
	}
	p.selected = max(0, min(p.selected, len(p.rows)-1))
}

func talkerRow(k *control.Talker) topRow {
	why, drops := k.Cause, "-"
	if k.Block.IsValid() {
		drops = strconv.FormatUint(k.Drops, 10)
	} else {
		why = rates(k.Reasons)
	}
	var ports []string
	for _, port := range k.Ports {
		ports = append(ports, strconv.Itoa(int(port)))
	}
	if len(ports) > 0 {
		why += ", port " + strings.Join(ports, ",")
	}
	return topRow{k.Source, false, []string{control.ShortPrefix(k.Source), rate(k.Rate), drops, why}}
}

func newestRow(now time.Time, e *control.Listed) topRow {
	why := e.Cause.String()
	if e.Reason != "" {
		why += ": " + rules(e.Reason)
	}
	return topRow{e.Prefix, true, []string{control.ShortPrefix(e.Prefix), ago(now.Sub(e.Since)), strconv.FormatUint(e.Drops, 10), why}}
}

// lists returns the rows in their columns, under their heads.
func (p *topPage) lists() (page []screen.Line) {
	loud := slices.IndexFunc(p.rows, func(r topRow) bool { return r.newest })
	if loud < 0 {
		loud = len(p.rows)
	}
	heads := [][]string{{"DROPPED NOW", "PACKETS/S", "DROPS", "CAUSE"}, {"NEWEST BLOCKS", "SINCE", "DROPS", "CAUSE"}}
	widths := make([]int, len(heads[0])-1) // the last column is as wide as it is
	for i := range widths {
		for _, cells := range heads {
			widths[i] = max(widths[i], screen.Width(cells[i]))
		}
		for _, r := range p.rows {
			widths[i] = max(widths[i], screen.Width(r.cells[i]))
		}
	}
	line := func(mark string, cells []string) string {
		text := mark + screen.Pad(cells[0], widths[0])
		for i, cell := range cells[1:len(widths)] {
			text += "  " + screen.PadLeft(cell, widths[i+1])
		}
		return text + "  " + cells[len(widths)]
	}
	add := func(rows []topRow, from int) {
		for i, r := range rows {
			l := screen.Line{Text: line("  ", r.cells)}
			if from+i == p.selected {
				l = screen.Line{Text: line("> ", r.cells), Look: screen.Reverse}
			}
			page = append(page, l)
		}
	}
	page = append(page, screen.Line{Text: line("  ", heads[0]), Look: screen.Bold})
	if add(p.rows[:loud], 0); loud == 0 {
		page = append(page, screen.Line{Text: "  nobody in the last minute, as far as is known"})
	}
	page = append(page, screen.Line{}, screen.Line{Text: line("  ", heads[1]), Look: screen.Bold})
	if add(p.rows[loud:], loud); loud == len(p.rows) {
		page = append(page, screen.Line{Text: "  none"})
	}
	return page
}
