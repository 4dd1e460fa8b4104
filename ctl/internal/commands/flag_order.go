package commands

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// moveFlagsBeforeArgs moves the flags of a command before its positional arguments, because the cli library stops
// parsing flags at the first argument. It also moves global flags before the command. For example:
//
//	block 192.0.2.7 --for 3h    becomes    block --for 3h 192.0.2.7
//	manual --log-level          becomes    manual -- --log-level
//	list --dir test             becomes    --dir test list
//
// The second line shows the exception for the manual command: its arguments are a search text, which may look like a
// flag. Arguments after `--` are never reordered.
func moveFlagsBeforeArgs(app *cli.App, args []string) ([]string, error) {
	if len(args) == 0 || args[len(args)-1] == "--generate-bash-completion" { // The cli library needs this flag last.
		return args, nil
	}

	var (
		front      = []string{args[0]} // command names and flags
		globalEnd  = 1                 // index in front after the global flags
		positional []string
		current    = &cli.Command{Subcommands: app.Commands} // innermost command so far
	)
	for i := 1; i < len(args); i++ {
		arg := args[i]
		isSearch := current.Name == "manual"
		switch {
		case arg == "--" && isSearch:
			return slices.Concat(front, []string{"--"}, positional, args[i+1:]), nil

		case arg == "--":
			return slices.Concat(front, positional, args[i:]), nil

		case isSearch && !isCompleteFlag(slices.Concat(current.Flags, locationFlags()), args[i:]):
			positional = append(positional, arg)

		case len(arg) > 1 && arg[0] == '-':
			// A flag takes the next argument with it if that is its value. A lone "-" means standard input.
			words := []string{arg}
			isKnown, needsValue := parseFlag(slices.Concat(current.Flags, app.Flags), arg)
			if needsValue {
				i++
				if i == len(args) {
					const help = "add --help to the command to list its flags"
					return nil, newUsageError(help, "flag %s requires a value", arg)
				}
				words = append(words, args[i])
			}

			if isOwn, _ := parseFlag(current.Flags, arg); isOwn || !isKnown {
				front = append(front, words...)
			} else {
				front = slices.Insert(front, globalEnd, words...)
				globalEnd += len(words)
			}

		case len(positional) == 0 && current.Command(arg) != nil:
			// The name of a command selects the flags that apply from here on.
			front = append(front, arg)
			current = current.Command(arg)

		case len(current.Subcommands) > 0 && current.ArgsUsage == "":
			// The subcommand is unknown. Pass the rest of the line, including flags, to unknownCommandError.
			return slices.Concat(front, []string{"--"}, args[i:]), nil

		default:
			positional = append(positional, arg)
		}
	}

	// End the flags with "--" before a search text.
	if current.Name == "manual" && len(positional) > 0 {
		if slices.Contains(front, "--help") || slices.Contains(front, "-h") {
			return front, nil // The cli library would treat an argument as a help topic.
		}
		front = append(front, "--")
	}
	return append(front, positional...), nil
}

// isCompleteFlag reports whether args starts with the help flag or one of flags, including any value that it requires.
func isCompleteFlag(flags []cli.Flag, args []string) bool {
	if !strings.HasPrefix(args[0], "-") {
		return false
	}
	flags = append(slices.Clip(flags), cli.HelpFlag)
	isKnown, needsValue := parseFlag(flags, args[0])
	return isKnown && (!needsValue || len(args) > 1)
}

// parseFlag reports whether arg, such as --for or --for=3h, is one of flags, and whether the next argument is its
// value.
func parseFlag(flags []cli.Flag, arg string) (isKnown, needsValue bool) {
	name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	flag, isKnown := findFlag(flags, name).(cli.DocGenerationFlag)
	return isKnown, isKnown && flag.TakesValue() && !hasValue
}

// findFlag returns the flag with the given name or alias, or nil.
func findFlag(flags []cli.Flag, name string) cli.Flag {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}
