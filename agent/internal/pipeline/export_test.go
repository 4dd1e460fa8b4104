package pipeline

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// FirstRetry is the delay before the first retry of a failed PTR lookup.
var FirstRetry = retryDelays[0]

// Pending returns the verdicts that wait for a reverse lookup.
func (p *Pipeline) Pending() map[netip.Prefix]PendingVerdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.ptrLookups.verdicts)
}

// Retries returns the number of blocked sources whose reverse lookup will be repeated.
func (p *Pipeline) Retries() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.ptrLookups.retries)
}

// RetryLookups repeats the reverse lookups that are due at now.
func (p *Pipeline) RetryLookups(ctx context.Context, now time.Time) {
	for _, a := range p.ptrLookups.dueRetries(now) {
		p.ptrLookups.retryLookup(ctx, a)
	}
}

// WithoutScorer calls f while p has no scorer, so that every event causes a panic.
func (p *Pipeline) WithoutScorer(f func()) {
	scorer := p.scorer
	p.scorer = nil
	defer func() { p.scorer = scorer }()
	f()
}

// Parse parses a line of input without scoring it.
func (p *Pipeline) Parse(input, line string, read time.Time, e *maillog.Event) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.SwitchLog(input, maillog.Auto)
	return p.parser.Parse([]byte(line), read, e)
}

// Checkpoints returns the log positions that were read from the state file.
func (p *Pipeline) Checkpoints() map[string][]byte { return p.opts.Loaded.Checkpoints }
