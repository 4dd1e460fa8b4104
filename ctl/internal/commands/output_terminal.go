package commands

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
)

// terminal holds the output streams of a command, and whether the command prints human-readable text or JSON.
type terminal struct {
	out, err io.Writer
	file     *os.File // file underlying out, or nil if out is not a file
	jsonMode bool
}

func newTerminal(stdout, stderr io.Writer) *terminal {
	file, _ := stdout.(*os.File)
	return &terminal{out: control.NewTerminalWriter(stdout), err: control.NewTerminalWriter(stderr), file: file}
}

// printf and println write prose to standard output, and wrap it for a terminal. Text that must keep its lines is
// written directly to t.out. Write errors are checked once, before the program exits.
func (t *terminal) printf(format string, args ...any) {
	textwrap.Print(t.out, fmt.Sprintf(format, args...))
}

func (t *terminal) println(args ...any) { textwrap.Print(t.out, fmt.Sprintln(args...)) }

// notef prints one line to standard error, where it does not disturb a script that parses the output.
func (t *terminal) notef(format string, args ...any) {
	textwrap.Print(t.err, fmt.Sprintf(format+"\n", args...))
}

func (t *terminal) printLines(lines []string) {
	for _, line := range lines {
		t.println(line)
	}
}

// separateResult prints a blank line before the result with index i, unless it is the first or the output is JSON.
func (t *terminal) separateResult(i int) {
	if i > 0 && !t.jsonMode {
		t.println()
	}
}

// render prints v as JSON in JSON mode, and otherwise calls printText.
func (t *terminal) render(v any, printText func()) error {
	if t.jsonMode {
		encoder := json.NewEncoder(t.out)
		encoder.SetIndent("", "  ")
		return encoder.Encode(v)
	}
	printText()
	return nil
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// width returns the width of the terminal in columns, or 0 if the output is not a terminal.
func (t *terminal) width() int { return textwrap.Columns(t.out) }

// A fieldPrinter prints one line that consists of a label and a formatted value. The values of successive lines are
// aligned, and an empty label continues the previous field:
//
//	PTR        mx.example.org, forward-confirmed
//	           mail.example.org, forward-confirmed
type fieldPrinter func(label, format string, args ...any)

// ifSet prints a line with value, unless value is empty.
func (p fieldPrinter) ifSet(label, value string) {
	if value != "" {
		p(label, "%s", value)
	}
}

// newFieldPrinter returns a fieldPrinter that starts each line with indent and pads the label to width.
func (t *terminal) newFieldPrinter(indent string, width int) fieldPrinter {
	return func(label, format string, args ...any) {
		textwrap.PrintField(t.out, fmt.Sprintf("%s%-*s ", indent, width, label), fmt.Sprintf(format, args...))
	}
}

// renderDone prints done as JSON, or its message as text.
func (t *terminal) renderDone(done control.Done) error {
	return t.render(done, func() { t.println(done.Words) })
}
