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

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// This file runs `mxshield-agent replay`, which reads a mail log and prints the blocks that the agent would have made.

// generateLogAndConfigs generates a synthetic log and writes the matching config files for both builds.
func (b *buildPair) generateLogAndConfigs(o options, seed uint64) (l *traffic.Log, err error) {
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

// writeLog writes the lines to the log file of the old or the new build, and returns the path.
func (b *buildPair) writeLog(lines []string, build int) (path string, err error) {
	path = filepath.Join(b.dir, fmt.Sprintf("mail%d.log", build))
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

// replayLines writes the lines to a file, and returns the blocks that a build would make for them.
func (b *buildPair) replayLines(ctx context.Context, build int, lines []string) ([]replayBlock, error) {
	path, err := b.writeLog(lines, build)
	if err != nil {
		return nil, err
	}
	return b.replay(ctx, build, path)
}

// replay runs the replay command of the old or the new build, and returns the blocks that it would have made.
func (b *buildPair) replay(ctx context.Context, build int, logPath string) ([]replayBlock, error) {
	args := []string{"--config", b.configPaths[build], "replay", "-o", "json"}
	args = append(args, b.noDNSFlags[build]...)
	args = append(args, logPath)

	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, b.agentPaths[build], args...)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("%s replay: %w\n%s", b.agentPaths[build], err, stderr.Bytes())
	}
	return parseReplayOutput(&stdout)
}

// parseReplayOutput parses the output of the replay command: one JSON object per block, followed by one with totals.
func parseReplayOutput(r io.Reader) ([]replayBlock, error) {
	var blocks []replayBlock
	decoder := json.NewDecoder(r)
	for {
		var b replayBlock
		err := decoder.Decode(&b)
		switch {
		case errors.Is(err, io.EOF):
			return blocks, nil
		case err != nil:
			return nil, fmt.Errorf("parse replay output: %w", err)
		case b.Prefix.IsValid(): // the object with the totals has no prefix
			blocks = append(blocks, b)
		}
	}
}
