package agenttest

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// BusyHost writes synthetic Postfix and Dovecot logs of a busy host. They contain unknown recipients, accepted
// messages, failed logins that appear in both logs, and syslog's "last message repeated" lines. Both logs can be
// rotated at random.
//
// A test lets an agent read the logs, and kills and restarts it meanwhile. It then compares the agent's scores with
// those of ScoreInOnePass, which shows whether a line was lost or counted twice.
type BusyHost struct {
	Lines     []string       // all lines, in the order written
	Logs      []string       // name of the log that each line went to
	Rotate    bool           // whether to rotate the logs at random
	Rotations map[string]int // number of rotations of each log
	Sessions  int            // number of sessions written

	dir             string
	rnd             *rand.Rand
	files           map[string]*os.File
	pendingMessages []int // session numbers of messages that are not queued yet
}

// NewBusyHost returns a BusyHost that writes mail.log and dovecot.log in dir, or only to memory if dir is empty.
func NewBusyHost(dir string, rnd *rand.Rand) *BusyHost {
	return &BusyHost{dir: dir, rnd: rnd, files: map[string]*os.File{}, Rotations: map[string]int{}}
}

// Close closes the log files.
func (h *BusyHost) Close() {
	for _, f := range h.files {
		f.Close()
	}
	clear(h.files)
}

// Write appends a line to the named log. If the BusyHost has no directory, the line is only kept in memory.
func (h *BusyHost) Write(log, text string) error {
	line := time.Now().UTC().Format(timestampLayout) + " mx1 " + text
	h.Lines = append(h.Lines, line)
	h.Logs = append(h.Logs, log)
	if h.dir == "" {
		return nil
	}

	path := filepath.Join(h.dir, log)
	if h.files[log] == nil {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		h.files[log] = f
	}
	if _, err := io.WriteString(h.files[log], line+"\n"); err != nil {
		return err
	}

	// As with logrotate, a newer rotated file has a lower number.
	if h.Rotate && h.rnd.IntN(150) == 0 {
		h.Rotations[log]++
		err := os.Rename(path, fmt.Sprintf("%s.%d", path, 10_000-h.Rotations[log]))
		h.files[log].Close()
		h.files[log] = nil
		return err
	}
	return nil
}

// These are the kinds of session that a BusyHost writes.
const (
	unknownRecipients = iota
	acceptedMessage
	failedSMTPLogin
	failedIMAPLogins
	sessionKinds
)

// BusySources is the number of distinct client addresses in the logs that a BusyHost writes.
const BusySources = sessionKinds * sourcesPerKind

const sourcesPerKind = 200

// busySource returns the address of client number i. Every fourth one is an IPv6 address.
func busySource(i int) netip.Addr {
	if i%4 == 3 {
		return netip.MustParseAddr(fmt.Sprintf("2001:db8:%x:1::1", i))
	}
	// The addresses are far apart, so that no whole network gets blocked.
	return netip.AddrFrom4([4]byte{101, byte(i >> 4), byte(i << 4), 7})
}

