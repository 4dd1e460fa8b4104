package commands

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/control"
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

// render prints v as JSON in JSON mode, and otherwise calls printText.
func (t *terminal) render(v any, printText func()) error {
	if t.jsonMode {
		e := json.NewEncoder(t.out)
		e.SetIndent("", "  ")
		return e.Encode(v)
	}
	printText()
	return nil
}

// newTable returns an empty table that is limited to the width of the terminal.
func (t *terminal) newTable() *table {
	return &table{out: t.out, termWidth: t.width()}
}

// width returns the width of the terminal in columns, or 0 if the output is not a terminal.
func (t *terminal) width() int {
	if t.file == nil {
		return 0
	}
	w, _, err := term.GetSize(int(t.file.Fd()))
	if err != nil {
		return 0
	}
	return w
}

// fieldPrinter prints one line that consists of a label, which may be empty, and a formatted value.
type fieldPrinter func(name, format string, a ...any)

// newFieldPrinter returns a fieldPrinter that starts each line with indent and pads the label to width.
func (t *terminal) newFieldPrinter(indent string, width int) fieldPrinter {
	return func(name, format string, a ...any) {
		fmt.Fprintf(t.out, "%s%-*s %s\n", indent, width, name, fmt.Sprintf(format, a...))
	}
}

// renderDone prints d as JSON, or its message as text.
func (t *terminal) renderDone(d control.Done) error {
	return t.render(d, func() { fmt.Fprintln(t.out, d.Words) })
}
