package pipeline_test

import (
	"testing"
	"testing/synctest"
	"time"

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
