package cmdline

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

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

func completionCandidates(app *cli.App, words []string, values func(*Request) []Value) []Value {
	last := len(words) - 1
	r := &Request{Flags: map[string]string{}, Typed: words[last]}
	flags := app.Flags
	commands := app.Commands
	usage := ""
	var pendingFlag cli.DocGenerationFlag // flag whose value is the next word
	onlyArgs := false
	for _, w := range words[:last] {
		switch {
		case pendingFlag != nil:
			r.Flags[pendingFlag.Names()[0]] = w
			pendingFlag = nil
		case w == "--":
			onlyArgs = true
		case !onlyArgs && len(w) > 1 && w[0] == '-':
			name, value, joined := strings.Cut(strings.TrimLeft(w, "-"), "=")
			f := findFlag(flags, name)
			if f == nil {
				break
			}
			r.Flags[f.Names()[0]] = value
			if f.TakesValue() && !joined {
				pendingFlag = f
			}
		default:
			if c := findCommand(commands, w); c != nil && len(r.Args) == 0 {
				r.Command = strings.TrimSpace(r.Command + " " + c.Name)
				flags = slices.Concat(c.Flags, flags)
				commands = c.Subcommands
				usage = c.ArgsUsage
				break
			}
			r.Args = append(r.Args, w)
		}
	}
	if pendingFlag != nil {
		return r.candidatesFor(flagPlaceholder(pendingFlag), values)
	}
	if !onlyArgs && strings.HasPrefix(r.Typed, "-") {
		if name, value, joined := strings.Cut(r.Typed, "="); joined {
			if f := findFlag(flags, strings.TrimLeft(name, "-")); f != nil && f.TakesValue() {
				r.Typed = value
				return addPrefix(name+"=", r.candidatesFor(flagPlaceholder(f), values))
			}
		}
		return r.keepMatchingCandidates(flagCandidates(flags))
	}
	if len(commands) > 0 && len(r.Args) == 0 {
		return r.keepMatchingCandidates(commandCandidates(commands))
	}
	if placeholder := argPlaceholder(usage, len(r.Args)); placeholder != "" {
		return r.candidatesFor(placeholder, values)
	}
	return nil
}

func (r *Request) candidatesFor(placeholder string, values func(*Request) []Value) []Value {
	r.Wants = placeholder
	return r.keepMatchingCandidates(values(r))
}

// keepMatchingCandidates removes the candidates that do not start with the typed text. The shells filter again by their
// own rules.
func (r *Request) keepMatchingCandidates(list []Value) []Value {
	return slices.DeleteFunc(list, func(v Value) bool {
		return !strings.HasPrefix(v.Word, r.Typed) && !strings.HasPrefix(v.Word, ":")
	})
}

func addPrefix(prefix string, list []Value) []Value {
	list = slices.Clone(list)
	for i := range list {
		if !strings.HasPrefix(list[i].Word, ":") {
			list[i].Word = prefix + list[i].Word
		}
	}
	return list
}

// flagPlaceholder returns the placeholder for the value of f, or the name of f if its usage text has no placeholder.
func flagPlaceholder(f cli.DocGenerationFlag) string {
	if value, _ := parseFlagUsage(f); value != "VALUE" {
		return value
	}
	return f.Names()[0]
}

// argPlaceholder returns the placeholder for the nth positional argument in a command's usage string.
func argPlaceholder(usage string, n int) string {
	fields := strings.Fields(usage)
	if len(fields) == 0 {
		return ""
	}
	if n >= len(fields) {
		n = len(fields) - 1
		if !strings.Contains(fields[n], "...") {
			return ""
		}
	}
	placeholder, _, _ := strings.Cut(strings.Trim(fields[n], "[]"), "...")
	return placeholder
}

func findFlag(list []cli.Flag, name string) cli.DocGenerationFlag {
	for _, f := range list {
		if slices.Contains(f.Names(), name) {
			d, _ := f.(cli.DocGenerationFlag)
			return d
		}
	}
	return nil
}

func flagCandidates(list []cli.Flag) (values []Value) {
	for _, f := range list {
		d, ok := f.(cli.DocGenerationFlag)
		if v, can := f.(cli.VisibleFlag); !ok || can && !v.IsVisible() {
			continue
		}
		v := Value{"--" + f.Names()[0], d.GetUsage()}
		if !slices.Contains(values, v) {
			values = append(values, v)
		}
	}
	return append(values, Value{"--help", "show help"})
}

func findCommand(list []*cli.Command, name string) *cli.Command {
	for _, c := range list {
		if c.HasName(name) {
			return c
		}
	}
	return nil
}

func commandCandidates(list []*cli.Command) (values []Value) {
	for _, c := range list {
		if !c.Hidden {
			values = append(values, Value{c.Name, c.Usage})
		}
	}
	return values
}
