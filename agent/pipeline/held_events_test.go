package pipeline_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The parser holds back this failure, because another password database may accept the login.
const heldFailure = "dovecot: auth: sql(anna," + clientIP + ",<s1>): unknown user"

func TestHeldFailureCountsBeforeLaterLines(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(5*time.Minute, heldFailure) + logText(0, connected))
		want := []maillog.Kind{maillog.Other, maillog.AuthFailure, maillog.Connect} // the held line itself is Other
		wantEqual(t, "the events", s.observer.kinds(), want)
	})
}

// Such lines keep the pipeline from becoming idle.
func TestHeldFailureCountsDespiteLinesWithoutTimestamps(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, heldFailure))
		advance(time.Minute)
		s.process("no timestamp")
		wantEqual(t, "the failures", s.count(maillog.AuthFailure), 1)
	})
}

func TestHeldFailureOfFirstStartCountsOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.run() <- lastBatch(s.Inputs.All[0].ID(), logText(0, heldFailure))
		synctest.Wait()
		s.Commit(t)
		wantEqual(t, "the failures at first", s.count(maillog.AuthFailure), 0)

		advance(time.Minute)
		wantEqual(t, "the failures after a minute", s.count(maillog.AuthFailure), 1)

		s.restart()
		s.process(logText(0, "dovecot: imap-login: Disconnected (auth failed, 1 attempts in 60 secs): "+
			"user=<anna>, method=PLAIN, rip="+clientIP+", lip=192.0.2.25, session=<s1>"))
		wantEqual(t, "the failures after a restart and the session's summary", s.count(maillog.AuthFailure), 1)
	})
}

func TestHeldFailureSurvivesReload(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, heldFailure))
		s.Pipeline.SetTraps(nil, nil)

		advance(time.Minute)
		s.process(logText(0, connected))
		wantEqual(t, "the failures", s.count(maillog.AuthFailure), 1)
	})
}

// rejectRecipients processes n lines, whose format has a verb for a number.
func (s *simulation) rejectRecipients(format string, n int) {
	var lines []string
	for i := range n {
		lines = append(lines, fmt.Sprintf(format, i))
	}
	s.process(logText(0, lines...))
}

func TestCourierRejectionsWaitOnlyForClientWithName(t *testing.T) {
	const rejection = "courieresmtpd: error,relay=::ffff:" + clientIP +
		",from=<a@example.net>,to=<x%d@example.org>: 550 User <x> unknown"

	for hasName, wantAtFirst := range map[bool]int{true: 0, false: 12} {
		t.Run(fmt.Sprint("name=", hasName), func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				if hasName {
					s.dns.set(ptrName(clientIP), "PTR mail.firm.test.")
					s.dns.set("mail.firm.test.", "A "+clientIP)
				}
				s.RunLookups(t)

				// The lookup begins only after these lines.
				s.rejectRecipients(rejection, 12)
				advance(2 * time.Second)
				s.process("no timestamp")
				wantEqual(t, "the rejections at first", s.count(maillog.UnknownRecipient), wantAtFirst)

				advance(time.Minute)
				s.process("no timestamp")
				wantEqual(t, "the rejections after a minute", s.count(maillog.UnknownRecipient), 12)
			}, agenttest.Allow(partnerRule)) // as with the built-in entries, the agent then looks up names
		})
	}
}

func TestHeldRejectionsSurviveRestart(t *testing.T) {
	const rejection = "exim[7]: H=mx.example.net [" + clientIP +
		"] F=<a@example.net> rejected RCPT <x%d@example.org>: Unrouteable address"

	simulate(t, func(t *testing.T, s *simulation) {
		s.rejectRecipients(rejection, 8)
		s.restart()
		stop := agenttest.Go(t, func(ctx context.Context) { s.Pipeline.Run(ctx, nil, nil) })
		advance(10 * time.Second)
		wantEqual(t, "the rejections after the restart", s.count(maillog.UnknownRecipient), 0)

		advance(time.Minute)
		wantEqual(t, "the rejections after their deadline", s.count(maillog.UnknownRecipient), 8)

		stop()
		s.restart()
		advance(time.Minute)
		s.process(logText(0, connected))
		wantEqual(t, "the rejections after another restart", s.count(maillog.UnknownRecipient), 8)
	})
}
