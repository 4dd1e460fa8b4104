package config

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// maxFormats bounds the files of a folder.
const maxFormats = 100

// formatName is what a file of a format may be called. Editors and package managers leave others behind: .x.swp, x~, x.dpkg-old.
var formatName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]*(\.txt|\.conf|\.format)?$`)

// shippedFormats are those that come with the program.
var shippedFormats = sync.OnceValue(func() *format.Set {
	var list []*format.Format
	for name, text := range format.Shipped() {
		f, faults := maillog.ReadFormat(name, text)
		if len(faults) > 0 {
			panic(faults[0].Text) // a test reads them too
		}
		f.Shipped = true
		list = append(list, f)
	}
	return format.NewSet(list)
})

// withFormats adds the formats to the config of that path. They stand in a folder beside it, unless it names another one.
func (c *Config) withFormats(path string) (*Config, error) {
	dir, named := c.formatsDir, c.formatsDir != ""
	if !named {
		dir = filepath.Join(filepath.Dir(path), "formats")
	}
	var err error
	if c.Formats, err = readFormats(dir, named); err != nil {
		return nil, err
	}
	return c, nil
}

// readFormats reads the formats of a folder beside those that ship. A file with the name of one of these takes its place.
func readFormats(dir string, named bool) (*format.Set, error) {
	files, err := os.ReadDir(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && !named || err == nil && len(files) == 0:
		return shippedFormats(), nil
	case err != nil:
		return nil, unreadable(dir, err)
	}
	var list []*format.Format
	var faults []error
	for _, file := range files {
		path := filepath.Join(dir, file.Name())
		fi, err := os.Stat(path)
		if !formatName.MatchString(file.Name()) || err == nil && fi.IsDir() {
			continue
		}
		if len(list)+len(faults) >= maxFormats {
			faults = append(faults, &Error{File: dir, Text: "there are too many formats", Hint: "at most 100 fit"})
			break
		}
		f, err := readFormat(path)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		list = append(list, f)
	}
	for _, f := range shippedFormats().Formats {
		if !slices.ContainsFunc(list, func(o *format.Format) bool { return o.Name == f.Name }) {
			list = append(list, f)
		}
	}
	return format.NewSet(list), errors.Join(faults...)
}

func readFormat(path string) (*format.Format, error) {
	src, err := os.ReadFile(path)
	if err != nil {
		return nil, unreadable(path, err)
	}
	if len(src) > maxSize {
		return nil, &Error{File: path, Text: "larger than 1 MB", Hint: "a format needs a sample for each pattern, and no whole log"}
	}
	name, _, _ := strings.Cut(filepath.Base(path), ".")
	f, wrong := maillog.ReadFormat(name, plainText(src))
	var faults []error
	for _, w := range wrong {
		faults = append(faults, &Error{File: path, Line: w.Line, Text: w.Text, Hint: w.Hint})
	}
	return f, errors.Join(faults...)
}
