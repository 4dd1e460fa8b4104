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
		{"0", "Done."}, {"1", "It failed."}, {"2", "The command line is wrong."}, {"3", "No agent answers."},
		{"4", "A safety rule refuses it."}, {"5", "The address is blocked: `why --exit-code`."},
	} {
		p.Item(code.n, code.text)
	}
	p.Section("FILES")
	p.Item("/run/mxshield/control.sock", "Who may write to it may use the agent: root and the group mxshield.")
	p.Item("/run/mxshield/desk.sock", "The same for the helpdesk, the group mxshield-desk: it may ask, and let one address in with a ticket.")
	p.Item("/run/mxshield/complain.sock", "For scripts that pass on what users complain about, the group mxshield-complain: it may complain, and nothing else.")
	p.Item("/run/mxshield/watch.sock", "For programs that want to know who is blocked, the group mxshield-watch: it may watch, and nothing else.")
	p.Item("/var/lib/mxshield", "The agent's state file, and what was ordered while no agent answered.")
	p.Section("SEE ALSO")
	p.Text("`mxshield-agent`(8), `mxshield.yaml`(5). `mxshieldctl manual` has more.")
	return p
}

// configManPage generates mxshield.yaml(5) from the sample config, in which each comment describes the keys below it.
func configManPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewPage("mxshield.yaml", 5, app.Version, "the config of mxshield-agent")
	p.Section("DESCRIPTION")
	p.Text("`/etc/mxshield/mxshield.yaml` is a YAML file. Every key is optional, and an empty file is a good one. Unknown keys are errors. " +
		"`mxshield-agent check` says what would be used, and what is wrong; it changes nothing.")
	p.Text("`systemctl reload mxshield-agent` takes over `allow`, `dns.lists` and the points of `dns.before_accept`. All else takes a restart, during which " +
		"blocked sources stay blocked.")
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
			list, about = append(list, configKey{description: strings.Join(about, " ")}), nil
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
