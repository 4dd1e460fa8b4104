//go:build linux

package e2e

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const (
	burstBots      = 16000
	burstRotations = 4
	burstSpamtrap  = "trap@example.org"
)

// TestLogrotateDuringBurstMissesNoBot rotates the log with the real logrotate while a burst of bots is being logged.
// Each bot has one line, about a spamtrap. It must be blocked with exactly one event, unless copytruncate has destroyed
// that line.
func TestLogrotateDuringBurstMissesNoBot(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t) // the burst loads all processors
	root := requireRootFS(t, lab.KindLogrotate)

	for _, tt := range []struct {
		directives string
		agent      string // during the burst, the agent is "running", "frozen" or "stopped"
	}{
		{"copytruncate compress", "running"},
		{"copytruncate compress", "frozen"},
		{"create compress", "running"},
		{"create compress", "frozen"},
		{"create olddir=old", "stopped"},
		{"copytruncate compress delaycompress olddir=old", "stopped"},
	} {
		t.Run(tt.directives+" "+tt.agent, func(t *testing.T) {
			b := newBurst(t)
			b.logBots(b.bots[:1])
			b.start()
			b.awaitBlock(b.bots[0])

			continueAgent := func() {}
			switch tt.agent {
			case "frozen":
				b.freeze()
				continueAgent = b.resume
			case "stopped":
				b.mustStop()
				continueAgent = b.start
			}
			b.logBotsAndRotate(root, strings.ReplaceAll(tt.directives, " ", "\n\t"))
			continueAgent()

			b.expectEachBotCountedOnce()
		})
	}
}

// A burst is a rig whose mail log the test writes itself.
type burst struct {
	*rig
	logPath string
	bots    []netip.Addr // the first one comes before the burst, and the last one after it
}

func newBurst(t *testing.T) *burst {
	r := newRigWithoutMTA(t, noLogConfig)
	b := &burst{rig: r, logPath: filepath.Join(r.dir, "log", "mail.log"), bots: lab.Sources(lab.Attack4, burstBots+2)}
	mustSucceed(t, os.MkdirAll(filepath.Join(r.dir, "log", "old"), 0o755))
	mustSucceed(t, os.WriteFile(b.logPath, nil, 0o644))
	r.writeConfig(fmt.Sprintf("logs: [{file: %s}]\ntraps: [%s]\n", b.logPath, burstSpamtrap))
	return b
}

// logBots appends a line for each bot.
func (b *burst) logBots(bots []netip.Addr) {
	for _, bot := range bots {
		line := time.Now().Format(time.RFC3339) + " mx postfix/smtpd[7]: " + rejectMessage(bot, burstSpamtrap) + "\n"
		if err := b.appendLine(line); err != nil {
			b.t.Error(err)
			return
		}
	}
}

// appendLine reopens the log, so that logrotate needs no postrotate script. It leaves the creation of the file to
// logrotate, which would move an existing one aside.
func (b *burst) appendLine(line string) error {
	for start := time.Now(); ; time.Sleep(time.Millisecond) {
		f, err := os.OpenFile(b.logPath, os.O_APPEND|os.O_WRONLY, 0)
		if errors.Is(err, fs.ErrNotExist) && time.Since(start) < waitTimeout {
			continue
		}
		if err != nil {
			return err
		}

		_, err = f.WriteString(line)
		return errors.Join(err, f.Close())
	}
}

// logBotsAndRotate logs the burst in parts, and runs logrotate during the second half of each.
func (b *burst) logBotsAndRotate(root, directives string) {
	const half = burstBots / burstRotations / 2
	remaining := b.bots[1:]
	for range burstRotations {
		b.logBots(remaining[:half])

		var writer sync.WaitGroup
		writer.Go(func() {
			for i := half; i < 2*half; i += 20 {
				b.logBots(remaining[i : i+20])
				time.Sleep(time.Millisecond) // spreads the lines over the time that logrotate takes
			}
		})
		err := lab.Logrotate(b.t.Context(), root, filepath.Dir(b.logPath), directives)
		writer.Wait()
		mustSucceed(b.t, err)
		remaining = remaining[2*half:]
	}
	b.logBots(remaining)
}

// retainedBots returns the bots whose whole lines are in the log or in one of its rotated files. A copy can end within
// a line.
func (b *burst) retainedBots() map[netip.Addr]bool {
	paths, _ := filepath.Glob(b.logPath + "*") // the patterns are valid
	inOldDir, _ := filepath.Glob(filepath.Join(filepath.Dir(b.logPath), "old", "*"))

	client := regexp.MustCompile(`RCPT from \w+\[([\d.]+)\].*\n`)
	bots := map[netip.Addr]bool{}
	for _, path := range append(paths, inOldDir...) {
		text := []byte(readFile(b.t, path))
		if strings.HasSuffix(path, ".gz") {
			r, err := gzip.NewReader(bytes.NewReader(text))
			mustSucceed(b.t, err)
			text, err = io.ReadAll(r)
			mustSucceed(b.t, err)
		}
		for _, match := range client.FindAllSubmatch(text, -1) {
			bots[netip.MustParseAddr(string(match[1]))] = true
		}
	}
	return bots
}

func (b *burst) expectEachBotCountedOnce() {
	b.awaitBlock(b.bots[len(b.bots)-1]) // its line is the last one
	var list control.List
	mustSucceed(b.t, json.Unmarshal([]byte(b.mustCtl("list", "--limit", "0", "-o", "json")), &list))
	isBlocked := map[netip.Addr]bool{}
	countedTwice := 0
	for _, entry := range list.Entries {
		if entry.Prefix.IsSingleIP() {
			isBlocked[entry.Prefix.Addr()] = true
			if entry.Hits > 1 {
				countedTwice++
			}
		}
	}

	retained := b.retainedBots()
	missed := 0
	for bot := range retained {
		if !isBlocked[bot] {
			missed++
		}
	}

	lines := int(b.status().Inputs[0].Lines)
	b.t.Logf("%d bots: %d blocked, %d missed, %d counted twice; %d lines read; logrotate destroyed %d lines",
		len(b.bots), len(isBlocked), missed, countedTwice, lines, len(b.bots)-len(retained))
	if missed > 0 || countedTwice > 0 {
		b.t.Errorf("%d bots were missed and %d counted twice, want none", missed, countedTwice)
	}
	if lines > len(isBlocked) {
		b.t.Errorf("the agent has read %d lines for %d bots, want one line for each", lines, len(isBlocked))
	}
	expectLacks(b.t, "the warnings", b.warnings(), "may have been missed")
}
