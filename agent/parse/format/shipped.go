package format

import (
	"embed"
	"io/fs"
	"slices"
)

//go:embed shipped
var shippedFS embed.FS

// Shipped returns the text of each format that the packages install, keyed by name.
func Shipped() map[string]string {
	// Reading embedded files cannot fail.
	files, _ := shippedFS.ReadDir("shipped")
	texts := map[string]string{}
	for _, file := range files {
		text, _ := shippedFS.ReadFile("shipped/" + file.Name())
		texts[file.Name()] = string(text)
	}
	return texts
}

// optIn lists the shipped formats that apply only if the operator copies them to the formats directory. Blocking the
// users of a webmail program is a separate decision, and Haraka's log is not safe in its default setup.
var optIn = []string{"haraka", "roundcube", "sogo"}

// IsBuiltIn reports whether the format with this name applies by default, or overrides one that does.
func IsBuiltIn(name string) bool {
	_, err := fs.Stat(shippedFS, "shipped/"+name)
	return err == nil && !slices.Contains(optIn, name)
}
