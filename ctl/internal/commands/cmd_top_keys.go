package commands

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

const topHelp = "j, k, arrows   select a client\nw, Enter       show why the client is blocked\nu              unblock the client (prompts first)\na              allowlist the client, for 30 days in helpdesk mode (prompts first)\ns              show the agent's status and all warnings\nspace          pause or resume updates\nq, Ctrl-C      quit\n\nDROPPED NOW lists the clients whose packets are being dropped, highest rate first. PACKETS/S is averaged over about 10 seconds. DROPS is the total for the whole block.\n\nNEWEST BLOCKS lists the latest blocks from all nodes of the cluster, excluding feeds."

// quit is the value that handleKey returns when the user closes the view.
const quit = true

// handleKey processes a key press and reports whether to quit. It may set p.pendingArgs to a command for the caller to
// run.
func (p *topPage) handleKey(k screen.Key, height int) bool {
	switch {
	case p.textView != nil:
		if p.textView.handleKey(k, height) {
			p.textView = nil
		}
	case p.prompt != nil:
		p.handlePromptKey(k)
	default:
		return p.handleCommandKey(k)
	}
	return !quit
}

func (p *topPage) handleCommandKey(k screen.Key) bool {
	p.keyPressed = true
	switch k {
	case 'q':
		return quit
	case 'k', screen.Up:
		p.selectedRow = max(p.selectedRow-1, 0)
	case 'j', screen.Down:
		p.selectedRow = max(min(p.selectedRow+1, len(p.rows)-1), 0)
	case ' ':
		p.paused = !p.paused
	case 's':
		p.pendingArgs = []string{"status"}
	case 'h', '?':
		p.textView = newTextPage("mxshieldctl top", topHelp)
	}
	if p.selectedRow >= len(p.rows) {
		return !quit
	}
	source := control.ShortPrefix(p.rows[p.selectedRow].prefix)
	switch k {
	case 'w', screen.Enter:
		p.pendingArgs = []string{"why", source}
	case 'u':
		p.prompt = p.newPrompt(fmt.Sprintf("Unblock %s on all nodes?", source), "unblock", source)
	case 'a':
		p.prompt = p.newPrompt(fmt.Sprintf("Add %s to the allowlist?", source), "allow", "add", source)
		if p.isHelpdesk {
			p.prompt = p.newPrompt(fmt.Sprintf("Unblock %s and allowlist it for 30 days?", source), "unblock", source, "--allow=30d")
		}
	}
	return !quit
}

func (p *topPage) newPrompt(text string, args ...string) *confirmPrompt {
	q := &confirmPrompt{text: text, commandArgs: args}
	if p.isHelpdesk {
		q.ticket = new(string)
	}
	return q
}

// handlePromptKey processes a key press while a prompt is open, either as a yes/no reply or as part of a ticket number.
func (p *topPage) handlePromptKey(k screen.Key) {
	q := p.prompt
	if q.ticket == nil {
		if k == 'y' || k == 'Y' {
			p.pendingArgs = q.commandArgs
		}
		p.prompt = nil
		return
	}
	const backspace, del = '\b', '\x7f' // Terminals send either code for the backspace key.
	switch typed := []rune(*q.ticket); {
	case k == screen.Escape || k == screen.Enter:
		if t := strings.TrimSpace(*q.ticket); k == screen.Enter && t != "" {
			p.pendingArgs = append(q.commandArgs, "--ticket="+t)
		}
		p.prompt = nil
	case k == backspace || k == del:
		*q.ticket = string(typed[:max(len(typed)-1, 0)])
	case k > 0 && unicode.IsPrint(rune(k)):
		*q.ticket += string(rune(k))
	}
}
