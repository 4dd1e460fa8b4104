package reference

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Commands formats the global flags and the visible commands, subcommands and flags of app as Markdown. Each command
// gets a third-level heading.
func Commands(app *cli.App) string {
	var b strings.Builder
	if table := flagTable(app.Flags, nil); table != "" {
		b.WriteString("These flags apply to every command:\n\n" + table + "\n")
	}
	writeCommands(&b, app.Name, app.Commands, app.Flags)
	return b.String()
}

// writeCommands writes the sections of the commands and, recursively, of their subcommands. parent is the command line
// that precedes their names, such as "mxshieldctl".
func writeCommands(b *strings.Builder, parent string, commands []*cli.Command, globalFlags []cli.Flag) {
	for _, command := range commands {
		if command.Hidden {
			continue
		}
		name := parent + " " + command.Name

		// A command that only groups subcommands gets no section, unless it has a description.
		if len(command.Subcommands) == 0 || command.Description != "" {
			fmt.Fprintf(b, "### %s\n\n", name)
			if command.ArgsUsage != "" {
				fmt.Fprintf(b, "Arguments: `%s`\n\n", command.ArgsUsage)
			}
			text := strings.TrimSpace(sentence(command.Usage) + "\n" + escapeHTML(command.Description))
			b.WriteString(text + "\n\n")
			if table := flagTable(command.Flags, globalFlags); table != "" {
				b.WriteString(table + "\n")
			}
		}

		writeCommands(b, name, command.Subcommands, globalFlags)
	}
}

// flagTable formats the visible flags whose names are not in omit. It returns "" if there are none.
func flagTable(flags, omit []cli.Flag) string {
	var rows [][]string
	for _, f := range flags {
		documented, isDocumented := f.(cli.DocGenerationFlag)
		visible, canHide := f.(cli.VisibleFlag)
		isHidden := canHide && !visible.IsVisible()
		isOmitted := slices.ContainsFunc(omit, func(other cli.Flag) bool { return other.Names()[0] == f.Names()[0] })
		if isDocumented && !isHidden && !isOmitted {
			rows = append(rows, flagRow(documented))
		}
	}

	if len(rows) == 0 {
		return ""
	}
	return Table([]string{"Flag", "Description"}, rows)
}

// flagRow returns the synopsis and the description of a flag, for example:
//
//	`--config, -c FILE`
//	Read the config from `FILE`. Default: `a.yaml`.
func flagRow(f cli.DocGenerationFlag) []string {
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
	return []string{"`" + synopsis + "`", text}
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
