package pipeline_test

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// savedParser commits the state of an agent, and returns the text of the parser's records in its state file.
func savedParser(t *testing.T, a *agenttest.Agent) string {
	a.Commit(t)
	records := loadStateFile(t, a).TakePersistedValues(pipeline.ParserKeyPrefix)
	return string(bytes.Join(slices.Collect(maps.Values(records)), []byte("\n")))
}

func TestFirstCommitReplacesOldParserRecords(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		agent := openStateOfRelease0140(t)
		check := func(when string, wantOld bool) {
			file := loadStateFile(t, agent)
			hasNew := len(file.TakePersistedValues(pipeline.ParserKeyPrefix+"held/")) > 0
			wantEqual(t, when+", the file has the new records", hasNew, !wantOld)
			for _, key := range []string{pipeline.OldParserKey, pipeline.OldHeldKey} {
				wantEqual(t, when+", the file has the record "+key, file.TakePersistedValue(key) != nil, wantOld)
			}
		}

		check("before the first commit", true)
		agent.Commit(t)
		check("after the first commit", false)

		agent = agent.Restart(t)
		wantEqual(t, "the number of held rejections", strings.Count(savedParser(t, agent), `"deadline"`), 20)
	})
}

// Release 0.14.0 does not update the new records, so it may have read lines that they do not reflect.
func TestOldParserRecordReplacesNewOnesAfterRollback(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, messageReceived))
		wantEqual(t, "the client is saved", strings.Contains(savedParser(t, s.Agent), `"client"`), true)

		s.State.Put(pipeline.OldParserKey, []byte("?"))
		s.restart()
		wantEqual(t, "the client is still saved", strings.Contains(savedParser(t, s.Agent), `"client"`), false)
	})
}

func TestRecreatedStateFileGetsAllParserRecords(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, messageReceived))
		s.Commit(t)

		must(t, os.Remove(s.Config.StatePath))
		s.Commit(t)
		wantEqual(t, "the client is saved", strings.Contains(savedParser(t, s.Agent), `"client"`), true)
	})
}

func TestWrongClockKeepsParserRecords(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	state := restartAt(t, nil, start, func(_ *testing.T, a *agenttest.Agent) {
		a.ProcessSMTPD("4AB001: client=unknown[192.0.2.7]")
	})

	restartAt(t, state, start.Add(quarter), func(t *testing.T, a *agenttest.Agent) {
		a.ProcessSMTPD("connect from unknown[192.0.2.8]")
		wantEqual(t, "the client is saved", strings.Contains(savedParser(t, a), `"client":"192.0.2.7"`), true)
	})
}

// botLog returns the lines of 4,000 bots that guess ten recipients each, all at the same time.
func botLog(hasNames bool) (lines [][]byte) {
	const bots, guesses = 4000, 10
	stamp := time.Now().Format(time.RFC3339)
	for step := range 1 + guesses {
		for bot := range bots {
			name := "unknown"
			if hasNames {
				name = fmt.Sprintf("h%d.example.net", bot)
			}
			client := fmt.Sprintf("%s[198.18.%d.%d]", name, bot*7>>8, bot*7&255)

			text := "connect from " + client
			if step > 0 {
				text = fmt.Sprintf("NOQUEUE: reject: RCPT from %s: 550 5.1.1 <g%dx%d@example.org>: Recipient address "+
					"rejected: User unknown in local recipient table; from=<a@bot.example> "+
					"to=<g%[2]dx%[3]d@example.org> proto=ESMTP helo=<bot>", client, bot, step)
			}
			lines = append(lines, fmt.Appendf(nil, "%s mx postfix/smtpd[%d]: %s", stamp, bot, text))
		}
	}
	return lines
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkBotsWithReverseDNS compares the CPU time for bots whose rejections are held, and therefore saved, with that
// for nameless ones.
func BenchmarkBotsWithReverseDNS(b *testing.B) {
	cost := map[bool]time.Duration{}
	for b.Loop() {
		for _, hasNames := range []bool{true, false} {
			agent := agenttest.New(b)
			lines := botLog(hasNames)

			start := cpuTime(b)
			for part := range slices.Chunk(lines, stream.MaxBatchLines) {
				agent.Pipeline.Process(&stream.Batch{Input: "file:mail.log", Lines: part, ReadTime: time.Now()})
				agent.State.QueueBatch()
			}
			agent.Commit(b)
			cost[hasNames] += cpuTime(b) - start
		}
	}
	b.ReportMetric(cost[true].Seconds()/cost[false].Seconds(), "named/nameless")
}
