package cmdline

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// NewProgramPage starts the man page of a program with its description, flags and commands.
func NewProgramPage(app *cli.App, section int) *Page {
	p := NewPage(app.Name, section, app.Version, app.Usage)
	p.Section("SYNOPSIS")
	p.buf.WriteString(formatSynopsis(app.Name+" [OPTION...] [COMMAND [OPTION...] [ARGUMENT...]]") + "\n")
	if app.Description != "" {
		p.Section("DESCRIPTION")
		p.Text(app.Description)
	}
	p.Section("OPTIONS")
	p.writeFlags(app.Flags)
	p.Section("COMMANDS")
	p.writeCommands(app.Commands, "", app.Flags)
	return p
}

func (p *Page) writeCommands(list []*cli.Command, parentPath string, globalFlags []cli.Flag) {
	for _, c := range list {
		if c.Hidden {
			continue
		}
		name := parentPath + c.Name
		// A command that only groups subcommands has no item, unless it has a description.
		if len(c.Subcommands) == 0 || c.Description != "" {
			p.Item(strings.TrimSpace(name+" "+c.ArgsUsage), capitalize(ensurePeriod(c.Usage))+" "+ensurePeriod(c.Description))
			if own := excludeFlags(c.Flags, globalFlags); len(own) > 0 {
				p.Indent(func() { p.writeFlags(own) })
			}
		}
		p.writeCommands(c.Subcommands, name+" ", globalFlags)
	}
}

// excludeFlags returns the flags in the first list whose names do not occur in the second.
func excludeFlags(flags, others []cli.Flag) []cli.Flag {
	return slices.DeleteFunc(slices.Clone(flags), func(f cli.Flag) bool {
		return slices.ContainsFunc(others, func(o cli.Flag) bool { return o.Names()[0] == f.Names()[0] })
	})
}

func (p *Page) writeFlags(list []cli.Flag) {
	for _, f := range list {
		d, ok := f.(cli.DocGenerationFlag)
		if v, can := f.(cli.VisibleFlag); !ok || can && !v.IsVisible() {
			continue
		}
		value, text := parseFlagUsage(d)
		text = strings.TrimPrefix(text, value+": ")
		if def := strings.Trim(d.GetDefaultText(), `"`); d.TakesValue() && def != "" && def != "0" {
			text += " (default: " + def + ")"
		}
		if env := d.GetEnvVars(); len(env) > 0 {
			text = ensurePeriod(text) + " $" + strings.Join(env, ", $") + " also sets this option."
		}
		names := f.Names()
		for i, n := range names {
			names[i] = "--" + n
			if len(n) == 1 {
				names[i] = "-" + n
			}
		}
		p.Item(strings.TrimSpace(strings.Join(names, ", ")+" "+value), capitalize(ensurePeriod(text)))
	}
}

// parseFlagUsage returns the placeholder for a flag's value, which its usage text encloses in backticks, and the usage
// text without the backticks.
func parseFlagUsage(f cli.DocGenerationFlag) (value, text string) {
	text = f.GetUsage()
	if !f.TakesValue() {
		return "", text
	}
	if before, rest, ok := strings.Cut(text, "`"); ok {
		if word, after, ok := strings.Cut(rest, "`"); ok {
			return word, before + word + after
		}
	}
	return "VALUE", text
}

// ensurePeriod appends a period to s unless s is empty or already ends with one.
func ensurePeriod(s string) string {
	s = strings.TrimSpace(s)
	if s == "" || strings.HasSuffix(s, ".") {
		return s
	}
	return s + "."
}

// capitalize converts the first letter of s to upper case. One-line usage texts start in lower case.
func capitalize(s string) string {
	if s == "" {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}
