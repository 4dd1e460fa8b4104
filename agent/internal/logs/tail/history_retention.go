package tail

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Kept returns what this host still has of the lines of an input: files, the newest first, and journals. Rotated files are among them,
// if they were written to after a time. There is nothing for an input that keeps no lines, such as a socket.
func Kept(in Input, after time.Time) (files []string, journals []*Journal) {
	logs, journals := placesAt(in)
	for _, log := range logs {
		if fi, err := os.Stat(log); err == nil && fi.Mode().IsRegular() {
			files = append(files, log)
		}
	}
	for _, r := range rotatedAfter(logs, after) {
		if !slices.Contains(files, r.path) { // a pattern may have it too
			files = append(files, r.path)
		}
	}
	return files, journals
}

// placesAt returns the files and the journals to which the lines of an input are written.
func placesAt(in Input) (files []string, journals []*Journal) {
	switch in := in.(type) {
	case *Journal:
		return nil, []*Journal{in}
	case *Container:
		for _, c := range in.look() {
			switch {
			case c.log != "":
				files = append(files, c.log)
			case c.driver == "journald":
				o := in.opts.Journal
				o.Name, o.Container, o.Stamp, o.program = "", in.name, in.opts.File.Stamp, func() string { return c.program }
				journals = append(journals, NewJournal(nil, o))
			}
		}
		return files, journals
	}
	if path, ok := strings.CutPrefix(in.ID(), "file:"); ok {
		return newestFirst(path), nil
	}
	return nil, nil
}

// ClosedJournal returns a file of the system's journal that the caller may not read; "" if there is none. journalctl shows such a caller
// an empty journal, and no error.
func ClosedJournal(folders []string) string {
	for _, folder := range folders {
		files, _ := filepath.Glob(filepath.Join(folder, "*", "system*.journal"))
		for _, name := range files {
			f, err := os.Open(name)
			if os.IsPermission(err) {
				return name
			}
			if err == nil {
				f.Close()
			}
		}
	}
	return ""
}
