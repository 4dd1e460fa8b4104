package mtaconf

import (
	"fmt"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// errorEntries returns the error: entries in Sendmail's virtusertable.
func (r *sendmailReader) errorEntries() (entries maillog.SendmailErrors) {
	for _, path := range r.files("Kvirtuser ") {
		table, _ := readTable(r.opts.underRoot(path)) // unlike readLines, it keeps a "#" in a text
		for line := range strings.Lines(string(table)) {
			words := strings.Fields(line)
			if len(words) > 1 && !strings.HasPrefix(words[0], "#") {
				entries.Add(words[0], strings.Join(words[1:], " "))
			}
		}
	}
	return entries
}

// virtusertableNotes returns a note for each virtusertable of which errorEntries reads only the start.
func virtusertableNotes(o *DiscoverOptions) (notes []string) {
	for _, path := range newSendmailReader(o).files("Kvirtuser ") {
		info, err := os.Stat(o.underRoot(path))
		if err == nil && info.Size() > maxTableSize {
			notes = append(notes, fmt.Sprintf("ignoring entries of Sendmail virtusertable (all after the first %d MB "+
				"of %.200q); move the error: entries to its start", maxTableSize>>20, path))
		}
	}
	return notes
}
