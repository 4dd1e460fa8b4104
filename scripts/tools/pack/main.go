// Command pack builds a .deb or .rpm package from a directory tree that mirrors the installed files. It is called by
// build.sh:
//
//	pack VERSION ARCH SCRIPTS ROOT OUT.deb|OUT.rpm
//
// ARCH is a GOARCH value. SCRIPTS is a directory that contains postinstall, preremove and postremove. To make the
// output reproducible, all files are owned by root and have the modification time SOURCE_DATE_EPOCH.
package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	name     = "mxshield"
	section  = "mail"
	homepage = "https://github.com/mxshield/mxshield"
	// Debian requires an email address for the maintainer. This one only identifies the GitHub account and is not read.
	// The homepage explains where to ask questions.
	maintainer = "mxshield <mxshield@users.noreply.github.com>"
	summary    = "eBPF/XDP flood and abuse protection for mail servers"
	revision   = "1"
)

var description = []string{
	"mxshield reads the mail server's log and blocks clients that run dictionary",
	"attacks, brute-force logins, probe for open relays or send spam. An eBPF",
	"filter drops their packets in the kernel, before they reach the mail server.",
}

// A packageSpec holds the metadata, files and scripts of a package.
type packageSpec struct {
	version, arch string
	modTime       time.Time
	files         []file            // sorted by path
	scripts       map[string]string // contents of postinstall, preremove and postremove, by name
}

type file struct {
	path string // absolute path after installation, such as /usr/bin/mxshieldctl
	mode fs.FileMode
	body []byte
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 5 {
		return errors.New("usage: pack VERSION ARCH SCRIPTS ROOT OUT.deb|OUT.rpm")
	}
	version, arch, scripts, root, out := args[0], args[1], args[2], args[3], args[4]

	epoch, err := strconv.ParseInt(os.Getenv("SOURCE_DATE_EPOCH"), 10, 64)
	if err != nil {
		return fmt.Errorf("SOURCE_DATE_EPOCH: %w", err)
	}

	spec := packageSpec{version: version, arch: arch, modTime: time.Unix(epoch, 0).UTC(), scripts: map[string]string{}}
	for _, script := range []string{"postinstall", "preremove", "postremove"} {
		body, err := os.ReadFile(filepath.Join(scripts, script))
		if err != nil {
			return err
		}
		spec.scripts[script] = string(body)
	}
	spec.files, err = readTree(root)
	if err != nil {
		return err
	}

	var content []byte
	switch {
	case strings.HasSuffix(out, ".deb"):
		content, err = spec.buildDeb()
	case strings.HasSuffix(out, ".rpm"):
		content, err = spec.buildRPM()
	default:
		err = fmt.Errorf("output file %s must end in .deb or .rpm", out)
	}
	if err != nil {
		return err
	}
	return os.WriteFile(out, content, 0o644)
}

// readTree returns the files and directories below root.
func readTree(root string) ([]file, error) {
	var files []file
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}

		f := file{path: strings.TrimPrefix(path, root), mode: info.Mode()}
		switch {
		case d.IsDir():
			f.mode = fs.ModeDir | 0o755 // independent of the umask
		case d.Type().IsRegular():
			f.body, err = os.ReadFile(path)
		default:
			err = fmt.Errorf("%s is not a regular file", path)
		}
		files = append(files, f)
		return err
	})
	return files, err
}
