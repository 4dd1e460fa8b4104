package replay

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// RewriteArgs adapts a command line of mxshield-agent to package flag, which has no optional values and stops at the
// first file name. It moves the flags of replay before the files, and gives --against its default value. Only the
// program's own flags, which all take a value, may precede the command. For example:
//
//	mxshield-agent replay mail.log --against --no-dns
//
// becomes
//
//	mxshield-agent replay --against fail2ban --no-dns mail.log
func RewriteArgs(args []string) []string {
	command := Command(nil, nil, nil)

	// Find the command, which follows the program's own flags and their values.
	i := 1
	for ; i < len(args) && isFlag(args[i]); i++ {
		if !strings.Contains(args[i], "=") {
			i++ // skip the value
		}
	}
	if i >= len(args) || args[i] != command.Name {
		return args
	}

	rewritten := slices.Clone(args[:i+1])
	var files []string
	for rest := args[i+1:]; len(rest) > 0; rest = rest[1:] {
		arg := rest[0]
		name := strings.TrimLeft(arg, "-")

		switch {
		case arg == "--": // only files follow
			return slices.Concat(rewritten, rest[:1], files, rest[1:])
		case !isFlag(arg):
			files = append(files, arg)
		case !takesValue(command, name):
			rewritten = append(rewritten, arg)
		case name == "against" && (len(rest) == 1 || isFlag(rest[1])):
			rewritten = append(rewritten, arg, defaultAgainstValue)
		case len(rest) == 1:
			return append(rewritten, arg) // package flag reports the missing value
		default: // a flag and its value
			rewritten = append(rewritten, arg, rest[1])
			rest = rest[1:]
		}
	}
	return append(rewritten, files...)
}

func isFlag(arg string) bool { return len(arg) > 1 && arg[0] == '-' }

func takesValue(command *cli.Command, name string) bool {
	return slices.ContainsFunc(command.Flags, func(f cli.Flag) bool {
		_, isBool := f.(*cli.BoolFlag)
		return !isBool && slices.Contains(f.Names(), name)
	})
}
