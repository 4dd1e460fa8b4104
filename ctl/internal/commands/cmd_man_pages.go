package commands

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/ctl/manual"
)

// manPages maps the name of each man page of mxshieldctl to its generator. The agent generates its own man page.
var manPages = map[string]func(*cli.App) *cmdline.Page{
	"mxshieldctl.1":   programManPage,
	"mxshield.yaml.5": configManPage,
}

func manCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "man",
		Usage:     "print a man page (used by `make install` and the packages)",
		ArgsUsage: "[PAGE]",
		Hidden:    true,
		Action: withArgs(0, 1, "man [PAGE]", func(cmd *cli.Context) error {
			name := cmp.Or(cmd.Args().First(), "mxshieldctl.1")
			generate := manPages[name]
			if generate == nil {
				names := slices.Sorted(maps.Keys(manPages))
				return newUsageError("use one of: "+strings.Join(names, ", "), "unknown man page %.40q", name)
			}
			fmt.Fprint(c.out, generate(cmd.App))
			return nil
		}),
	}
}

func programManPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewProgramPage(app, 1)

	p.Section("EXIT STATUS")
	p.Item("0", "Success.")
	p.Item("1", "The command failed.")
	p.Item("2", "Invalid command line.")
	p.Item("3", "The agent is unreachable.")
	p.Item("4", "The request was denied by a safety check or for lack of privileges.")
	p.Item("5", "The sender is blocked (`why --exit-code` only).")

	p.Section("FILES")
	p.Item("/run/mxshield/control.sock", "Control socket. Gives root and the group mxshield access to the agent.")
	p.Item("/run/mxshield/desk.sock", "Helpdesk socket, for the group mxshield-desk. "+
		"Permits queries, and unblocking a single client with a ticket number.")
	p.Item("/run/mxshield/complain.sock", "Complaint socket, for the group mxshield-complain. "+
		"Permits only submitting spam complaints.")
	p.Item("/run/mxshield/watch.sock", "Watch socket, for the group mxshield-watch. "+
		"Permits only watching the blocklist.")
	p.Item("/var/lib/mxshield", "The agent's state file, and changes that were queued while the agent was unreachable.")

	p.Section("SEE ALSO")
	p.Text("`mxshield-agent`(8), `mxshield.yaml`(5). Run `mxshieldctl manual` for the full manual.")
	return p
}

// configManPage generates mxshield.yaml(5) from the sample config, in which each comment describes the keys below it.
func configManPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewPage("mxshield.yaml", 5, app.Version, "configuration file of mxshield-agent")

	p.Section("DESCRIPTION")
	p.Text("`/etc/mxshield/mxshield.yaml` is a YAML file. " +
		"Every key is optional, and an empty file is valid. Unknown keys are errors. " +
		"`mxshield-agent check` prints the effective settings and any problems without changing anything.")
	p.Text("Run `mxshieldctl manual config` to see which keys `systemctl reload mxshield-agent` applies " +
		"and which require a restart. Existing blocks stay in effect during a restart.")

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
func parseConfigKeys(text string) (keys []configKey) {
	var comment []string
	for line := range strings.Lines(text) {
		line = strings.TrimRight(strings.TrimPrefix(line, "#"), "\n")
		if strings.HasPrefix(line, " ") && !strings.HasPrefix(line, "  ") {
			comment = append(comment, strings.TrimSpace(line))
			continue
		}
		if line == "" {
			continue
		}

		if comment != nil {
			keys = append(keys, configKey{description: strings.Join(comment, " ")})
			comment = nil
		}

		key := &keys[len(keys)-1]
		if name, _, ok := strings.Cut(line, ":"); ok && !strings.HasPrefix(line, " ") {
			if key.names != "" {
				key.names += ", "
			}
			key.names += name
		}
		key.lines = append(key.lines, line)
	}
	return keys
}
