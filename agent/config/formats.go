package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/mxshield/mxshield/agent/lib/bounded"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A log format teaches the agent to read the log of a program for which it has no parser (see package format). Some
// formats are embedded in the agent. The operator can add or replace formats, one per file, in a directory that is
// /etc/mxshield/formats by default. This file loads them.

// maxFormats limits the number of format files in a directory.
const maxFormats = 100

// formatNamePattern matches valid names of format files. It excludes the leftovers of editors and package managers,
// such as .x.swp, x~ and x.dpkg-old.
var formatNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]*(\.txt|\.conf|\.format)?$`)

// shippedFormats returns the log formats that are embedded in the program and apply by default.
var shippedFormats = sync.OnceValue(func() *format.Set {
	var list []*format.Format
	for name, text := range format.Shipped() {
		if !format.IsBuiltIn(name) {
			continue
		}

		f, errs := maillog.ReadFormat(name, text)
		if len(errs) > 0 {
			panic(errs[0].Text) // a test verifies that the embedded formats are valid
		}
		f.Shipped = true
		list = append(list, f)
	}
	return format.NewSet(list)
})

// loadFormats reads the log formats into c and returns c. They come from the "formats" directory next to the config
// file at configPath, unless the config specifies another directory.
func (c *Config) loadFormats(configPath string) (*Config, error) {
	dir := cmp.Or(c.formatsDir, filepath.Join(filepath.Dir(configPath), "formats"))
	explicit := c.formatsDir != ""

	formats, err := readFormats(dir, explicit)
	if err != nil {
		return nil, err
	}
	c.Logs.Formats = formats
	return c, nil
}

// readFormats returns the formats in dir together with the embedded ones. A file overrides the embedded format of the
// same name. A missing directory is an error only if the config names it explicitly.
func readFormats(dir string, explicit bool) (*format.Set, error) {
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) && !explicit {
		return shippedFormats(), nil
	}
	if err != nil {
		return nil, newReadError(dir, err)
	}

	var formats []*format.Format
	var errs []error
	for _, file := range files {
		path := filepath.Join(dir, file.Name())
		info, err := os.Stat(path)
		isDir := err == nil && info.IsDir()
		if isDir || !formatNamePattern.MatchString(file.Name()) {
			continue
		}
		if len(formats)+len(errs) >= maxFormats {
			advice := fmt.Sprintf("keep at most %d format files in this directory", maxFormats)
			errs = append(errs, &Error{File: dir, Text: "too many log formats", Hint: advice})
			break
		}

		f, err := readFormat(path)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		formats = append(formats, f)
	}

	// Add the embedded formats that no file overrides.
	for _, f := range shippedFormats().Formats {
		if !slices.ContainsFunc(formats, func(own *format.Format) bool { return own.Name == f.Name }) {
			formats = append(formats, f)
		}
	}
	return format.NewSet(formats), errors.Join(errs...)
}

// readFormat reads one format file. The name of the format is that of the file without its extension.
func readFormat(path string) (*format.Format, error) {
	src, err := bounded.ReadFile(path, maxFileSize)
	switch {
	case errors.Is(err, bounded.ErrTooLarge):
		const advice = "keep one sample line for each pattern, not a whole log"
		return nil, &Error{File: path, Text: "the file is larger than 1 MB", Hint: advice}
	case errors.Is(err, bounded.ErrNotRegular):
		return nil, &Error{File: path, Text: "not a regular file", Hint: "move it out of the formats directory"}
	case err != nil:
		return nil, newReadError(path, err)
	}

	name, _, _ := strings.Cut(filepath.Base(path), ".")
	f, problems := maillog.ReadFormat(name, normalizeText(src))
	var errs []error
	for _, problem := range problems {
		errs = append(errs, &Error{File: path, Line: problem.Line, Text: problem.Text, Hint: problem.Hint})
	}
	return f, errors.Join(errs...)
}
