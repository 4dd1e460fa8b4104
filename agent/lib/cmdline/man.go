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
	p.writeLine(formatSynopsis(app.Name + " [OPTION...] [COMMAND [OPTION...] [ARGUMENT...]]"))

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

// writeCommands writes an item for each visible command and its subcommands. parentPath holds the names of the
// enclosing commands, as in "cluster key ". The globalFlags are not repeated under each command.
func (p *Page) writeCommands(list []*cli.Command, parentPath string, globalFlags []cli.Flag) {
	for _, command := range list {
		if command.Hidden {
			continue
		}

		// A command that only groups subcommands has no item, unless it has a description.
		name := parentPath + command.Name
		if len(command.Subcommands) == 0 || command.Description != "" {
			term := strings.TrimSpace(name + " " + command.ArgsUsage)
			p.Item(term, capitalize(ensurePeriod(command.Usage))+" "+ensurePeriod(command.Description))
			if own := excludeFlags(command.Flags, globalFlags); len(own) > 0 {
				p.Indent(func() { p.writeFlags(own) })
			}
		}

		p.writeCommands(command.Subcommands, name+" ", globalFlags)
	}
}

// excludeFlags returns the flags in the first list whose names do not occur in the second.
func excludeFlags(flags, others []cli.Flag) []cli.Flag {
	return slices.DeleteFunc(slices.Clone(flags), func(f cli.Flag) bool {
		return slices.ContainsFunc(others, func(o cli.Flag) bool { return o.Names()[0] == f.Names()[0] })
	})
}

// writeFlags writes an item for each visible flag, such as:
//
//	--config, -c FILE
//	    Read the config from FILE (default: /etc/example.yaml).
func (p *Page) writeFlags(list []cli.Flag) {
	for _, f := range visibleFlags(list) {
		placeholder, text := parseFlagUsage(f)
		text = strings.TrimPrefix(text, placeholder+": ") // the term already shows it

		defaultValue := strings.Trim(f.GetDefaultText(), `"`)
		if f.TakesValue() && defaultValue != "" && defaultValue != "0" {
			text += " (default: " + defaultValue + ")"
		}
		if env := f.GetEnvVars(); len(env) > 0 {
			text = ensurePeriod(text) + " $" + strings.Join(env, ", $") + " also sets this option."
		}

		var names []string
		for _, name := range f.Names() {
			if len(name) == 1 {
				names = append(names, "-"+name)
			} else {
				names = append(names, "--"+name)
			}
		}

		term := strings.TrimSpace(strings.Join(names, ", ") + " " + placeholder)
		p.Item(term, capitalize(ensurePeriod(text)))
	}
}

// defaultPlaceholder stands for the value of a flag whose usage text names none.
const defaultPlaceholder = "VALUE"

// parseFlagUsage returns the placeholder for a flag's value, which its usage text encloses in backticks, and the usage
// text without the backticks.
func parseFlagUsage(f cli.DocGenerationFlag) (placeholder, text string) {
	text = f.GetUsage()
	if !f.TakesValue() {
		return "", text
	}

	if before, rest, ok := strings.Cut(text, "`"); ok {
		if word, after, ok := strings.Cut(rest, "`"); ok {
			return word, before + word + after
		}
	}
	return defaultPlaceholder, text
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
