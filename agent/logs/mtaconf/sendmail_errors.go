package mtaconf

import (
	"path"
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// virtuserMapPattern captures the file of the virtuser map in sendmail.cf, as in
// "Kvirtuser hash -o /etc/mail/virtusertable.db".
var virtuserMapPattern = regexp.MustCompile(`(?m)^Kvirtuser[ \t]+(?:hash|btree|dbm|cdb|text)[ \t](?:.*[ \t])?(/\S+)\s*$`)

// sendmailErrors returns the error: entries in the virtusertable of the host's Sendmail. It reads the text file from
// which makemap builds the database.
func sendmailErrors(o *DiscoverOptions) (entries maillog.SendmailErrors) {
	if o.Container != nil || !o.Running.MayInclude(maillog.Sendmail) {
		return entries
	}

	config, _ := readTable(o.underRoot("/etc/mail/sendmail.cf"))
	match := virtuserMapPattern.FindSubmatch(config)
	if match == nil {
		return entries
	}
	file := string(match[1])
	if extension := path.Ext(file); extension == ".db" || extension == ".cdb" {
		file = strings.TrimSuffix(file, extension)
	}

	table, _ := readTable(o.underRoot(file))
	for line := range strings.Lines(string(table)) {
		words := strings.Fields(line)
		if len(words) > 1 && !strings.HasPrefix(words[0], "#") {
			entries.Add(words[0], strings.Join(words[1:], " "))
		}
	}
	return entries
}
