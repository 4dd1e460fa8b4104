package commands

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/lib/cmdline"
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
		Action: checkArgs("man [PAGE]", func(cmd *cli.Context) error {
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
	page := cmdline.NewProgramPage(app, 1)

	page.Section("EXIT STATUS")
	page.Item("0", "Success.")
	page.Item("1", "The command failed.")
	page.Item("2", "Invalid command line.")
	page.Item("3", "The agent is unreachable.")
	page.Item("4", "The request was denied by a safety check or for lack of privileges.")
	page.Item("5", "The sender is blocked (`why --exit-code` only).")

	page.Section("FILES")
	page.Item("/run/mxshield/control.sock", "Control socket. Gives root and the group mxshield access to the agent.")
	page.Item("/run/mxshield/desk.sock", "Helpdesk socket, for the group mxshield-desk. "+
		"Permits queries, and unblocking a single client with a ticket number.")
	page.Item("/run/mxshield/complain.sock", "Complaint socket, for the group mxshield-complain. "+
		"Permits only submitting spam complaints.")
	page.Item("/run/mxshield/watch.sock", "Watch socket, for the group mxshield-watch. "+
		"Permits only watching the blocklist.")
	page.Item("/var/lib/mxshield",
		"The agent's state file, and changes that were queued while the agent was unreachable.")

	page.Section("SEE ALSO")
	page.Text("`mxshield-agent`(8), `mxshield.yaml`(5). Run `mxshieldctl manual` for the full manual.")
	return page
}

// configManPage generates mxshield.yaml(5) from the sample config. Each line such as "# ---- Defaults" starts a section
// of the page.
func configManPage(app *cli.App) *cmdline.Page {
	page := cmdline.NewPage("mxshield.yaml", 5, app.Version, "configuration file of mxshield-agent")

	page.Section("DESCRIPTION")
	page.Text("`/etc/mxshield/mxshield.yaml` is a YAML file. " +
		"Every key is optional, and an empty file is valid. Unknown keys are errors. " +
		"`mxshield-agent check` prints the effective settings and any problems without changing anything.")
	page.Text("Run `mxshieldctl manual config` to see which keys `systemctl reload mxshield-agent` applies " +
		"and which require a restart. Existing blocks stay in effect during a restart.")

	const sectionMarker = "\n# ---- "
	_, sections, _ := strings.Cut(manual.Config(), sectionMarker)
	for section := range strings.SplitSeq(sections, sectionMarker) {
		title, lines, _ := strings.Cut(section, "\n")
		page.Section(strings.ToUpper(title))
		for _, key := range parseConfigKeys(lines) {
			page.Item(key.names, key.description)
			page.Indent(func() { page.Example(key.lines...) })
		}
	}

	page.Section("SEE ALSO")
	page.Text("`mxshield-agent`(8), `mxshieldctl`(1)")
	return page
}

// configKey is one key of the sample config, or several that share a comment.
type configKey struct {
	names       string // separated by commas
	description string
	lines       []string // the example YAML
}

// parseConfigKeys parses a section of the sample config, in which every line is a comment. The number of spaces after
// the "#" tells the lines apart: one for a description, none for a key, and more for the continuation of its value.
//
//	# Logs to read.
//	#logs:
//	#  - {file: /var/log/mail.log}
//
// A description applies to all keys up to the next description. The section must begin with one.
func parseConfigKeys(text string) (keys []configKey) {
	var description []string
	for line := range strings.Lines(text) {
		line = strings.TrimRight(strings.TrimPrefix(line, "#"), "\n")
		isDescription := strings.HasPrefix(line, " ") && !strings.HasPrefix(line, "  ")
		if isDescription {
			description = append(description, strings.TrimSpace(line))
			continue
		}
		if line == "" {
			continue
		}

		// The first key after a description starts a new item.
		if description != nil {
			keys = append(keys, configKey{description: strings.Join(description, " ")})
			description = nil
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
