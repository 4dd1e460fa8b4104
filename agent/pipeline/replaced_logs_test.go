package pipeline_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// A logRun is one run of the agent, which reads the backlog of the last of its logs.
type logRun struct {
	logs []string       // names of the configured files
	zone *time.Location // detected zone of the timestamps; nil for the host's
	text string
	want int // number of lines that count
}

func TestLinesOfReplacedLogCountOnce(t *testing.T) {
	t.Parallel()
	now := time.Now().Truncate(time.Second)
	connect := func(at time.Time, layout string) string {
		return at.Format(layout) + " mx postfix/smtpd[7]: connect from unknown[192.0.2.7]\n"
	}
	first := connect(now.Add(-3*time.Minute), time.RFC3339)
	firstLater := connect(now.Add(-3*time.Minute+500*time.Millisecond), time.RFC3339Nano)
	second := connect(now.Add(-2*time.Minute), time.RFC3339)
	third := connect(now.Add(-time.Minute), time.RFC3339)

	_, offset := now.Zone()
	east := time.FixedZone("", offset+3*3600)
	firstEast := connect(now.Add(-3*time.Minute).In(east), time.Stamp)
	secondEast := connect(now.Add(-2*time.Minute).In(east), time.Stamp)

	reject := func(at time.Time) string {
		return at.Format(time.DateTime) + " H=[192.0.2.7] F=<a@example.net> rejected RCPT <b@example.org>: " +
			"Unrouteable address\n"
	}
	firstReject := reject(now.Add(-3 * time.Minute))
	secondReject := reject(now.Add(-2 * time.Minute))

	a, b, c := []string{"a"}, []string{"b"}, []string{"c"}
	both := []string{"a", "b"}
	mainLog := []string{"mainlog"}
	eximLogs := []string{"mainlog", "rejectlog"}
	otherRejectLog := []string{"mainlog", "other-rejectlog"}
	for name, runs := range map[string][]logRun{
		"replaced":          {{a, nil, first, 1}, {b, nil, first + second, 1}},
		"replaced twice":    {{a, nil, first, 1}, {b, nil, first, 0}, {c, nil, first + second, 1}},
		"restarted":         {{a, nil, first, 1}, {b, nil, "", 0}, {b, nil, first + second, 1}},
		"changed back":      {{a, nil, first, 1}, {b, nil, first + second, 1}, {a, nil, second + third, 1}},
		"later timestamp":   {{a, nil, first, 1}, {b, nil, firstLater, 0}},
		"other zone":        {{a, east, firstEast, 1}, {b, nil, firstEast + secondEast, 1}},
		"added":             {{a, nil, second, 1}, {both, nil, first, 1}},
		"kept":              {{a, nil, first, 1}, {both, nil, third, 1}, {a, nil, second, 1}},
		"old log not mail":  {{a, nil, strings.ReplaceAll(third, "postfix/smtpd", "cron"), 0}, {b, nil, first, 1}},
		"old log had ended": {{a, nil, first, 1}, {b, nil, second + third, 2}},
		"reject log added":  {{mainLog, nil, firstReject, 1}, {eximLogs, nil, firstReject + secondReject, 1}},
		"other reject log":  {{mainLog, nil, secondReject, 1}, {otherRejectLog, nil, firstReject, 1}},
		"reject log behind": {
			{eximLogs, nil, firstReject, 1},
			{[]string{"rejectlog", "mainlog"}, nil, reject(now.Add(-time.Minute)), 1},
			{eximLogs, nil, secondReject, 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir() + "/"
			var agent *agenttest.Agent
			for i, run := range runs {
				withLogs := agenttest.Config(func(c *config.Config) {
					c.Logs.Inputs = nil
					for _, name := range run.logs {
						c.Logs.Inputs = append(c.Logs.Inputs, config.Log{File: dir + name})
					}
				})
				if agent == nil {
					agent = agenttest.New(t, withLogs)
				} else {
					agent = agent.Restart(t, withLogs)
				}

				batch := stream.Batch{
					Input:      "file:" + dir + run.logs[len(run.logs)-1],
					Lines:      bytes.FieldsFunc([]byte(run.text), func(r rune) bool { return r == '\n' }),
					Checkpoint: []byte("1"),
					CaughtUp:   true,
					ReadTime:   now,
				}
				if run.zone != nil {
					batch.ReadTime = now.In(run.zone)
				}
				agent.Pipeline.Process(&batch)
				if got := countEvents(agent); got != run.want {
					t.Errorf("run %d counted %d lines, want %d", i+1, got, run.want)
				}
				agent.Commit(t)

				// A line that follows the backlog counts whatever its timestamp.
				if i == len(runs)-1 {
					batch.Lines = [][]byte{[]byte(strings.TrimSpace(first))}
					agent.Pipeline.Process(&batch)
					wantEqual(t, "the count after a new line", countEvents(agent), run.want+1)
				}
			}
		})
	}
}

func countEvents(agent *agenttest.Agent) (n int) {
	var status control.Status
	agent.Pipeline.Status(&status, map[string]string{})
	for _, count := range status.Events {
		n += int(count)
	}
	return n
}
