package cmdline

import (
	"embed"
	"strings"
)

// scripts holds a template for each shell, in which PROGRAM and FUNCTION stand for the names of the program and of its
// completion function.
//
//go:embed shell
var scripts embed.FS

// Shells lists the shells for which a completion script exists.
var Shells = []string{"bash", "zsh", "fish"}

// Script returns the completion script of program for shell, which must be one of Shells.
func Script(shell, program string) string {
	template, err := scripts.ReadFile("shell/" + shell)
	if err != nil {
		panic(err) // The scripts are embedded at build time.
	}

	function := strings.ReplaceAll(program, "-", "_")
	return strings.NewReplacer("PROGRAM", program, "FUNCTION", function).Replace(string(template))
}
