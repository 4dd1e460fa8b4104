package cmdline

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// This file computes shell completions. When the user presses Tab, the completion script runs the program itself, which
// prints the candidates. For example, "mxshield-agent check --o" leads to:
//
//	$ mxshield-agent __complete check --o
//	--output	print the result as FORMAT: table or json
//
// Commands and flags come from the program's cli.App. For a value, the program is asked by the value's placeholder: the
// upper-case word, such as FILE, that stands for it in the help.

// CompleteWord is the first argument with which a completion script runs a program to request completions. The
// remaining arguments are the words typed so far; the last one may be incomplete.
const CompleteWord = "__complete"

// A Request describes the command line up to the word that is being completed.
type Request struct {
	Command string            // full name of the command, such as "allow add"
	Flags   map[string]string // values of the flags given so far, keyed by primary flag name
	Args    []string          // positional arguments given so far
	Wants   string            // help placeholder (such as PREFIX) or flag name of the value to complete
	Typed   string            // typed part of the word that is being completed
}

// A Value is a completion candidate: Word is the text to insert, and About is its description.
type Value struct{ Word, About string }

// Files and Directories are special results that make the shell complete a file or directory name. They cannot be
// combined with other candidates.
var (
	Files       = []Value{{Word: ":files"}}
	Directories = []Value{{Word: ":folders"}}
)

// isFileRequest reports whether v is that of Files or Directories.
func (v Value) isFileRequest() bool { return strings.HasPrefix(v.Word, ":") }

// Words returns completion candidates that have no description.
func Words(list ...string) (values []Value) {
	for _, w := range list {
		values = append(values, Value{Word: w})
	}
	return values
}

// Complete writes the completion candidates for words, one per line, with a tab between candidate and description. It
// calls values to obtain the candidates for flag values and positional arguments.
func Complete(w io.Writer, app *cli.App, words []string, values func(*Request) []Value) {
	if len(words) == 0 {
		words = []string{""}
	}
	for _, v := range completionCandidates(app, words, values) {
		if isShellSafe(v.Word) {
			fmt.Fprintf(w, "%s\t%s\n", v.Word, strings.ReplaceAll(v.About, "`", ""))
		}
	}
}

// isShellSafe reports whether a shell treats word literally. Bash inserts completions without quoting them, and a
// candidate may come from untrusted input.
func isShellSafe(word string) bool {
	return strings.Trim(strings.ToLower(word), "abcdefghijklmnopqrstuvwxyz0123456789-_./:=,+@%") == ""
}

// A commandLine is a command line that is being read word by word.
type commandLine struct {
	Request                          // what has been read so far
	valuesFor func(*Request) []Value // asks the program for the candidates of a flag value or argument

	flags     []cli.Flag     // flags that the current command accepts
	commands  []*cli.Command // its subcommands
	argsUsage string         // its positional arguments, such as "KEY [PLACE]"

	pendingFlag cli.DocGenerationFlag // flag whose value is the next word
	onlyArgs    bool                  // whether "--" has ended the flags
}

// completionCandidates returns the completions of the last of words.
func completionCandidates(app *cli.App, words []string, values func(*Request) []Value) []Value {
	last := len(words) - 1
	line := commandLine{
		Request:   Request{Flags: map[string]string{}, Typed: words[last]},
		valuesFor: values,
		flags:     app.Flags,
		commands:  app.Commands,
	}
	for _, word := range words[:last] {
		line.addWord(word)
	}
	return line.candidates()
}

// addWord reads a complete word.
func (l *commandLine) addWord(word string) {
	switch {
	case l.pendingFlag != nil:
		l.Flags[l.pendingFlag.Names()[0]] = word
		l.pendingFlag = nil
	case word == "--":
		l.onlyArgs = true
	case !l.onlyArgs && len(word) > 1 && word[0] == '-':
		l.addFlag(word)
	default:
		l.addCommandOrArg(word)
	}
}

// addFlag reads "--NAME" or "--NAME=VALUE". It ignores an unknown flag.
func (l *commandLine) addFlag(word string) {
	name, value, hasValue := strings.Cut(strings.TrimLeft(word, "-"), "=")
	flag := findFlag(l.flags, name)
	if flag == nil {
		return
	}

	l.Flags[flag.Names()[0]] = value
	if flag.TakesValue() && !hasValue {
		l.pendingFlag = flag
	}
}

