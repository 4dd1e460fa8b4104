package pipeline_test

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// A stubInput is a log whose batches the test sends.
type stubInput struct {
	stream.Input
	id, state string
}

func (in stubInput) ID() string            { return in.id }
func (in stubInput) Status() stream.Status { return stream.Status{Input: in.id, State: in.state} }

// runWithTwoLogs starts the pipeline with the log "busy", which always has more to read, and the log "other".
func (s *simulation) runWithTwoLogs() chan<- stream.Batch {
	s.Inputs.All = []stream.Input{
		stubInput{id: "busy", state: stream.Reading},
		stubInput{id: "other", state: stream.Waiting},
	}
	return s.run()
}

// partialBatch returns a batch that does not reach the end of its log.
func partialBatch(input, text string) stream.Batch {
	b := lastBatch(input, text)
	b.CaughtUp = false
	return b
}

func TestFirstStartEndsOnceAllLogsHaveCaughtUp(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		lines := s.runWithTwoLogs()
		lines <- lastBatch("busy", "")
		lines <- partialBatch("busy", attackLog(clientIP, 40, 0, 0))
		synctest.Wait()
		checkBlocked(t, s.Agent, "while a log is unread", clientIP, false)

		lines <- lastBatch("other", "")
		synctest.Wait()
		checkBlocked(t, s.Agent, "once both logs were read", clientIP, true)
	})
}

func TestFirstStartWaitsWhileOldLinesArrive(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		lines := s.runWithTwoLogs()
		lines <- lastBatch("busy", attackLog(clientIP, 40, 0, 0))
		for range 3 {
			advance(pipeline.OldLinesTimeout * 2 / 3)
			lines <- partialBatch("other", logText(oneDay, connected))
		}
		checkBlocked(t, s.Agent, "while old lines arrive", clientIP, false)

		advance(pipeline.OldLinesTimeout)
		checkBlocked(t, s.Agent, "after the timeout", clientIP, true)
	})
}

func TestFirstStartKeepsOrderWithinLog(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		lines := s.runWithTwoLogs()
		lines <- partialBatch("busy", logText(0, connected))
		lines <- lastBatch("busy", attackLog(clientIP, 1, oneDay, oneDay))
		lines <- lastBatch("other", "")
		synctest.Wait()
		wantEqual(t, "the events", s.observer.kinds(), []maillog.Kind{maillog.Connect, maillog.UnknownRecipient})
	})
}

func TestFirstStartLimitsWaitingLines(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		const lineSize = 32 << 10
		large := lastBatch("busy", attackLog(clientIP, 40, 0, 0))
		padding := [][]byte{bytes.Repeat([]byte("x"), lineSize)}
		large.Lines = append(large.Lines, slices.Repeat(padding, pipeline.MaxDeferredBytes/lineSize)...)

		lines := s.runWithTwoLogs()
		lines <- large
		lines <- lastBatch("busy", attackLog(otherIP, 40, 0, 0))
		synctest.Wait()
		checkBlocked(t, s.Agent, "in the batch that exceeds the limit", clientIP, true)
		checkBlocked(t, s.Agent, "in the next batch", otherIP, false)
	})
}

func TestFirstStartSkipsOnlyBatchesKnownToBeOld(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Pipeline.SetOmissions(time.Now().Add(-3*oneDay), time.Time{})
		s.restart()

		lines := s.runWithTwoLogs()
		lines <- lastBatch("busy", logText(4*oneDay, connected))
		lines <- lastBatch("other", "no timestamp")
		synctest.Wait()
		wantEqual(t, "the parsed lines", s.observer.lines, 1)
		wantEqual(t, "the events", s.observer.kinds(), nil)
		wantNote(t, s.Agent, "days of the logs before")
	})
}

func TestStoppedFirstStartReadsNoFurther(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		lines := make(chan stream.Batch, 1)
		lines <- lastBatch(s.Inputs.All[0].ID(), logText(0, connected))
		s.Pipeline.Run(canceledContext(), lines, nil)
		wantEqual(t, "the parsed lines", s.observer.lines, 0)
	})
}

// A lateInput calls send when it is asked for its status.
type lateInput struct {
	stubInput
	send func()
}

func (in lateInput) Status() stream.Status {
	in.send()
	return in.stubInput.Status()
}

// After the host was suspended, the timeout expires although lines are waiting.
func TestFirstStartReadsLinesThatArriveAtTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		lines := make(chan stream.Batch, 1)
		send := sync.OnceFunc(func() { lines <- lastBatch("late", logText(oneDay, connected)) })
		s.Inputs.All = []stream.Input{lateInput{stubInput{id: "late", state: stream.Waiting}, send}}

		s.Pipeline.BackfillCurrent(t.Context(), lines)
		wantEqual(t, "the events", s.observer.kinds(), []maillog.Kind{maillog.Connect})
	})
}
