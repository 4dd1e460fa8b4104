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
)

// This file implements replay --against. It compares what this config makes of the mail logs with what another config would
// make of them, or with the bans of fail2ban.

// replayAgainst replays the logs, and prints where the two sides differ.
func replayAgainst(ctx context.Context, cfg *config.Config, name string, o replayOptions, files []string, in io.Reader, stdout, stderr io.Writer) error {
	if o.events {
		return cmdline.UsageError{Err: errors.New("--events and --against do not go together")}
	}
	stay := mayStop(ctx)
	defer stay()
	files, err := o.findBans(files, "/etc/fail2ban")
	if err != nil {
		return err
	}
	here, err := newReplay(cfg, o, in, stdout, stderr)
	if err != nil {
		return err
	}
	other, found, err := here.openOther(files)
	if err != nil {
		return err
	}
	if other != nil {
		return here.againstConfig(ctx, stay, name, other, files[0])
	}
	here.bans = found
	took, err := here.replay()
	if err != nil {
		return err
	}
	stay()
	spareByDNS(ctx, o.dns, here)
	here.noteBans(files)
	found.within(here.since, here.now)
	return here.reportSides(took, sideOf(here, "mxshield"), sideOfBans(found, here.prefix))
}

// againstConfig replays the same lines with another config. It does so after the first replay, so that it needs no more memory.
func (r *replay) againstConfig(ctx context.Context, stay func() bool, name string, other *config.Config, file string) error {
	if slices.Contains(r.opts.files, "-") {
		return hint.New("write them to a file first", "replay --against a config reads the logs twice, which standard input does not allow")
	}
	r.opts.ends = map[string]int64{}
	second, err := newReplay(other, r.opts, r.in, io.Discard, io.Discard)
	if err != nil {
		return err
	}
	took, err := r.replay()
	if err != nil {
		return err
	}
	r.scorer, r.judges = nil, nil // frees most of the memory
	again, err := second.replay()
	if err != nil {
		return err
	}
	stay()
	spareByDNS(ctx, r.opts.dns, r, second)
	if name == file {
		name = "--config " + name
	}
	return r.reportSides(took+again, sideOf(r, name), sideOf(second, file))
}

// configKey matches a line of a config that begins with a key.
var configKey = regexp.MustCompile(`(?m)^[a-z_]+:(\s|$)`)

// openOther reads the other side: a config, or the logs of fail2ban. It finds out by the content which it is.
func (r *replay) openOther(files []string) (*config.Config, *bans, error) {
	found := newBans(r.opts.jails)
	var logs []*replayLog
	defer func() {
		for _, l := range logs {
			l.close()
		}
	}()
	for _, name := range files {
		if name == "-" && slices.Contains(r.opts.files, "-") {
			return nil, nil, cmdline.UsageError{Err: errors.New("standard input can be the mail log or what it is compared with, not both")}
		}
		l, err := r.open(name, &progress{})
		if err != nil {
			return nil, nil, againstHint(err)
		}
		logs = append(logs, l)
		head, _ := l.in.Peek(lookAhead) // the next read returns the same error
		if !isBanLog(name, head) {
			cfg, err := readOther(name, l, head)
			if err == nil && len(files) > 1 {
				err = cmdline.UsageError{Err: fmt.Errorf("--against %s is a config: give one, and no log of fail2ban beside it", name)}
			}
			return cfg, nil, err
		}
		l.first, _ = firstBanTime(head, r.parser, l.ref)
	}
	slices.SortStableFunc(logs, func(a, b *replayLog) int { return a.first.Compare(b.first) })
	for _, l := range logs {
		if err := found.read(l); err != nil {
			return nil, nil, err
		}
	}
	return nil, found, nil
}

// isBanLog reports whether a file is a log of fail2ban, by its first bytes. For an empty file it goes by the name.
func isBanLog(name string, head []byte) bool {
	if len(head) == 0 {
		return !slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(name))
	}
	return fail2banLine.Match(head)
}

// readOther reads the other config.
func readOther(name string, l *replayLog, head []byte) (*config.Config, error) {
	wide := l.inUTF16()
	src, err := io.ReadAll(io.LimitReader(l.in, maxOther))
	if err != nil {
		return nil, l.fault(err)
	}
	var cfg *config.Config
	if len(src) < maxOther {
		cfg, err = config.Parse(name, src)
	}
	if cfg != nil || err != nil && configKey.Match(head) {
		return cfg, err
	}
	if wide != nil {
		return nil, againstHint(wide)
	}
	return nil, hint.Add(cmdline.UsageError{Err: fmt.Errorf("--against %s: it is neither a log of fail2ban nor a config", name)},
		"for fail2ban's own log: mxshield-agent replay --against fail2ban FILE")
}

// maxOther is the largest size of the other config, in bytes. The agent has the same limit.
const maxOther = 1 << 20

// againstHint corrects the hint for a packed file, which is about the mail log.
func againstHint(err error) error {
	if unpack, _, piped := strings.Cut(hint.Of(err), " | "); piped {
		return &hint.Error{Err: err, Hint: unpack + " | mxshield-agent replay --against - FILE..."}
	}
	return err
}

// noteBans prints which bans do not count, and which time the logs of fail2ban do not cover.
func (r *replay) noteBans(files []string) {
	b, name := r.bans, strings.Join(files, " ")
	if len(b.other) > 0 {
		r.note(fmt.Sprintf("bans by jails that do not close the ports of a mail server are left out: %s; --jail NAME counts one", countWords(b.other)))
	}
	switch {
	case len(b.jails) == 0:
		r.note(fmt.Sprintf("%s tells of no ban that counts here", name))
	case b.since.IsZero() || r.since.IsZero():
	case b.last.Before(r.since) || b.since.After(r.now):
		r.note(fmt.Sprintf("%s is of %s to %s and the mail logs are of %s to %s: they have no time in common, so that the comparison says nothing",
			name, localTime(b.since), localTime(b.last), localTime(r.since), localTime(r.now)))
	case b.since.Sub(r.since) > time.Hour:
		r.note(fmt.Sprintf("%s begins at %s and the mail logs begin at %s: whom fail2ban banned before is not known", name, localTime(b.since), localTime(r.since)))
	}
}
