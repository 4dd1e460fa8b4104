package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// generateLog generates a synthetic log and writes the matching config files for both builds.
func (b *buildPair) generateLog(o options, seed uint64) (l *traffic.Log, err error) {
	if o.useScriptedHosts {
		l, err = traffic.New(traffic.Options{Seed: seed, Lines: 100_000})
	} else {
		l, err = traffic.NewRandomized(traffic.RandomizedOptions{Seed: seed, Days: o.days})
	}
	if err != nil {
		return nil, err
	}
	return l, b.writeConfigs(l.Truth.Hosts)
}

// writeLog writes the lines to the log file of the old (0) or the new (1) build, and returns the path.
func (b *buildPair) writeLog(lines []string, which int) (path string, err error) {
	path = filepath.Join(b.dir, fmt.Sprintf("mail%d.log", which))
	f, err := os.Create(path)
	if err != nil {
		return "", err
	}
	w := bufio.NewWriterSize(f, 1<<20)
	for _, line := range lines {
		_, _ = w.WriteString(line) // Flush returns the first error
		_ = w.WriteByte('\n')
	}
	return path, errors.Join(w.Flush(), f.Close())
}

// replay runs the replay command of the old (0) or the new (1) agent and returns the blocks that it would have made.
func (b *buildPair) replay(ctx context.Context, which int, log string) ([]replayBlock, error) {
	var out, errs bytes.Buffer
	args := slices.Concat([]string{"--config", b.configPaths[which], "replay", "-o", "json"}, b.noDNSFlags[which], []string{log})
	cmd := exec.CommandContext(ctx, b.agentPaths[which], args...)
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("%s replay: %w\n%s", b.agentPaths[which], err, errs.Bytes())
	}
	return parseReplayOutput(&out)
}

// parseReplayOutput parses the output of the replay command: one JSON object per block, followed by one with totals.
func parseReplayOutput(r io.Reader) ([]replayBlock, error) {
	var all []replayBlock
	for d := json.NewDecoder(r); ; {
		var b replayBlock
		err := d.Decode(&b)
		switch {
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, fmt.Errorf("parse replay output: %w", err)
		case b.Prefix.IsValid():
			all = append(all, b)
		}
	}
}
