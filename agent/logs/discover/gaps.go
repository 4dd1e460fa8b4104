package discover

import (
	"bytes"
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A log does not show which lines it lacks, and the notices of a rate limit usually go to another one. If both syslog's
// files and the journal exist, this file therefore compares the one that is read with a sample of the other.

// comparedLines is the size of that sample.
const comparedLines = 2000

// FindGap returns a warning if the inputs have missed lines since a time, or "". It can take maxSyslogDelay.
func FindGap(
	ctx context.Context, opts Options, inputs []stream.Input, parsing maillog.Options, since time.Time,
) string {
	opts.setDefaults()
	c := comparison{opts: &opts, parsing: parsing, since: since}

	var files []string
	for _, in := range inputs {
		if copied, ok := in.(*copiedJournal); ok {
			return c.findGapInJournal(ctx, copied, inputs)
		}

		statuses := []stream.Status{in.Status()}
		if glob, ok := in.(*tail.Glob); ok {
			statuses = glob.Parts()
		}
		for _, status := range statuses {
			if path, ok := strings.CutPrefix(status.Input, "file:"); ok {
				files = append(files, path)
			}
		}
	}

	const maxFiles = 16 // more are the files of other hosts
	if len(files) == 0 || len(files) > maxFiles {
		return ""
	}
	return c.findGapInFiles(ctx, files)
}

type comparison struct {
	opts    *Options
	parsing maillog.Options
	since   time.Time
}

// findGapInJournal looks for lines that only the files of a journal have.
func (c *comparison) findGapInJournal(ctx context.Context, j *copiedJournal, inputs []stream.Input) string {
	for _, path := range j.files {
		if info, err := os.Stat(path); err != nil || info.ModTime().Before(c.since) {
			continue
		}
		sample := sampleLog(path).lines()
		lines := slices.Clone(sample[max(0, len(sample)-comparedLines):])
		since := c.since.Truncate(time.Second) // traditional timestamps have no fractions
		lines = slices.DeleteFunc(lines, func(l line) bool { return l.time.Before(since) })

		// journald forwards a line before it stores it.
		if len(lines) == 0 || !task.Sleep(ctx, time.Second) {
			continue
		}
		start := lines[0].time.Add(-maxSyslogDelay)
		read, isComplete := journalLines(ctx, j.Input, start, maxSearchedRecords)
		for _, in := range inputs {
			if other, ok := in.(*journal.Input); ok { // a log format's program, which has its own user
				more, _ := journalLines(ctx, other, start, maxSearchedRecords)
				read = append(read, more...)
			}
		}

		// A vacuum may have deleted the records since they were read.
		oldest := j.RetainedSince(ctx)
		lines = slices.DeleteFunc(lines, func(l line) bool { return l.time.Before(oldest) })
		if missing, _ := c.countMissing(lines, read); !isComplete || missing == 0 {
			continue
		}

		if units := j.rateLimitedUnits(sample, read); units != "" {
			return "journald has dropped lines that " + path + " has, so attacks may be missed; " +
				stream.JournaldLimitHint(units)
		}
		return path + " has lines that are not read, because they bypass the journal or come from an untrusted user; " +
			"restart the mail server or, to trust the file, set `" + settingWithFiles(ctx, *c.opts) +
			"` and restart the agent"
	}
	return ""
}

// rateLimitedUnits returns the units whose rate limit in journald explains a gap, or "". journald logs a notice only
// after the limit's interval has ended, so the rate in the file counts too.
func (c *copiedJournal) rateLimitedUnits(inFile, inJournal []line) string {
	for _, l := range inJournal {
		if dropped, _ := stream.ParseSuppressionNotice(l.text); dropped > 0 {
			return l.lastWord()
		}
	}

	const defaultBurst, defaultInterval = 10_000, 30 * time.Second
	if first := len(inFile) - defaultBurst; first >= 0 && endTime(inFile).Sub(inFile[first].time) <= defaultInterval {
		return strings.Join(c.activeUnits, " ")
	}
	return ""
}

// lastWord returns the last word of a line. In journald's notice of its rate limit, that is the unit.
func (l line) lastWord() string { return string(l.text[bytes.LastIndexByte(l.text, ' ')+1:]) }

// findGapInFiles looks for lines of the files' mail servers that only the journal has, or that journald has dropped.
func (c *comparison) findGapInFiles(ctx context.Context, files []string) string {
	opts := journal.Options{Command: c.opts.Journalctl}
	lines, _ := journalLines(ctx, journal.New(daemons.Units(), opts), c.since, comparedLines)
	if len(lines) == 0 {
		return ""
	}

	// Sample each file before and after the wait, because a flood or a rotation can move the lines out of one sample.
	var samples []*logSample
	ends := map[string]int64{}
	for _, path := range files {
		samples = append(samples, sampleLog(path))
		if info, err := os.Stat(path); err == nil {
			ends[path] = info.Size() + sampleBytes - stream.MaxLine
		}
	}
	lines = slices.DeleteFunc(lines, func(l line) bool {
		return !slices.ContainsFunc(samples, func(s *logSample) bool { return s.lastMessages[l.server()] != nil })
	})
	if len(lines) == 0 || !task.Sleep(ctx, maxSyslogDelay) {
		return ""
	}

	var read []line
	for _, sample := range samples {
		read = slices.Concat(read, sample.lines(), sampleLogBefore(sample.path, ends[sample.path]).lines())
	}

	// A site may filter out a few harmless lines, such as those of its monitoring.
	const minLines, minRejections = 100, 5
	missing, rejections := c.countMissing(lines, read)
	remedy := c.findRemedy(ctx, missing >= minLines || rejections >= minRejections)
	if remedy == "" {
		return ""
	}
	return strings.Join(files, ", ") +
		": lines were dropped before they were written, so attacks may be missed; " + remedy
}

// findRemedy returns the setting that ends the loss of lines on their way to a file. It returns "" if there is neither
// a gap nor a notice of one.
func (c *comparison) findRemedy(ctx context.Context, hasGap bool) string {
	config, _ := readConfig(c.opts, rsyslogConfig)
	usesImjournal := imjournalModule.MatchString(config)

	units := []string{"systemd-journald.service", "rsyslog.service"}
	loggers := journal.New(units, journal.Options{Command: c.opts.Journalctl, Users: []string{"syslog"}})
	notices, _ := journalLines(ctx, loggers, c.since, comparedLines)
	for _, notice := range slices.Backward(notices) {
		_, remedy := stream.ParseSuppressionNotice(notice.text)
		unit := notice.lastWord()
		switch remedy {
		case "", stream.ImuxsockLimitHint: // that limit is for each process, which may be of another program
		case stream.JournaldLimitHint(unit): // journald forwards a line before it applies its limit
			if usesImjournal && daemons.ForUnit(unit) != daemons.None {
				return remedy
			}
		default:
			return remedy
		}
	}

	const useJournal = "; or, if `logs` names the file, replace that entry with `{journal: mail}`"
	switch {
	case !hasGap:
		return ""
	case usesImjournal:
		return stream.ImjournalLimitHint + useJournal
	}
	return "check that syslog is running, " + stream.ImuxsockLimitHint + useJournal
}

// countMissing returns how many lines about public clients are not among those that were read, and how many of these
// are rejections or failed logins.
func (c *comparison) countMissing(lines, read []line) (missing, rejections int) {
	times := map[string]time.Time{} // when each message was last read
	for _, l := range read {
		times[l.message] = stream.Later(times[l.message], l.time)
	}

	// Syslog may fold repeated lines for a while.
	const maxFoldTime = time.Minute
	parser := maillog.New(c.parsing)
	for _, l := range lines {
		var e maillog.Event
		isPublicEvent := parser.Parse(l.text, l.time, &e) && e.Source.IsGlobalUnicast() && !e.Source.IsPrivate()
		isRepeatNotice := strings.HasPrefix(l.message, "Last message '") // syslog-ng adds it to its files
		if !isPublicEvent || isRepeatNotice || l.time.Sub(times[l.message]) < maxFoldTime {
			continue
		}

		missing++
		if e.IsRejection() || e.Kind == maillog.AuthFailure {
			rejections++
		}
	}
	return missing, rejections
}
