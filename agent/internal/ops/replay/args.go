package replay

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// RewriteArgs adapts a command line of mxshield-agent to package flag, which has no optional values and stops at the
// first file name. It moves the flags of replay before the files, and gives --against its default value. Only the
// program's own flags, which all take a value, may precede the command.
func RewriteArgs(args []string) []string {
	command := Command(nil, nil, nil)

	// Find the command, which follows the program's own flags and their values.
	i := 1
	for ; i < len(args) && isFlag(args[i]); i++ {
		if !strings.Contains(args[i], "=") {
			i++
		}
	}
	if i >= len(args) || args[i] != command.Name {
		return args
	}

	out := slices.Clone(args[:i+1])
	var files []string
	for rest := args[i+1:]; len(rest) > 0; rest = rest[1:] {
		arg := rest[0]
		name := strings.TrimLeft(arg, "-")

		switch {
		case arg == "--":
			return slices.Concat(out, rest[:1], files, rest[1:])
		case !isFlag(arg):
			files = append(files, arg)
		case !takesValue(command, name):
			out = append(out, arg)
		case name == "against" && (len(rest) == 1 || isFlag(rest[1])):
			out = append(out, arg, defaultAgainstValue)
		case len(rest) == 1:
			return append(out, arg) // package flag reports the missing value
		default:
			out = append(out, arg, rest[1])
			rest = rest[1:]
		}
	}
	return append(out, files...)
}

func isFlag(arg string) bool { return len(arg) > 1 && arg[0] == '-' }

func takesValue(command *cli.Command, name string) bool {
	return slices.ContainsFunc(command.Flags, func(f cli.Flag) bool {
		_, isBool := f.(*cli.BoolFlag)
		return !isBool && slices.Contains(f.Names(), name)
	})
}
