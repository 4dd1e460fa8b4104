package discover

import (
	"context"
	"slices"
	"strings"
)

// settingWithFiles returns a line for the config that selects the syslog files instead of the journal. It names all
// other logs too, because the setting disables discovery.
func settingWithFiles(ctx context.Context, opts Options) string {
	opts.NeedsSyslog = true
	found, _ := Logs(ctx, opts) // fails only if ctx is done

	var entries []string
	for i, log := range found.Inputs {
		if log.File != "" && !slices.ContainsFunc(found.Inputs[i+1:], sampleLog(log.File).isPartOf) {
			entries = append(entries, "file: "+log.File)
		}
		if log.Container != "" {
			entries = append(entries, "docker: "+log.Container)
		}
		for _, unit := range log.ActiveUnits {
			entries = append(entries, "journal: "+unit)
		}
	}
	return "logs: [{" + strings.Join(entries, "}, {") + "}]"
}

// isPartOf reports whether another log receives the lines of all mail servers in s, as /var/log/syslog may.
func (s *logSample) isPartOf(log Log) bool {
	other := sampleLog(log.File)
	for server := range s.lastMessages {
		if !other.sharesLines(s, server) {
			return false
		}
	}
	return len(s.lastMessages) > 0
}
