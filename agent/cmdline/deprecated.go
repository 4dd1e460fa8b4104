package cmdline

import "github.com/urfave/cli/v2"

// Folders is the former name of [Directories].
//
// Deprecated: Use Directories.
var Folders = Directories

// Program is the former name of [NewProgramPage].
//
// Deprecated: Use NewProgramPage.
func Program(app *cli.App, section int) *Page { return NewProgramPage(app, section) }

// Inside is the former name of [Page.Indent].
//
// Deprecated: Use Indent.
func (p *Page) Inside(f func()) { p.Indent(f) }