// Session writes the log lines of one random session.
func (h *BusyHost) Session() error {
	// Each kind of session has its own source addresses, so that scores do not depend on how the two logs are
	// interleaved. Shared addresses would create such a dependency, because a score depends on the time between events
	// and on the login name of a failure. Also, if all known senders are rejected at the same time, the scorer assumes
	// a problem on this host.
	kind := h.rnd.IntN(sessionKinds)
	client := busySource(sourcesPerKind*kind + h.rnd.IntN(sourcesPerKind))
	h.Sessions++

	// After the first error, write does nothing.
	var err error
	write := func(log, format string, args ...any) {
		if err == nil {
			err = h.Write(log, fmt.Sprintf(format, args...))
		}
	}

	switch kind {
	case unknownRecipients:
		for range 1 + h.rnd.IntN(3) {
			write("mail.log", "postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: "+
				"550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>", client)
		}
		if h.rnd.IntN(3) == 0 {
			write("mail.log", "last message repeated %d times", 1+h.rnd.IntN(3))
		}
	case acceptedMessage:
		write("mail.log", "postfix/smtpd[7]: 4%09X: client=unknown[%s]", h.Sessions, client)
		// Many messages are in progress at once, so that whenever a test kills the agent, some message is only partly
		// logged.
		h.pendingMessages = append(h.pendingMessages, h.Sessions)
		if len(h.pendingMessages) > 30 {
			write("mail.log", "postfix/qmgr[8]: 4%09X: from=<s@example.net>, size=300, nrcpt=1 (queue active)",
				h.pendingMessages[0])
			h.pendingMessages = h.pendingMessages[1:]
		}
	case failedSMTPLogin:
		write("mail.log", "postfix/submission/smtpd[7]: warning: unknown[%s]: SASL LOGIN authentication failed: "+
			"UGFzc3dvcmQ6, sasl_username=user%d@example.org", client, h.Sessions)
		write("dovecot.log", "dovecot: auth: passwd-file(user%d@example.org,%s): Password mismatch", h.Sessions, client)
		write("mail.log", "postfix/submission/smtpd[7]: disconnect from unknown[%s] "+
			"ehlo=1 auth=0/1 quit=1 commands=2/3", client)
	case failedIMAPLogins:
		for range 2 {
			write("dovecot.log", "dovecot: auth: passwd-file(user%d@example.org,%s): Password mismatch",
				h.Sessions, client)
		}
		write("dovecot.log", "dovecot: imap-login: Disconnected (auth failed, 2 attempts in 9 secs): "+
			"user=<user%d@example.org>, method=PLAIN, rip=%s, lip=192.0.2.25, session=<abcd>", h.Sessions, client)
	}
	return err
}

// BusyConfig returns the config for the logs of a BusyHost. Its penalty weights are so low that no source is blocked
// and the scorer never ends a burst of offences. Either event would make the results depend on how the logs are
// interleaved.
func BusyConfig() *config.Config {
	cfg := config.Default()
	cfg.Weights[maillog.UnknownRecipient] = 2
	cfg.Weights[maillog.AuthFailure] = 2
	return cfg
}

// ScoreInOnePass scores all log lines in the order written and without restarts, as a reference for CompareScores.
func (h *BusyHost) ScoreInOnePass(cfg *config.Config, seed uint64, now time.Time) *score.Scorer {
	scorer := score.New(score.NewConfig(cfg.Scoring, seed))
	parser := maillog.New(maillog.Options{Seed: seed, MultipleLogs: true})

	var e maillog.Event
	for i, line := range h.Lines {
		parser.SwitchLog(h.Logs[i], maillog.Auto)
		if parser.Parse([]byte(line), now, &e) {
			scorer.ObserveInto(&e, now, new(score.Verdict))
		}
	}
	return scorer
}

// CompareScores checks that lookup and the reference have the same scores for all sources. It returns the number of
// events in the reference.
func CompareScores(
	t *testing.T, lookup func(netip.Addr, time.Time) (score.SourceStatus, bool), reference *score.Scorer, now time.Time,
) (events int) {
	t.Helper()
	var differing []string
	for i := range BusySources {
		source := busySource(i)
		gotStatus, gotScored := lookup(source, now)
		wantStatus, wantScored := reference.Lookup(source, now)
		got, want := gotStatus.Evidence, wantStatus.Evidence
		for _, n := range want.Counts {
			events += int(n)
		}

		if gotScored != wantScored || got.Counts != want.Counts || got.Accepted != want.Accepted {
			t.Errorf("%s: got %+v, %d accepted; want %+v, %d accepted",
				source, got.Counts, got.Accepted, want.Counts, want.Accepted)
		}
		tolerance := 0.02*want.Score + 0.02
		if math.Abs(got.Score-want.Score) > tolerance {
			differing = append(differing, fmt.Sprintf("%s: %.2f points, want %.2f", source, got.Score, want.Score))
		}
	}

	// Scores may differ for a few sources, because what the scorer has learned about the site depends on how the
	// logs are interleaved. The event counts must always be equal.
	if len(differing) > 2 {
		t.Errorf("%d scores differ from one clean pass, want at most 2:\n%s",
			len(differing), strings.Join(differing, "\n"))
	}
	return events
}
