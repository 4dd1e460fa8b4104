package mtaconf

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// addSendmailErrors adds the error: entries in Sendmail's virtusertable.
func addSendmailErrors(_ context.Context, o *DiscoverOptions, settings *maillog.ServerSettings) {
	for _, path := range newSendmailReader(o).files("Kvirtuser ") {
		table, _ := readTable(o.underRoot(path)) // unlike readLines, it keeps a "#" in a text
		for line := range strings.Lines(string(table)) {
			words := strings.Fields(line)
			if len(words) > 1 && !strings.HasPrefix(words[0], "#") {
				settings.SendmailErrors.Add(words[0], strings.Join(words[1:], " "))
			}
		}
	}
}

// virtusertableNotes returns a note for each virtusertable of which addSendmailErrors reads only the start.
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
