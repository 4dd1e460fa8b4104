//go:build linux

package e2e

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

var (
	botNetwork = netip.MustParsePrefix("198.18.0.0/17")

	// Each of these clients has a /24 of its own, outside botNetwork.
	firstGuesser  = netip.MustParseAddr("198.18.200.1")
	secondGuesser = netip.MustParseAddr("198.18.210.1")
	forgedClient  = netip.MustParseAddr("198.18.220.1")
)

// expectBlockWithin20Guesses runs a dictionary attack, which the agent must end early.
func (h *loggingHost) expectBlockWithin20Guesses(from netip.Addr) {
	h.t.Helper()
	guesses := h.guess(from, 100)
	h.t.Logf("%s made %d guesses", from, guesses)
	if isBlocked := h.isBlocked(from); guesses > 20 || !isBlocked {
		h.t.Errorf("%s made %d guesses and blocked = %t, want a block within 20", from, guesses, isBlocked)
	}
}

// awaitLines waits until the agent has read at least n lines since its start.
func (h *loggingHost) awaitLines(n uint64) {
	h.t.Helper()
	h.eventually("the agent has read the flood", func() bool {
		s, ok := h.status()
		return ok && s.Inputs[0].Lines >= n && s.Inputs[0].State == "following"
	})
}

// TestAttackerIsBlockedAfterLogFlood runs the agent without a config. Neither a flood nor a local user may affect whom
// it blocks.
func TestAttackerIsBlockedAfterLogFlood(t *testing.T) {
	forEachRouting(t, "RHEL", func(t *testing.T, routing logRouting) {
		h := bootLoggingHost(t, routing)
		h.restartAgent(mailJournalID)

		h.flood()
		h.awaitLines(20_000)
		h.expectBlockWithin20Guesses(firstGuesser)
		if n := h.countInFile(firstGuesser.String()); routing.name == "RHEL" && n > 0 {
			t.Errorf("the file has %d lines of the attacker, want imjournal to drop them all", n)
		}
		if testenv.Long.IsMet() {
			h.expectNoGapWarning()
		}

		h.runAsNobody(rejectLogScript(forgedClient))
		h.expectBlockWithin20Guesses(secondGuesser) // its lines follow the forged ones
		if n := h.countedGuesses(forgedClient); n > 0 {
			t.Errorf("the agent counted %d lines of an unprivileged user, want 0", n)
		}
	})
}

// These commands add and remove a UDP input of rsyslog. With it, the agent reads the file instead of the journal.
const (
	addUDPInput    = `echo 'module(load="imudp") input(type="imudp" port="514")' >/etc/rsyslog.d/remote.conf`
	removeUDPInput = "rm -f /etc/rsyslog.d/remote.conf"
)

// TestSwitchBetweenFileAndJournalCountsEachLineOnce restarts the agent so that it alternates between the two logs,
// while a client keeps guessing.
func TestSwitchBetweenFileAndJournalCountsEachLineOnce(t *testing.T) {
	forEachRouting(t, "Debian 12", func(t *testing.T, routing logRouting) {
		h := bootLoggingHost(t, routing)
		h.appendToConfig("allow: [" + firstGuesser.String() + "]")
		file := "file:" + h.mailLog
		h.run("sh", "-c", addUDPInput)
		h.restartAgent(file)

		ctx, stop := context.WithCancel(t.Context())
		var client sync.WaitGroup
		defer client.Wait()
		defer stop()
		guesses := 0
		client.Go(func() {
			options := lab.DictionaryOptions{Talk: longTimeouts, Domain: stockDomain, Recipients: 2}
			for ; ctx.Err() == nil; time.Sleep(15 * time.Millisecond) {
				guesses += h.runDictionaryAttack(firstGuesser, mxAddr, options).Rejected
			}
		})

		for _, step := range []struct{ command, input string }{
			{removeUDPInput, mailJournalID},
			{addUDPInput, file},
			{removeUDPInput, mailJournalID},
			{removeUDPInput, mailJournalID},
		} {
			h.run("sh", "-c", step.command)
			h.restartAgent(step.input)
			before := h.countedGuesses(firstGuesser)
			h.eventually("the agent reads new lines", func() bool { return h.countedGuesses(firstGuesser) > before+50 })
		}
		stop()
		client.Wait()

		h.guess(secondGuesser, 1)
		h.eventually("the last line is read", func() bool { return h.countedGuesses(secondGuesser) == 1 })
		if got := h.countedGuesses(firstGuesser); got != guesses {
			t.Errorf("the agents counted %d guesses, want %d", got, guesses)
		}
	})
}

// TestSyslogFileIsHistoryOfJournal deletes the journal's records of an attack before the agent first starts.
func TestSyslogFileIsHistoryOfJournal(t *testing.T) {
	forEachRouting(t, "", func(t *testing.T, routing logRouting) {
		h := bootLoggingHost(t, routing)
		attack := lab.DictionaryOptions{Talk: longTimeouts, Domain: stockDomain, Recipients: 20}
		if got := h.runDictionaryAttack(firstGuesser, mxAddr, attack).Rejected; got != attack.Recipients {
			t.Fatalf("Postfix rejected %d recipients, want %d", got, attack.Recipients)
		}
		talk := lab.Talk{From: "<anna@partner.example>"}
		h.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: talk, To: []string{"root@" + stockDomain}})
		h.eventually("the file has the delivery", func() bool { return h.countInFile("status=sent") > 0 })
		h.run("journalctl", "--rotate", "--vacuum-size=1")
		expectLacks(t, "the journal", h.run("journalctl"), firstGuesser.String())
		h.guess(secondGuesser, 3) // these lines are in both logs

		h.restartAgent(mailJournalID)
		h.eventually("the earlier attacker is blocked", func() bool { return h.isBlocked(firstGuesser) })
		if got := h.countedGuesses(secondGuesser); got != 3 {
			t.Errorf("the agent counted %d guesses that both logs have, want 3", got)
		}

		replay := h.run(installedAgentPath, "replay", "--no-dns")
		expectContains(t, "replay", replay, firstGuesser.String())
		why := h.run(ctlPath, "-o", "json", "why", "anna@partner.example")
		expectContains(t, "why", why, lab.Legitimate4.String())
	})
}

// TestLogServerKeepsSyslogFile gives rsyslog a UDP input, whose lines the journal never has.
func TestLogServerKeepsSyslogFile(t *testing.T) {
	forEachRouting(t, "", func(t *testing.T, routing logRouting) {
		h := bootLoggingHost(t, routing)
		h.run("sh", "-c", addUDPInput)
		h.run("systemctl", "restart", "rsyslog")
		h.restartAgent("file:" + h.mailLog)

		h.run("sh", "-c", rejectLogScript(firstGuesser)+" --rfc3164 --udp --server 127.0.0.1 --port 514")
		h.eventually("the received lines cause a block", func() bool { return h.isBlocked(firstGuesser) })
	})
}