// addCommandOrArg descends into the subcommand that word names, or else records word as a positional argument.
func (l *commandLine) addCommandOrArg(word string) {
	i := slices.IndexFunc(l.commands, func(c *cli.Command) bool { return c.HasName(word) })
	if i < 0 || len(l.Args) > 0 {
		l.Args = append(l.Args, word)
		return
	}

	command := l.commands[i]
	l.Command = strings.TrimSpace(l.Command + " " + command.Name)
	l.flags = slices.Concat(command.Flags, l.flags)
	l.commands = command.Subcommands
	l.argsUsage = command.ArgsUsage
}

// candidates returns the completions of the last word.
func (l *commandLine) candidates() []Value {
	if l.pendingFlag != nil {
		return l.candidatesFor(flagPlaceholder(l.pendingFlag))
	}

	// Complete the name of a flag, or the value in "--NAME=VALUE".
	if !l.onlyArgs && strings.HasPrefix(l.Typed, "-") {
		name, value, hasValue := strings.Cut(l.Typed, "=")
		flag := findFlag(l.flags, strings.TrimLeft(name, "-"))
		if hasValue && flag != nil && flag.TakesValue() {
			l.Typed = value // the candidates must match only the part after "="
			return addPrefix(name+"=", l.candidatesFor(flagPlaceholder(flag)))
		}
		return l.keepMatchingCandidates(flagCandidates(l.flags))
	}

	// Complete a subcommand, or else a positional argument.
	if len(l.commands) > 0 && len(l.Args) == 0 {
		return l.keepMatchingCandidates(commandCandidates(l.commands))
	}
	if placeholder := argPlaceholder(l.argsUsage, len(l.Args)); placeholder != "" {
		return l.candidatesFor(placeholder)
	}
	return nil
}

// candidatesFor returns the program's candidates for a placeholder such as FILE.
func (l *commandLine) candidatesFor(placeholder string) []Value {
	l.Wants = placeholder
	return l.keepMatchingCandidates(l.valuesFor(&l.Request))
}

// keepMatchingCandidates removes the candidates that do not start with the typed text. The shells filter again by their
// own rules.
func (r *Request) keepMatchingCandidates(list []Value) []Value {
	return slices.DeleteFunc(list, func(v Value) bool {
		return !strings.HasPrefix(v.Word, r.Typed) && !v.isFileRequest()
	})
}

// addPrefix returns a copy of list with prefix before each candidate, except for Files and Directories.
func addPrefix(prefix string, list []Value) []Value {
	list = slices.Clone(list)
	for i := range list {
		if !list[i].isFileRequest() {
			list[i].Word = prefix + list[i].Word
		}
	}
	return list
}

// flagPlaceholder returns the placeholder for the value of f, or the name of f if its usage text has no placeholder.
func flagPlaceholder(f cli.DocGenerationFlag) string {
	if placeholder, _ := parseFlagUsage(f); placeholder != defaultPlaceholder {
		return placeholder
	}
	return f.Names()[0]
}

// argPlaceholder returns the placeholder for the positional argument with index n, or "" if the command takes no such
// argument. With the usage "KEY [FILE...]", it returns KEY for 0 and FILE for all others.
func argPlaceholder(usage string, n int) string {
	fields := strings.Fields(usage)
	if len(fields) == 0 {
		return ""
	}

	last := len(fields) - 1
	isLastRepeatable := strings.Contains(fields[last], "...")
	if n > last && !isLastRepeatable {
		return ""
	}

	field := fields[min(n, last)]
	placeholder, _, _ := strings.Cut(strings.Trim(field, "[]"), "...")
	return placeholder
}

// findFlag returns the flag that has the given name or alias, or nil if there is none.
func findFlag(list []cli.Flag, name string) cli.DocGenerationFlag {
	for _, f := range list {
		if slices.Contains(f.Names(), name) {
			documented, _ := f.(cli.DocGenerationFlag)
			return documented
		}
	}
	return nil
}

// visibleFlags returns the flags in list that have a description and are not hidden.
func visibleFlags(list []cli.Flag) (visible []cli.DocGenerationFlag) {
	for _, f := range list {
		if hideable, ok := f.(cli.VisibleFlag); ok && !hideable.IsVisible() {
			continue
		}
		if documented, ok := f.(cli.DocGenerationFlag); ok {
			visible = append(visible, documented)
		}
	}
	return visible
}

func flagCandidates(list []cli.Flag) (values []Value) {
	for _, f := range visibleFlags(list) {
		v := Value{"--" + f.Names()[0], f.GetUsage()}
		if !slices.Contains(values, v) { // a command may repeat a flag of its parent
			values = append(values, v)
		}
	}
	return append(values, Value{"--help", "show help"})
}

func commandCandidates(list []*cli.Command) (values []Value) {
	for _, c := range list {
		if !c.Hidden {
			values = append(values, Value{c.Name, c.Usage})
		}
	}
	return values
}
