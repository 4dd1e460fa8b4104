package discover

import (
	"context"
	"slices"
	"strings"
)

// settingWithFiles returns a line for the config that selects the syslog files instead of the journal.
func settingWithFiles(ctx context.Context, opts Options) string {
	opts.NeedsSyslog = true
	found, _ := Logs(ctx, opts) // fails only if ctx is done
	return found.setting()
}

// setting returns a line for the config that selects the lines of all discovered logs once. It must name every log,
// because the setting disables discovery.
func (r Result) setting() string {
	var entries []string
	for i, log := range r.Inputs {
		if log.File != "" && !slices.ContainsFunc(r.Inputs[i+1:], sampleLog(log.File).isPartOf) {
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

// warnAboutOverlap reports a selected syslog file whose lines are also in one that was selected for another server.
// Discovery keeps both, because it finds the second only while that server's lines are near its end.
//
// It also reports a direct log that such a file repeats. If the journal has replaced the file, it has those lines too.
func (d *discoverer) warnAboutOverlap() {
	for _, sample := range d.samples {
		repeated := d.repeatedFiles(sample)
		if i := d.indexOfFile(sample.path); i >= 0 && slices.ContainsFunc(d.Inputs[i+1:], sample.isPartOf) {
			repeated = []string{sample.path}
		}
		if len(repeated) > 0 {
			d.Warnings = append(d.Warnings, "the lines of "+repeated[0]+" count twice, because another log has them "+
				"too; set `"+d.setting()+"` and restart the agent")
		}
	}
}

// repeatedFiles returns the direct logs whose lines a syslog file receives too.
func (d *discoverer) repeatedFiles(sample *logSample) (paths []string) {
	for _, direct := range d.directLogs {
		if direct.usesSyslog && sample.lastMessages[direct.daemon] != nil {
			paths = append(paths, direct.path)
		}
	}
	return paths
}

// isPartOf reports whether another log receives the lines of all mail servers in s, as /var/log/syslog may.
func (s *logSample) isPartOf(log Log) bool {
	if slices.Contains(log.repeatedFiles, s.path) {
		return true
	}

	other := sampleLog(log.File)
	for server := range s.lastMessages {
		if !other.sharesLines(s, server) {
			return false
		}
	}
	return len(s.lastMessages) > 0
}
