package commands

import (
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/ctl/manual"
)

// manPages maps the name of each man page of mxshieldctl to its generator. The agent generates its own man page.
var manPages = map[string]func(*cli.App) *cmdline.Page{"mxshieldctl.1": programManPage, "mxshield.yaml.5": configManPage}

func programManPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewProgramPage(app, 1)
	p.Section("EXIT STATUS")
	for _, code := range []struct{ n, text string }{
		{"0", "Success."}, {"1", "The command failed."}, {"2", "Invalid command line."}, {"3", "The agent is unreachable."},
		{"4", "The request was denied by a safety check or for lack of privileges."}, {"5", "The sender is blocked (`why --exit-code` only)."},
	} {
		p.Item(code.n, code.text)
	}
	p.Section("FILES")
	p.Item("/run/mxshield/control.sock", "Control socket. Gives root and the group mxshield access to the agent.")
	p.Item("/run/mxshield/desk.sock", "Helpdesk socket, for the group mxshield-desk. Permits queries, and unblocking a single client with a ticket number.")
	p.Item("/run/mxshield/complain.sock", "Complaint socket, for the group mxshield-complain. Permits only submitting spam complaints.")
	p.Item("/run/mxshield/watch.sock", "Watch socket, for the group mxshield-watch. Permits only watching the blocklist.")
	p.Item("/var/lib/mxshield", "The agent's state file, and changes that were queued while the agent was unreachable.")
	p.Section("SEE ALSO")
	p.Text("`mxshield-agent`(8), `mxshield.yaml`(5). Run `mxshieldctl manual` for the full manual.")
	return p
}

// configManPage generates mxshield.yaml(5) from the sample config, in which each comment describes the keys below it.
func configManPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewPage("mxshield.yaml", 5, app.Version, "configuration file of mxshield-agent")
	p.Section("DESCRIPTION")
	p.Text("`/etc/mxshield/mxshield.yaml` is a YAML file. Every key is optional, and an empty file is valid. Unknown keys are errors. " +
		"`mxshield-agent check` prints the effective settings and any problems without changing anything.")
	p.Text("Run `mxshieldctl manual config` to see which keys `systemctl reload mxshield-agent` applies and which require a restart. " +
		"Existing blocks stay in effect during a restart.")
	_, sample, _ := strings.Cut(manual.Config(), "\n# ---- ")
	for part := range strings.SplitSeq(sample, "\n# ---- ") {
		title, lines, _ := strings.Cut(part, "\n")
		p.Section(strings.ToUpper(title))
		for _, k := range parseConfigKeys(lines) {
			p.Item(k.names, k.description)
			p.Indent(func() { p.Example(k.lines...) })
		}
	}
	p.Section("SEE ALSO")
	p.Text("`mxshield-agent`(8), `mxshieldctl`(1)")
	return p
}

// configKey is one key of the sample config, or several that share a comment.
type configKey struct {
	names, description string
	lines              []string
}

// parseConfigKeys parses a section of the sample config. A line "#key: value" is a key, and a line "# text" describes
// the keys below it.
func parseConfigKeys(text string) (list []configKey) {
	var about []string
	for l := range strings.Lines(text) {
		l = strings.TrimRight(strings.TrimPrefix(l, "#"), "\n")
		if strings.HasPrefix(l, " ") && !strings.HasPrefix(l, "  ") {
			about = append(about, strings.TrimSpace(l))
			continue
		}
		if l == "" {
			continue
		}
		if about != nil {
			list = append(list, configKey{description: strings.Join(about, " ")})
			about = nil
		}
		k := &list[len(list)-1]
		if name, _, ok := strings.Cut(l, ":"); ok && !strings.HasPrefix(l, " ") {
			if k.names != "" {
				k.names += ", "
			}
			k.names += name
		}
		k.lines = append(k.lines, l)
	}
	return list
}
