package reference

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Commands formats the global flags and the visible commands, subcommands and flags of app as Markdown. Each command
// gets a third-level heading. A flag that has the same description in several commands is described once.
func Commands(app *cli.App) string {
	sections := commandSections(app.Name, app.Commands, app.Flags)
	shared := sharedFlags(sections)

	var b strings.Builder
	if global := describeFlags(app.Flags, nil); len(global) > 0 {
		b.WriteString("These flags apply to every command:\n\n" + flagTable(global) + "\n")
	}
	if len(shared) > 0 {
		b.WriteString("These flags apply to the commands that list them as common flags:\n\n" + flagTable(shared) + "\n")
	}
	for _, section := range sections {
		section.write(&b, shared)
	}
	return b.String()
}

// A commandSection is the part of the reference that describes one command.
type commandSection struct {
	name    string // the whole command line, such as "mxshieldctl allow add"
	command *cli.Command
	flags   []flagText
}

// A flagText is a row in a table of flags.
type flagText struct {
	name        string // without aliases and value, such as "`--config`"
	synopsis    string
	description string
}

// commandSections returns the sections of the commands and, recursively, of their subcommands. parent is the command
// line that precedes their names, such as "mxshieldctl".
func commandSections(parent string, commands []*cli.Command, globalFlags []cli.Flag) []commandSection {
	var sections []commandSection
	for _, command := range commands {
		if command.Hidden {
			continue
		}
		name := parent + " " + command.Name

		// A command that only groups subcommands gets no section, unless it has a description.
		if len(command.Subcommands) == 0 || command.Description != "" {
			sections = append(sections, commandSection{name, command, describeFlags(command.Flags, globalFlags)})
		}
		sections = append(sections, commandSections(name, command.Subcommands, globalFlags)...)
	}
	return sections
}

// sharedFlags returns the flags that occur with the same text in more than one section.
func sharedFlags(sections []commandSection) []flagText {
	var shared []flagText
	uses := map[flagText]int{}
	for _, section := range sections {
		for _, flag := range section.flags {
			uses[flag]++
			if uses[flag] == 2 {
				shared = append(shared, flag)
			}
		}
	}
	return shared
}

// write formats the section. It names the shared flags without describing them.
func (s commandSection) write(b *strings.Builder, shared []flagText) {
	fmt.Fprintf(b, "### %s\n\n", s.name)
	if s.command.ArgsUsage != "" {
		fmt.Fprintf(b, "Arguments: `%s`\n\n", s.command.ArgsUsage)
	}
	text := strings.TrimSpace(sentence(s.command.Usage) + "\n" + escapeHTML(s.command.Description))
	b.WriteString(text + "\n\n")

	var common []string
	var own []flagText
	for _, flag := range s.flags {
		if slices.Contains(shared, flag) {
			common = append(common, flag.name)
		} else {
			own = append(own, flag)
		}
	}

	if len(common) > 0 {
		b.WriteString("Common flags: " + strings.Join(common, ", ") + "\n\n")
	}
	if len(own) > 0 {
		b.WriteString(flagTable(own) + "\n")
	}
}

// describeFlags returns the texts of the visible flags whose names are not in omit.
func describeFlags(flags, omit []cli.Flag) []flagText {
	var texts []flagText
	for _, f := range flags {
		documented, isDocumented := f.(cli.DocGenerationFlag)
		visible, canHide := f.(cli.VisibleFlag)
		isHidden := canHide && !visible.IsVisible()
		isOmitted := slices.ContainsFunc(omit, func(other cli.Flag) bool { return other.Names()[0] == f.Names()[0] })
		if isDocumented && !isHidden && !isOmitted {
			texts = append(texts, describeFlag(documented))
		}
	}
	return texts
}

func flagTable(flags []flagText) string {
	var rows [][]string
	for _, flag := range flags {
		rows = append(rows, []string{flag.synopsis, flag.description})
	}
	return Table([]string{"Flag", "Description"}, rows)
}

// describeFlag returns the synopsis and the description of a flag, for example:
//
//	`--config, -c FILE`
//	Read the config from `FILE`. Default: `a.yaml`.
func describeFlag(f cli.DocGenerationFlag) flagText {
	var names []string
	for _, name := range f.Names() {
		hyphens := "-"
		if len(name) > 1 {
			hyphens = "--"
		}
		names = append(names, hyphens+name)
	}

	synopsis := strings.Join(names, ", ")
	text := sentence(f.GetUsage())

	if f.TakesValue() {
		// The cli library takes the first word in backticks as the placeholder for the value.
		placeholder := "VALUE"
		if parts := strings.Split(f.GetUsage(), "`"); len(parts) > 2 {
			placeholder = parts[1]
		}
		synopsis += " " + placeholder
		if value := strings.Trim(f.GetDefaultText(), `"`); value != "" && value != "0" {
			text += " Default: `" + value + "`."
		}
	}

	if env := f.GetEnvVars(); len(env) > 0 {
		text += " Environment: `" + strings.Join(env, "`, `") + "`."
	}
	return flagText{"`" + names[0] + "`", "`" + synopsis + "`", text}
}

// sentence capitalizes a one-line usage text and ends it with a period.
func sentence(s string) string {
	if s == "" {
		return ""
	}
	return strings.ToUpper(s[:1]) + escapeHTML(strings.TrimSuffix(s[1:], ".")) + "."
}

// escapeHTML escapes "<" outside code spans, where Markdown could take it for the start of a tag.
func escapeHTML(s string) string {
	parts := strings.Split(s, "`")
	for i := 0; i < len(parts); i += 2 { // the parts with odd indexes are code spans
		parts[i] = strings.ReplaceAll(parts[i], "<", `\<`)
	}
	return strings.Join(parts, "`")
}
