package discover

import (
	"context"
	"strings"
)

// settingWithFiles returns a line for the config that selects the syslog files instead of the journal.
func settingWithFiles(ctx context.Context, opts Options) string {
	opts.NeedsSyslog = true
	found, _ := Logs(ctx, opts) // fails only if ctx is done
	return found.setting()
}

// setting returns a line for the config that selects the discovered logs. It must name every log, because the setting
// disables discovery.
func (r Result) setting() string {
	var entries []string
	for _, log := range r.Inputs {
		if log.File != "" {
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
