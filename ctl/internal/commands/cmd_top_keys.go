package commands

import (
	"strings"
	"unicode"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// This file handles the keys of the interactive top view. A key goes to the text view if one is open, or else to the
// open prompt, or else to the table of clients. Keys only change the topPage; topLoop runs the commands they ask for.

const topHelp = "j, k, arrows   select a client\n" +
	"w, Enter       show why the client is blocked\n" +
	"u              unblock the client (prompts first)\n" +
	"a              allowlist the client, for 30 days in helpdesk mode (prompts first)\n" +
	"s              show the agent's status and all warnings\n" +
	"space          pause or resume updates\n" +
	"q, Ctrl-C      quit\n" +
	"\n" +
	"DROPPED NOW lists the clients whose packets are being dropped, highest rate first. " +
	"PACKETS/S is averaged over about 10 seconds. DROPS is the total for the whole block.\n" +
	"\n" +
	"NEWEST BLOCKS lists the latest blocks from all nodes of the cluster, excluding feeds."

// handleKey processes a key press and reports whether to quit. It may set p.pendingArgs to a command for the caller to
// run.
func (p *topPage) handleKey(key screen.Key, height int) (quit bool) {
	switch {
	case p.textView != nil:
		isClosed := p.textView.handleKey(key, height)
		if isClosed {
			p.textView = nil
		}
	case p.prompt != nil:
		p.handlePromptKey(key)
	case key == 'q':
		return true
	default:
		p.handleCommandKey(key)
	}
	return false
}

// handleCommandKey processes a key press while the table of clients is shown.
func (p *topPage) handleCommandKey(key screen.Key) {
	p.keyPressed = true
	switch key {
	case 'k', screen.Up:
		p.selectedRow = max(p.selectedRow-1, 0)
	case 'j', screen.Down:
		p.selectedRow = max(min(p.selectedRow+1, len(p.rows)-1), 0)
	case ' ':
		p.paused = !p.paused
	case 's':
		p.pendingArgs = []string{"status"}
	case 'h', '?':
		p.textView = &textPage{title: "mxshieldctl top", lines: strings.Split(topHelp, "\n")}
	}

	// The other keys act on the selected row.
	if p.selectedRow >= len(p.rows) {
		return
	}
	client := control.ShortPrefix(p.rows[p.selectedRow].prefix)
	switch {
	case key == 'w' || key == screen.Enter:
		p.pendingArgs = []string{"why", client}
	case key == 'u':
		p.openPrompt("Unblock "+client+" on all nodes?", "unblock", client)
	case key == 'a' && p.isHelpdesk:
		p.openPrompt("Unblock "+client+" and allowlist it for 30 days?", "unblock", client, "--allow=30d")
	case key == 'a':
		p.openPrompt("Add "+client+" to the allowlist?", "allow", "add", client)
	}
}

// openPrompt asks the user whether to run mxshieldctl with args.
func (p *topPage) openPrompt(question string, args ...string) {
	p.prompt = &confirmPrompt{question: question, commandArgs: args}
}

// handlePromptKey processes a key press while a prompt is open, either as a yes/no reply or as part of a ticket number.
func (p *topPage) handlePromptKey(key screen.Key) {
	prompt := p.prompt
	if !p.isHelpdesk {
		if key == 'y' || key == 'Y' {
			p.pendingArgs = prompt.commandArgs
		}
		p.prompt = nil
		return
	}

	const backspace, del = '\b', '\x7f' // Terminals send either code for the backspace key.
	switch {
	case key == screen.Escape:
		p.prompt = nil
	case key == screen.Enter:
		if ticket := strings.TrimSpace(string(prompt.ticket)); ticket != "" {
			p.pendingArgs = append(prompt.commandArgs, "--ticket="+ticket)
		}
		p.prompt = nil
	case key == backspace || key == del:
		prompt.ticket = prompt.ticket[:max(len(prompt.ticket)-1, 0)]
	case key > 0 && unicode.IsPrint(rune(key)): // Keys without a character, such as the arrows, are negative.
		prompt.ticket = append(prompt.ticket, rune(key))
	}
}
