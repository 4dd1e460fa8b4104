package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// This file implements replay --against. It compares the blocks that the current config produces from the mail logs
// with those of another config, or with fail2ban's bans.

// replayAgainst replays the logs and prints how the resulting blocks differ from another config's blocks or from
// fail2ban's bans.
func replayAgainst(ctx context.Context, cfg *config.Config, name string, o options, files []string, in io.Reader, stdout, stderr io.Writer) error {
	if o.printEvents {
		return cmdline.UsageError{Err: errors.New("--events and --against cannot be used together")}
	}
	stopExit := exitOnCancel(ctx)
	defer stopExit()
	files, err := o.expandFail2banLogs(files, "/etc/fail2ban")
	if err != nil {
		return err
	}
	here := newReplay(cfg, o, in, stdout, stderr)
	other, found, err := here.loadComparisonInput(ctx, files)
	if err != nil {
		return err
	}
	if other != nil {
		return here.compareWithConfig(ctx, stopExit, name, other, files[0])
	}
	here.bans = found
	took, err := here.processLogs()
	if err != nil {
		return err
	}
	stopExit()
	here.applyLateNames(ctx)
	here.warnAboutBans(files)
	found.trimToPeriod(here.firstEventAt, here.now)
	err = here.printComparison(took, blockSetOfReplay(here, "mxshield"), blockSetOfBans(found, here.sourcePrefix))
	return errors.Join(err, here.incompleteError())
}

// compareWithConfig replays the logs twice, with the current config and with the config to compare against, and prints
// the differences. The replays run in sequence to limit peak memory.
func (r *replay) compareWithConfig(ctx context.Context, stopExit func() bool, name string, other *config.Config, file string) error {
	if slices.Contains(r.opts.files, "-") {
		return hint.New("save the logs to a file first", "cannot compare two configs on standard input, because the logs must be read twice")
	}
	r.opts.snapshot = &oldlogs.Snapshot{}
	defer r.opts.snapshot.Close()
	second := newReplay(other, r.opts, r.stdin, io.Discard, io.Discard)
	took, err := r.processLogs()
	if err != nil {
		return err
	}
	r.history, r.engine = nil, nil // allow most of the first replay's memory to be collected
	again, err := second.processLogs()
	if err == nil && second.lineCount != r.lineCount { // the results are not comparable
		err = second.readErr
	}
	if err != nil {
		return err
	}
	stopExit()
	r.applyLateNames(ctx)
	second.applyLateNames(ctx)
	if name == file {
		name = "--config " + name
	}
	err = r.printComparison(took+again, blockSetOfReplay(r, name), blockSetOfReplay(second, file))
	return errors.Join(err, r.incompleteError())
}

// configKeyPattern matches a config line that begins with a top-level key.
var configKeyPattern = regexp.MustCompile(`(?m)^[a-z_]+:(\s|$)`)

// loadComparisonInput reads the files given to --against. It detects from the content whether they are a config or
// fail2ban logs.
func (r *replay) loadComparisonInput(ctx context.Context, files []string) (*config.Config, *banIndex, error) {
	found := newBanIndex(r.opts.jails)
	opener := r.opener()
	firstTimes := map[*oldlogs.Log]time.Time{}
	var logs []*oldlogs.Log
	defer func() {
		for _, l := range logs {
			l.Close()
		}
	}()
	for _, name := range files {
		if name == "-" && slices.Contains(r.opts.files, "-") {
			return nil, nil, cmdline.UsageError{Err: errors.New("standard input cannot be used for both the mail log and --against")}
		}
		l, err := opener.Open(ctx, name)
		if err != nil {
			return nil, nil, adaptHintToAgainstFlag(err)
		}
		logs = append(logs, l)
		l.DetectWrapper(r.parser, r.opts.mta)
		if r.opts.journals[name] == nil && !isFail2banLog(name, l.Head) {
			cfg, err := readComparisonConfig(name, l)
			if err == nil && len(files) > 1 {
				err = cmdline.UsageError{Err: fmt.Errorf("--against %s is a config and cannot be combined with other --against files", name)}
			}
			return cfg, nil, err
		}
		firstTimes[l], _ = firstBanTime(l.Head, r.parser, l.RefTime)
	}
	slices.SortStableFunc(logs, func(a, b *oldlogs.Log) int { return firstTimes[a].Compare(firstTimes[b]) })
	for _, l := range logs {
		r.readErr = errors.Join(r.readErr, found.readLog(l))
	}
	return nil, found, nil
}

// isFail2banLog reports whether a file is a fail2ban log, based on its first bytes or, if it is empty, on its name.
func isFail2banLog(name string, head []byte) bool {
	if len(head) == 0 {
		return !slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(name))
	}
	return fail2banLinePattern.Match(head)
}

// readComparisonConfig reads and parses the config given to --against.
func readComparisonConfig(name string, l *oldlogs.Log) (*config.Config, error) {
	utf16Err := l.CheckEncoding()
	src, err := l.Text(maxConfigSize)
	if err != nil {
		return nil, err
	}
	var cfg *config.Config
	if len(src) < maxConfigSize {
		cfg, err = config.Parse(name, src)
	}
	if cfg != nil || err != nil && configKeyPattern.Match(l.Head) {
		return cfg, err
	}
	if utf16Err != nil {
		return nil, adaptHintToAgainstFlag(utf16Err)
	}
	return nil, hint.Add(cmdline.UsageError{Err: fmt.Errorf("--against %s is neither a fail2ban log nor a config", name)},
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
	b := r.bans
	name := strings.Join(files, " ")
	if len(b.ignoredByJail) > 0 {
		r.printNote(fmt.Sprintf("ignoring bans by jails that are not mail-related: %s; use --jail NAME to include a jail", formatCounts(b.ignoredByJail)))
	}
	switch {
	case len(b.bansByJail) == 0:
		r.printNote(fmt.Sprintf("%s contains no bans by the selected jails", name))
	case b.startTime.IsZero() || r.firstEventAt.IsZero():
	case b.endTime.Before(r.firstEventAt) || b.startTime.After(r.now):
		r.printNote(fmt.Sprintf("%s covers %s to %s, but the mail logs cover %s to %s; the periods do not overlap, so the comparison is meaningless",
			name, formatLocalTime(b.startTime), formatLocalTime(b.endTime), formatLocalTime(r.firstEventAt), formatLocalTime(r.now)))
	case b.startTime.Sub(r.firstEventAt) > time.Hour:
		r.printNote(fmt.Sprintf("%s starts at %s, but the mail logs start at %s; earlier fail2ban bans are missing from the comparison", name, formatLocalTime(b.startTime), formatLocalTime(r.firstEventAt)))
	}
}
