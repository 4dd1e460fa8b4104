package format

import (
	"embed"
	"io/fs"
)

//go:embed shipped
var shippedFS embed.FS

// Shipped returns the text of each built-in format, keyed by name.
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

// isShippedName reports whether the format with this name is built in, or overrides a built-in one.
func isShippedName(name string) bool {
	_, err := fs.Stat(shippedFS, "shipped/"+name)
	return err == nil
}
