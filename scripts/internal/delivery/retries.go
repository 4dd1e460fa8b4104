//go:build linux

package delivery

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// This file measures whether good mail expires in a queue that gives up early or retries rarely.

// RetryScale is the highest time scale for the RetrySituations. The agent shortens no trial below one minute, which is
// two hours at this scale. At a higher one, a daily trial would include retries that miss it in real time.
const RetryScale = 120

// RetrySituations returns the situations in which a queue has few chances to retry during a block, by name.
func RetrySituations() map[string]Situation {
	const shortLifetime = 8 * time.Hour
	withGuesser := Stream{Duration: 2 * shortLifetime, Good: 60, Guesser: true}
	forwarded := Stream{Duration: 2 * shortLifetime, Good: 60, SpamPerGood: 4}

	situations := map[string]Situation{
		"guesser-opensmtpd":    {Sender: OpenSMTPD, Stream: withGuesser, Known: true},
		"guesser-opensmtpd-8h": {Sender: OpenSMTPD, Stream: withGuesser, Known: true, Lifetime: shortLifetime},
		"guesser-postfix-8h":   {Sender: Postfix, Stream: withGuesser, Known: true, Lifetime: shortLifetime},
		"forwarder-postfix-8h": {Sender: Postfix, Stream: forwarded, Lifetime: shortLifetime},
	}
	for name, s := range situations {
		s.Receiver = Postfix
		situations[name] = s
	}
	return situations
}

// hasScaledClock reports whether the sender runs with a faster clock, and so needs no commands to retry in scaled time.
func (s Situation) hasScaledClock() bool { return s.Sender == OpenSMTPD && s.HasStream() }

//go:embed c/scaled_clock.c
var scaledClockSource string

// buildScaledClock returns the contents of a shared library that speeds up OpenSMTPD's clock by the job's scale.
func (r *rig) buildScaledClock(ctx context.Context) (string, error) {
	path := filepath.Join(r.lab.Dir(), "scaled_clock.so")
	start := fmt.Sprint("-DSTART=", time.Now().Unix())
	scale := fmt.Sprint("-DSCALE=", r.Scale)

	cmd := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", start, scale, "-o", path, "-x", "c", "-")
	cmd.Stdin = strings.NewReader(scaledClockSource)
	if output, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the scaled clock for OpenSMTPD (needs a C compiler): %w\n%s", err, output)
	}

	library, err := os.ReadFile(path)
	return string(library), err
}
