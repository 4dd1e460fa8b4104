package inputs

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	gapCheckInterval = 40 * time.Second
	gapWarningPeriod = time.Hour // how long a warning stays after the last gap
)

// WatchGaps warns about lines that never reach the inputs, until ctx is done.
func (l *Logs) WatchGaps(ctx context.Context) {
	parsing := maillog.Options{Formats: l.cfg.Formats}
	var lastGap time.Time

	since := time.Now()
	for task.Sleep(ctx, gapCheckInterval) {
		now := time.Now()
		text := discover.FindGap(ctx, DiscoverOptions(l.cfg), l.ActiveInputs(), parsing, since)
		since = now

		if text != "" {
			lastGap = now
			l.warnings.Warn("log gap", "the mail log is incomplete: "+text, nil)
		} else if now.Sub(lastGap) >= gapWarningPeriod {
			l.warnings.Clear("log gap")
		}
	}
}
