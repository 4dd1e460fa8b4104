package commands

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/control"
)

// terminal is where a command prints: tables for people, or JSON.
type terminal struct {
	out, err io.Writer
	file     *os.File // behind out, if it is one
	json     bool
}

func newTerminal(stdout, stderr io.Writer) *terminal {
	file, _ := stdout.(*os.File)
	return &terminal{out: control.Screen(stdout), err: control.Screen(stderr), file: file}
}

// show prints v as JSON, or calls table.
func (t *terminal) show(v any, table func()) error {
	if t.json {
		e := json.NewEncoder(t.out)
		e.SetIndent("", "  ")
		return e.Encode(v)
	}
	table()
	return nil
}

// table returns an empty table, as wide as the screen.
func (t *terminal) table() *table {
	return &table{out: t.out, width: t.width()}
}

// width is that of the screen; 0: the output goes elsewhere.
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

// line prints a line of a page: a name, which may be empty, and what there is to say.
type line func(name, format string, a ...any)

// lines returns a printer of lines that begin with indent and a column of names.
func (t *terminal) lines(indent string, width int) line {
	return func(name, format string, a ...any) {
		fmt.Fprintf(t.out, "%s%-*s %s\n", indent, width, name, fmt.Sprintf(format, a...))
	}
}
