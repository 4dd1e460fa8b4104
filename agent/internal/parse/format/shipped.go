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
	texts := map[string]string{}
	files, err := fs.Glob(shippedFS, "shipped/*")
	for _, path := range files {
		var b []byte
		if b, err = shippedFS.ReadFile(path); err != nil {
			break
		}
		texts[path[len("shipped/"):]] = string(b)
	}
	if err != nil {
		panic(err) // reading embedded files cannot fail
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
