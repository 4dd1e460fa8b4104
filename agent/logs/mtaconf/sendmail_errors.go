package mtaconf

import (
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// sendmailErrors returns the error: entries in the virtusertable of the host's Sendmail.
func sendmailErrors(o *DiscoverOptions) (entries maillog.SendmailErrors) {
	if o.Container != nil {
		return entries
	}

	for _, path := range newSendmailReader(o).files("Kvirtuser ") {
		table, _ := readTable(o.underRoot(path)) // unlike readLines, it keeps a "#" in a text
		for line := range strings.Lines(string(table)) {
			words := strings.Fields(line)
			if len(words) > 1 && !strings.HasPrefix(words[0], "#") {
				entries.Add(words[0], strings.Join(words[1:], " "))
			}
		}
	}
	return entries
}
