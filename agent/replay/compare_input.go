package replay

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
)

// This file implements replay --against. It compares the blocks that the current config produces from the mail logs
// with those of another config, or with fail2ban's bans.

// replayAgainst replays the logs and prints how the resulting blocks differ from another config's blocks or from
// fail2ban's bans. The name identifies cfg in the output.
func replayAgainst(ctx context.Context, cfg *config.Config, name string, opts options, stdout, stderr io.Writer) error {
	if opts.printEvents {
		return usageErrorf("--events and --against cannot be used together")
	}

	stopExit := exitOnCancel(ctx)
	defer stopExit()

	files, err := opts.expandFail2banLogs(opts.against, "/etc/fail2ban")
	if err != nil {
		return err
	}
	r := newReplay(cfg, opts, os.Stdin, stdout, stderr)
	otherConfig, bans, err := r.loadComparisonInput(ctx, files)
	if err != nil {
		return err
	}
	if otherConfig != nil {
		return r.compareWithConfig(ctx, stopExit, name, otherConfig, files[0])
	}

	// The files are fail2ban logs. While the mail logs are read, the bans count the mail that they would have stopped.
	r.bans = bans
	if err := r.processLogs(); err != nil {
		return err
	}
	stopExit()
	r.applyLateNames(ctx)

	r.warnAboutBans(files)
	bans.trimToPeriod(r.firstEventAt, r.now)
	return r.printComparison(blockSetOfReplay(r, "mxshield"), blockSetOfBans(bans, r.sourcePrefix))
}

// compareWithConfig replays the logs twice, with the current config and with the config to compare against, and prints
// the differences. The replays run in sequence to limit peak memory. stopExit comes from exitOnCancel.
func (r *replay) compareWithConfig(
	ctx context.Context, stopExit func() bool, name string, other *config.Config, otherName string,
) error {
	if slices.Contains(r.opts.files, "-") {
		return hint.New("save the logs to a file first",
			"cannot compare two configs on standard input, because the logs must be read twice")
	}

	// The snapshot gives both replays the same lines, even if a log grows or is rotated meanwhile.
	r.opts.snapshot = &oldlogs.Snapshot{}
	defer r.opts.snapshot.Close()
	second := newReplay(other, r.opts, r.stdin, io.Discard, io.Discard)

	if err := r.processLogs(); err != nil {
		return err
	}
	r.history, r.engine = nil, nil // allow most of the first replay's memory to be collected

	if err := second.processLogs(); err != nil {
		return err
	}
	if second.readErr != nil && second.lineCount != r.lineCount { // the results are not comparable
		return second.readErr
	}
	r.elapsed += second.elapsed

	stopExit()
	r.applyLateNames(ctx)
	second.applyLateNames(ctx)

	if name == otherName {
		name = "--config " + name
	}
	return r.printComparison(blockSetOfReplay(r, name), blockSetOfReplay(second, otherName))
}

// configKeyPattern matches a config line that begins with a top-level key.
var configKeyPattern = regexp.MustCompile(`(?m)^[a-z_]+:(\s|$)`)

// loadComparisonInput reads the files given to --against. It detects from the content whether they are a config or
// fail2ban logs, and returns either the config or the bans.
func (r *replay) loadComparisonInput(ctx context.Context, files []string) (*config.Config, *banIndex, error) {
	opener := r.opener()
	firstTimes := map[*oldlogs.Log]time.Time{}
	var logs []*oldlogs.Log

	for _, name := range files {
		if name == "-" && slices.Contains(r.opts.files, "-") {
			return nil, nil, usageErrorf("standard input cannot be used for both the mail log and --against")
		}

		log, err := opener.Open(ctx, name)
		if err != nil {
			return nil, nil, adaptHintToAgainstFlag(err)
		}
		defer log.Close() // the logs are read after this loop
		logs = append(logs, log)

		log.DetectWrapper(r.parser, r.opts.mta)
		isJournal := r.opts.journals[name] != nil
		if !isJournal && !isFail2banLog(name, log.Head) {
			cfg, err := readComparisonConfig(name, log)
			if err == nil && len(files) > 1 {
				err = usageErrorf("--against %s is a config and cannot be combined with other --against files", name)
			}
			return cfg, nil, err
		}
		firstTimes[log] = firstBanTime(log.Head, r.parser, log.RefTime)
	}

	// Read the logs oldest first, so that each unban follows its ban.
	slices.SortStableFunc(logs, func(a, b *oldlogs.Log) int { return firstTimes[a].Compare(firstTimes[b]) })
	bans := newBanIndex(r.opts.jails)
	for _, log := range logs {
		r.readErr = errors.Join(r.readErr, bans.readLog(log))
	}
	return nil, bans, nil
}

// isFail2banLog reports whether a file is a fail2ban log, based on its first bytes or, if it is empty, on its name.
func isFail2banLog(name string, head []byte) bool {
	if len(head) == 0 {
		return !slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(name))
	}
	return fail2banLinePattern.Match(head)
}

// readComparisonConfig reads and parses the config given to --against. The file may also be something else that was
// given by mistake, such as a mail log. Syntax errors are therefore reported only if the file looks like a config.
func readComparisonConfig(name string, file *oldlogs.Log) (*config.Config, error) {
	src, err := file.Text(maxConfigSize)
	if err != nil {
		return nil, err
	}

	if len(src) < maxConfigSize {
		cfg, err := config.Parse(name, src)
		isInvalidConfig := err != nil && configKeyPattern.Match(file.Head)
		if cfg != nil || isInvalidConfig {
			return cfg, err
		}
	}

	return nil, hint.Add(usageErrorf("--against %s is neither a fail2ban log nor a config", name),
		"to compare with this host's fail2ban log, run `mxshield-agent replay --against fail2ban FILE`")
}

// maxConfigSize is the size limit in bytes for the config given to --against. The agent has the same limit.
const maxConfigSize = 1 << 20

// adaptHintToAgainstFlag gives an error about a file's format a hint that pipes the converted file into --against.
func adaptHintToAgainstFlag(err error) error {
	if format, ok := errors.AsType[*oldlogs.FormatError](err); ok {
		return &hint.Error{Err: err, Hint: format.Command + " | mxshield-agent replay --against - FILE..."}
	}
	return err
}

// warnAboutBans prints which bans were ignored and which period the fail2ban logs do not cover.
func (r *replay) warnAboutBans(files []string) {
	bans := r.bans
	if len(bans.ignoredByJail) > 0 {
		r.notef("ignoring bans by jails that are not mail-related: %s; use --jail NAME to include a jail",
			formatCounts(bans.ignoredByJail))
	}

	logNames := strings.Join(files, " ")
	bansStart, bansEnd := control.LocalTime(bans.startTime), control.LocalTime(bans.endTime)
	mailStart, mailEnd := control.LocalTime(r.firstEventAt), control.LocalTime(r.now)
	switch {
	case len(bans.hosts) == 0:
		r.notef("%s contains no bans by the selected jails", logNames)
	case bans.startTime.IsZero() || r.firstEventAt.IsZero(): // one of the periods is unknown
	case bans.endTime.Before(r.firstEventAt) || bans.startTime.After(r.now):
		r.notef("%s covers %s to %s, but the mail logs cover %s to %s. "+
			"The periods do not overlap, so the comparison is meaningless.",
			logNames, bansStart, bansEnd, mailStart, mailEnd)
	case bans.startTime.Sub(r.firstEventAt) > time.Hour:
		r.notef("%s starts at %s, but the mail logs start at %s. The comparison lacks the earlier bans.",
			logNames, bansStart, mailStart)
	}
}
