package commands

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

const topHelp = `j, k, arrows   choose a source
w, Enter       why is it blocked?
u              unblock it, after a question
a              never block it automatically, after a question; the helpdesk lets it in for 30 days
s              status: everything that is known of the agent, and all warnings
space          pause, so that you can read and choose
q, Ctrl-C      quit

DROPPED NOW are the sources whose packets are dropped at the moment, the loudest first. PACKETS/S is an average of some ten seconds. DROPS counts all that the block has dropped.

NEWEST BLOCKS are those of all hosts of the cluster, without those of feeds.`

// quit is what press returns when the user wants to leave.
const quit = true

// press does what a key means, and says whether that is to quit. It may leave an order to carry out.
func (p *topPage) press(k screen.Key, height int) bool {
	switch {
	case p.text != nil:
		if p.text.press(k, height) {
			p.text = nil
		}
	case p.question != nil:
		p.reply(k)
	default:
		return p.command(k)
	}
	return !quit
}

func (p *topPage) command(k screen.Key) bool {
	p.touched = true
	switch k {
	case 'q':
		return quit
	case 'k', screen.Up:
		p.selected = max(p.selected-1, 0)
	case 'j', screen.Down:
		p.selected = max(min(p.selected+1, len(p.rows)-1), 0)
	case ' ':
		p.paused = !p.paused
	case 's':
		p.order = []string{"status"}
	case 'h', '?':
		p.text = newTextPage("mxshieldctl top", topHelp)
	}
	if p.selected >= len(p.rows) {
		return !quit
	}
	source := control.ShortPrefix(p.rows[p.selected].prefix)
	switch k {
	case 'w', screen.Enter:
		p.order = []string{"why", source}
	case 'u':
		p.question = p.newQuestion(fmt.Sprintf("Unblock %s, on all hosts?", source), "unblock", source)
	case 'a':
		p.question = p.newQuestion(fmt.Sprintf("Never block %s automatically?", source), "allow", "add", source)
		if p.helpdesk {
			p.question = p.newQuestion(fmt.Sprintf("Let %s in for 30 days?", source), "unblock", source, "--allow=30d")
		}
	}
	return !quit
}

func (p *topPage) newQuestion(words string, order ...string) *question {
	q := &question{words: words, order: order}
	if p.helpdesk {
		q.ticket = new(string)
	}
	return q
}

// reply takes a key as the answer to the question, or as a part of it.
func (p *topPage) reply(k screen.Key) {
	q := p.question
	if q.ticket == nil {
		if k == 'y' || k == 'Y' {
			p.order = q.order
		}
		p.question = nil
		return
	}
	const backspace, del = '\b', '\x7f' // terminals send one or the other
	switch typed := []rune(*q.ticket); {
	case k == screen.Escape || k == screen.Enter:
		if t := strings.TrimSpace(*q.ticket); k == screen.Enter && t != "" {
			p.order = append(q.order, "--ticket="+t)
		}
		p.question = nil
	case k == backspace || k == del:
		*q.ticket = string(typed[:max(len(typed)-1, 0)])
	case k > 0 && unicode.IsPrint(rune(k)):
		*q.ticket += string(rune(k))
	}
}
