package tail

import (
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// RetainedLogs returns the files, newest first, and the journals that still hold lines of an input. Rotated files are
// included if they were written after the given time. It returns nothing for an input that retains no lines, such as a
// socket. If a directory cannot be listed, it returns the error along with the logs that it has found.
func RetainedLogs(in Input, after time.Time) (files []string, journals []*Journal, err error) {
	logs, journals := backingLogs(in)
	for _, log := range logs {
		if fi, err := os.Stat(log); err == nil && fi.Mode().IsRegular() {
			files = append(files, log)
		}
	}
	rotated, err := oldlogs.Rotated(logs, after)
	for _, path := range rotated {
		if !slices.Contains(files, path) { // a glob pattern may have matched the rotated file already
			files = append(files, path)
		}
	}
	return files, journals, err
}

// RotatedLogs returns those files of RetainedLogs that the input does not read at its first start.
func RotatedLogs(in Input, after time.Time) ([]string, error) {
	logs, _ := backingLogs(in)
	return oldlogs.Rotated(logs, after)
}

// backingLogs returns the log files and journals on disk from which an input reads its lines.
func backingLogs(in Input) (files []string, journals []*Journal) {
	switch in := in.(type) {
	case *Journal:
		return nil, []*Journal{in}
	case *Container:
		for _, c := range in.lookup() {
			switch {
			case c.logPath != "":
				files = append(files, c.logPath)
			case c.driver == "journald":
				o := in.opts.Journal
				o.Name = ""
				o.Container = in.name
				o.ParseTimestamp = in.opts.File.ParseTimestamp
				o.program = func() string { return c.program }
				journals = append(journals, NewJournal(nil, o))
			}
		}
		return files, journals
	}
	return LogFiles([]Input{in}), nil
}

// UnreadableJournalFile returns a system journal file that the caller has no permission to read, or "" if there is
// none. To such a caller, journalctl shows an empty journal without an error.
func UnreadableJournalFile(dirs []string) string {
	for _, dir := range dirs {
		files, _ := filepath.Glob(filepath.Join(dir, "*", "system*.journal"))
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

// ContainerProgram returns the program that the container of an input runs, or "" for other inputs. It is the syslog tag
// for the lines that have none; see record.Options.
func ContainerProgram(in Input) string {
	c, ok := in.(*Container)
	if !ok {
		return ""
	}

	c.lookup()
	return c.programFor("")
}
