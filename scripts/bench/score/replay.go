package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// blocked is a block as replay prints it. Replay goes on reading what a blocked host would have said, so a host may have several.
type blocked struct {
	Prefix   netip.Prefix `json:"prefix"`
	Cause    string       `json:"cause"`
	Scope    string       `json:"scope"`
	At       time.Time    `json:"at"`
	Until    time.Time    `json:"until"`
	Evidence string       `json:"evidence"`
}

// log makes a log and configures the builds for it.
func (b *builds) log(o options, seed uint64) (l *traffic.Log, err error) {
	if o.personas {
		l, err = traffic.New(traffic.Options{Seed: seed, Lines: 100_000})
	} else {
		l, err = traffic.Habits(traffic.HabitOptions{Seed: seed, Days: o.days})
	}
	if err != nil {
		return nil, err
	}
	return l, b.configure(l.Truth.Hosts)
}

// write puts a log into a file for one of the builds.
func (b *builds) write(l *traffic.Log, which int) (path string, err error) {
	path = filepath.Join(b.dir, fmt.Sprintf("mail%d.log", which))
	return path, os.WriteFile(path, []byte(strings.Join(l.Lines, "\n")+"\n"), 0o600)
}

// replay asks the old (0) or the new (1) agent whom it would have blocked.
func (b *builds) replay(ctx context.Context, which int, log string) ([]blocked, error) {
	var out, errs bytes.Buffer
	args := slices.Concat([]string{"--config", b.config[which], "replay", "-o", "json"}, b.quiet[which], []string{log})
	cmd := exec.CommandContext(ctx, b.agents[which], args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("%s replay: %w\n%s", b.agents[which], err, errs.Bytes())
	}
	return parse(&out)
}

// parse reads replay's output: an object for each block, and a last one with sums.
func parse(r io.Reader) ([]blocked, error) {
	var all []blocked
	for d := json.NewDecoder(r); ; {
		var b blocked
		err := d.Decode(&b)
		switch {
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, fmt.Errorf("read what replay says: %w", err)
		case b.Prefix.IsValid():
			all = append(all, b)
		}
	}
}
