package pipeline_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
)

// writeRotated creates a rotated copy of the agent's log.
func (s *simulation) writeRotated(suffix, text string) {
	logtest.WriteAgedFile(s.t, s.Config.Logs.Inputs[0].File+suffix, []byte(text), 0)
}

// forBothLogs runs f for a rotated log and for the current one. read processes text as the first start does.
func forBothLogs(t *testing.T, f func(t *testing.T, s *simulation, read func(text string))) {
	t.Parallel()
	t.Run("rotated", func(t *testing.T) {
		simulate(t, func(t *testing.T, s *simulation) {
			f(t, s, func(text string) {
				s.writeRotated(".1", text)
				s.Pipeline.Backfill(t.Context(), nil)
			})
		})
	})
	t.Run("current", func(t *testing.T) {
		simulate(t, func(t *testing.T, s *simulation) {
			f(t, s, func(text string) {
				batch := lastBatch(s.Inputs.All[0].ID(), text)
				batch.IsBacklog = true
				s.run() <- batch
				synctest.Wait()
			})
		})
	})
}

func TestOldLineFromFutureIsDatedNowAndIsNoOffence(t *testing.T) {
	forBothLogs(t, func(t *testing.T, s *simulation, read func(string)) {
		read(attackLog(clientIP, 1, -time.Hour, -time.Hour))
		if len(s.observer.events) != 1 {
			t.Fatalf("the observer received %+v, want one event", s.observer.events)
		}

		event := s.observer.events[0]
		wantEqual(t, "the client of the event", event.Source.String(), clientIP)
		wantEqual(t, "the time of the event", event.Time, time.Now())
		wantEqual(t, "the kind of the event", event.Kind, maillog.Other)
		status, _ := s.LookupScore(clientAddr, time.Now())
		wantEqual(t, "the score", status.Evidence.Score, 0)
	})
}

func TestFirstStartLearnsListsOfMTA(t *testing.T) {
	forBothLogs(t, func(t *testing.T, s *simulation, read func(string)) {
		read(logText(time.Hour, "postfix/smtpd[7]: "+dnsblRejectLine(clientIP)))
		wantEqual(t, "the MTA's list", s.listStatus().Zone, listZone)
	})
}

func TestSlowFirstStartRevokesCreditForBounce(t *testing.T) {
	forBothLogs(t, func(t *testing.T, s *simulation, read func(string)) {
		const bounced = "postfix/virtual[9]: 4AB001: to=<x@example.org>, relay=virtual, dsn=5.1.1, " +
			`status=bounced (unknown user: "x@example.org")`
		s.Pipeline.SetOmissions(time.Time{}, time.Now())
		read(logText(time.Hour, messageReceived, messageQueued, bounced))
		activity := s.History.Activity(clientAddr, time.Now())
		wantEqual(t, "the client has accepted mail", activity.HasAcceptedMail(), false)
	})
}

func TestFirstStartLimitsUnsavedScores(t *testing.T) {
	forBothLogs(t, func(t *testing.T, s *simulation, read func(string)) {
		const limit = store.MaxTransactionRecords / 2
		var messages []string
		for i := range store.MaxTransactionRecords {
			messages = append(messages, "postfix/smtpd[7]: "+agenttest.UnknownRecipient(agenttest.Attacker(i).String()))
		}

		read(logText(time.Hour, messages...))
		if got := s.History.Unsaved(); got > limit {
			t.Errorf("%d scores are unsaved, want at most %d", got, limit)
		}
	})
}

func TestBackfillReportsDamagedLogsAndReadsOthers(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.writeRotated(".3.gz", "\x1f\x8btruncated")
		s.writeRotated(".2", logText(2*oneDay, "cron[1]: first\rsecond"))
		s.writeRotated(".1", partnerLog())
		s.Pipeline.Backfill(t.Context(), nil)

		wantEqual(t, "the accepted messages", acceptedMessages(s.Agent), partnerMessages)
		s.wantLogged("cannot read a rotated log completely", 2)
		s.wantLogged("senders=1", 1)
	})
}

func TestBackfillReportsUnreadableDirectory(t *testing.T) {
	loop := filepath.Join(t.TempDir(), "log")
	must(t, os.Symlink(loop, loop)) // permissions would not stop root
	simulate(t, func(t *testing.T, s *simulation) {
		s.Pipeline.Backfill(t.Context(), nil)
		s.wantLogged("cannot read a rotated log completely", 1)
	}, agenttest.Config(func(c *config.Config) { c.Logs.Inputs[0].File = filepath.Join(loop, "mail.log") }))
}

func TestRotatedLogsAreReadOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.writeRotated(".1", partnerLog())
		s.Pipeline.Backfill(canceledContext(), nil)
		s.wantLogged("the next start continues it", 1)

		for restart := 1; restart <= 2; restart++ {
			s.restart()
			s.Pipeline.Backfill(t.Context(), nil)
			wantEqual(t, fmt.Sprint("the messages after restart ", restart), acceptedMessages(s.Agent), partnerMessages)
		}
		if s.FirstStart.IsZero() {
			t.Error("the first start has ended, want it to continue with the current log")
		}
	})
}

func TestQuickBackfillCausesNoWarning(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.writeRotated(".1", logText(oneDay, connected))
		s.Pipeline.OnLine(func() { s.wantWarnings() })
		s.Pipeline.Backfill(t.Context(), nil)

		advance(time.Hour)
		s.wantWarnings()
	})
}

// Exim writes each rejection to its main log and to its reject log.
func TestRejectionInTwoRotatedLogsCountsOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		line := time.Now().Add(-time.Hour).Format("2006-01-02 15:04:05 -0700") + " H=(h) [" + clientIP + "] " +
			"F=<s@example.net> rejected RCPT <x@example.org>: Unrouteable address\n"
		s.writeRotated(".1", line)
		s.writeRotated(".2", logText(2*time.Hour, "cron[1]: started")+line)
		s.Pipeline.Backfill(t.Context(), nil)
		wantEqual(t, "the unknown recipients", s.count(maillog.UnknownRecipient), 1)
	})
}

func TestStopAtLastRotatedLineCountsItOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.writeRotated(".1", attackLog(clientIP, 1, time.Minute, time.Minute))
		ctx, stop := context.WithCancel(t.Context())
		s.Pipeline.OnLine(stop)
		s.Pipeline.Backfill(ctx, nil)

		s.restart()
		s.Pipeline.Backfill(t.Context(), nil)
		wantEqual(t, "the unknown recipients", s.count(maillog.UnknownRecipient), 1)
	})
}

// The line does not name its program, so only the container tells which parser it needs.
func TestBackfillReadsRotatedLogOfContainer(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		host := logtest.DockerHost{T: t, Root: t.TempDir()}
		log := host.CreateContainer(strings.Repeat("a", 64), "mail", `,"Path":"/usr/sbin/exim"`, "")
		const line = "H=(h) [" + clientIP + "] F=<s@example.net> rejected RCPT <x@example.org>: Unrouteable address\n"
		logtest.WriteAgedFile(t, log+".1", []byte(logtest.JSONLine(line, "stdout", time.Now().Add(-time.Hour))), 0)
		logtest.WriteAgedFile(t, log, nil, 0)
		s.Inputs.All = []stream.Input{docker.New("mail", docker.Options{Root: host.Root})}

		s.Pipeline.Backfill(t.Context(), nil)
		wantEqual(t, "the unknown recipients", s.count(maillog.UnknownRecipient), 1)
	})
}
