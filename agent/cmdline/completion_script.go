package cmdline

import (
	"embed"
	"strings"
)

//go:embed shell
var scripts embed.FS

// Shells lists the shells for which a completion script exists.
var Shells = []string{"bash", "zsh", "fish"}

// Script returns the completion script of program for shell, which must be one of Shells.
func Script(shell, program string) string {
	b, err := scripts.ReadFile("shell/" + shell)
	if err != nil {
		panic(err) // The scripts are embedded at build time.
	}
	return strings.NewReplacer("PROGRAM", program, "FUNCTION", strings.ReplaceAll(program, "-", "_")).Replace(string(b))
}
