//go:build linux

package e2e

import (
	"regexp"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A logGapTest is one way to lose lines between Postfix and the agent.
type logGapTest struct {
	name      string
	routing   logRouting
	readsFile bool   // the config names the mail log file
	cause     string // shell script that runs once the agent has started
	stock     bool   // the limit is the default one, so it takes a flood to exceed it
	advice    string // part of the warning
	fix       string // shell script that follows the advice
	short     bool
}

const lowerJournaldLimitScript = `echo RateLimitBurst=20 >>/etc/systemd/journald.conf
	systemctl restart systemd-journald`

const raiseJournaldLimitScript = `mkdir /etc/systemd/system/postfix@-.service.d
	printf '[Service]\nLogRateLimitIntervalSec=1ms\n' >/etc/systemd/system/postfix@-.service.d/override.conf
	systemctl daemon-reload
	systemctl try-restart postfix@-.service`

var logGapTests = []logGapTest{
	{
		name:      "default limit of imjournal",
		routing:   rhelRouting,
		readsFile: true,
		stock:     true,
		advice:    `Ratelimit.Interval="0" for imjournal`,
		fix:       `sed -i 's/"imjournal"/& Ratelimit.Interval="0"/' /etc/rsyslog.conf; systemctl restart rsyslog`,
	},
	{
		name:      "low limit of imjournal",
		routing:   rhelRouting,
		readsFile: true,
		cause:     `sed -i 's/"imjournal"/& Ratelimit.Burst="50"/' /etc/rsyslog.conf; systemctl restart rsyslog`,
		advice:    `Ratelimit.Interval="0" for imjournal`,
		fix:       `sed -i 's/"imjournal"/& Ratelimit.Interval="0"/' /etc/rsyslog.conf; systemctl restart rsyslog`,
		short:     true,
	},
	{
		name:      "imuxsock",
		routing:   debian12Routing,
		readsFile: true,
		cause: `sed -i 's/"imuxsock"/& SysSock.RateLimit.Interval="60" SysSock.RateLimit.Burst="9"/' /etc/rsyslog.conf
			systemctl restart rsyslog`,
		advice: `SysSock.RateLimit.Interval="0" for imuxsock`,
		fix:    `sed -i 's/Interval="60"/Interval="0"/' /etc/rsyslog.conf; systemctl restart rsyslog`,
	},
	{
		name:      "journald before imjournal",
		routing:   rhelRouting,
		readsFile: true,
		cause:     lowerJournaldLimitScript,
		advice:    "`systemctl edit postfix@-.service`",
		fix:       raiseJournaldLimitScript,
	},
	{
		name:    "journald",
		routing: debian12Routing,
		cause:   lowerJournaldLimitScript,
		advice:  "`systemctl edit postfix@-.service`",
		fix:     raiseJournaldLimitScript,
	},
	{
		// A process that has lost its connection to journald reconnects inside the chroot, where rsyslog listens.
		name:    "chroot",
		routing: debian12Routing,
		cause: `systemctl stop systemd-journald-dev-log.socket systemd-journald.socket systemd-journald
			systemctl start systemd-journald`,
		advice: "restart the mail server",
		fix:    "systemctl restart postfix@-",
	},
}

// TestLogGapIsReportedWithItsFix checks that each loss of lines raises a warning, and that its advice ends the loss.
func TestLogGapIsReportedWithItsFix(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	for _, tt := range logGapTests {
		t.Run(tt.name, tt.run)
	}
}

func (tt logGapTest) run(t *testing.T) {
	if !tt.short {
		testenv.Require(t, testenv.Long)
	}
	h := bootLoggingHost(t, tt.routing)
	h.appendToConfig("allow: [" + botNetwork.String() + "]") // the bots run twice
	input := mailJournalID
	if tt.readsFile {
		input = "file:" + h.mailLog
		h.appendToConfig("logs: [{file: " + h.mailLog + "}]")
	}
	h.restartAgent(input)

	exceedLimit := func() { h.runBots(lab.Sources(botNetwork, 50), 5) }
	if tt.stock {
		exceedLimit = h.flood
	}

	h.run("sh", "-ec", tt.cause)
	exceedLimit()
	h.awaitGapWarning(tt.advice)
	h.awaitOnlyInput(input)

	// The agent's restart clears the warning, which would otherwise stay for an hour.
	h.run("sh", "-ec", tt.fix)
	h.awaitListener(mxAddr)
	h.restartAgent(input)
	exceedLimit()
	h.expectBlockWithin20Guesses(firstGuesser)
	if testenv.Long.IsMet() {
		h.expectNoGapWarning()
	}
}

// TestLinesOnlyInFileDoNotChangeInput has a local user log rejections, which rsyslog writes to the file.
func TestLinesOnlyInFileDoNotChangeInput(t *testing.T) {
	forEachRouting(t, "", func(t *testing.T, routing logRouting) {
		h := bootLoggingHost(t, routing)
		h.restartAgent(mailJournalID)

		h.runAsNobody(rejectLogScript(forgedClient))
		h.awaitGapWarning("untrusted user")
		setting := regexp.MustCompile("logs: [^`]+").FindString(h.warningsExceptDNS())
		h.awaitOnlyInput(mailJournalID)

		h.restartAgent(mailJournalID)
		h.expectBlockWithin20Guesses(firstGuesser)
		if n := h.countedGuesses(forgedClient); n > 0 {
			t.Errorf("the agent counted %d lines of an unprivileged user, want 0", n)
		}

		// With the advised setting, such lines count, as a container that logs to /dev/log needs.
		h.appendToConfig(setting)
		h.restartAgent("file:" + h.mailLog)
		h.runAsNobody(rejectLogScript(secondGuesser))
		h.eventually("the file's lines cause a block", func() bool { return h.isBlocked(secondGuesser) })
	})
}

// TestStalledSyslogIsReported suspends rsyslog, so that journald cannot forward lines to it.
func TestStalledSyslogIsReported(t *testing.T) {
	testenv.Require(t, testenv.Long)
	h := bootLoggingHost(t, debian12Routing)
	h.appendToConfig("logs: [{file: " + h.mailLog + "}]")
	h.restartAgent("file:" + h.mailLog)

	const advice = "{journal: mail}"
	h.run("systemctl", "kill", "--signal=STOP", "rsyslog")
	h.runBots(lab.Sources(botNetwork, 100), 5)
	h.awaitGapWarning(advice)

	h.run("rm", "/etc/mxshield/mxshield.yaml")
	h.appendToConfig("logs: [" + advice + "]")
	h.restartAgent(mailJournalID)
	h.expectBlockWithin20Guesses(firstGuesser)
}
