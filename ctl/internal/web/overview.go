package web

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

const (
	statusTTL       = 5 * time.Second // how long the agent's status is cached for all users
	statusTimeout   = 5 * time.Second
	maxRecentBlocks = 10 // number of recent blocks listed
)

// statusSnapshot is the agent's status at one point in time.
type statusSnapshot struct {
	fetchedAt time.Time
	status    control.Status
	history   control.History
	peers     control.Peers
	blocks    control.List
}

// statusCache fetches the agent's status and shares it among all requests.
type statusCache struct {
	client  *control.Client
	log     *slog.Logger
	timeout time.Duration // time limit for one refresh

	mu           sync.Mutex      // held during a refresh, so that concurrent callers share its result
	lastSnapshot *statusSnapshot // last successfully fetched status
	err          error           // error of the last refresh, or nil
	lastRefresh  time.Time
}

func newStatusCache(c *control.Client, log *slog.Logger) *statusCache {
	return &statusCache{client: c, log: log, timeout: statusTimeout}
}

func (c *statusCache) get() (*statusSnapshot, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.lastRefresh) < statusTTL {
		return c.lastSnapshot, c.err
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
	defer cancel()
	now := &statusSnapshot{fetchedAt: time.Now()}
	before := c.err
	for _, q := range []struct {
		path  string
		query url.Values
		to    any
	}{
		{"/v1/status", nil, &now.status},
		{"/v1/history", nil, &now.history},
		{"/v1/peers", nil, &now.peers},
		{"/v1/list", url.Values{"kind": {"block"}, "limit": {fmt.Sprint(maxRecentBlocks)}}, &now.blocks},
	} {
		c.err = c.client.Get(ctx, q.path, q.query, q.to)
		if c.err != nil {
			break
		}
	}
	if c.err != nil && ctx.Err() != nil { // the agent did not respond in time
		c.err = fmt.Errorf("%w in time: %w", control.ErrUnreachable, c.err)
	}
	switch {
	case c.err == nil:
		c.lastSnapshot = now
	case before == nil:
		c.log.Warn("cannot get status from the agent", "error", c.err, "hint", hint.Of(c.err))
	}
	c.lastRefresh = time.Now()
	return c.lastSnapshot, c.err
}

// outageText describes how traffic is filtered while the agent is down.
func (c *statusCache) outageText() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	const rest = "Existing blocks stay in effect until they expire, and no new blocks are added. All other mail arrives as usual."
	if c.lastSnapshot == nil {
		return rest
	}
	if c.lastSnapshot.status.Off != nil || c.lastSnapshot.status.DryRun {
		return fmt.Sprintf("Blocking was not in effect at the last check (%s), so all mail arrives as usual.", formatTime(c.lastSnapshot.fetchedAt))
	}
	return fmt.Sprintf("Blocked senders at the last check (%s): %s. %s", formatTime(c.lastSnapshot.fetchedAt), formatCount(c.lastSnapshot.status.Blocks.Blocks), rest)
}

// overview is the template data for the status section of the home page.
type overview struct {
	control.Status
	CSSClass, Headline string // CSS class and headline that show whether packets are dropped
	LastHour           control.HistorySample
	Charts             []chart
	Peers              control.Peers
	RecentBlocks       []control.Listed
}

func newOverview(now *statusSnapshot) *overview {
	s := &now.status
	o := &overview{
		Status:       *s,
		CSSClass:     "good",
		Headline:     "Blocking is on",
		Peers:        now.peers,
		RecentBlocks: now.blocks.Entries,
	}
	switch {
	case s.Off != nil:
		o.CSSClass, o.Headline = "bad", fmt.Sprintf("Blocking has been OFF since %s: all senders can connect", formatTime(s.Off.Since))
	case s.DryRun:
		o.CSSClass = "warn"
		o.Headline = "This is a dry run: all senders can connect to this host"
	case s.Flood != nil && !s.Flood.Since.IsZero():
		o.CSSClass = "warn"
		o.Headline = "The mail server is being flooded. Mail from unknown senders is delayed, but known senders are not affected"
	case s.FloodSubmission != nil && !s.FloodSubmission.Since.IsZero():
		o.CSSClass = "warn"
		o.Headline = "The ports for sending mail are being flooded. Users at a new IP address may need several attempts to log in"
	}
	for _, m := range now.history.Day {
		if now.history.Now.Sub(m.Time) <= time.Hour {
			o.LastHour.Drops += m.Drops
			o.LastHour.Made += m.Made
		}
	}
	o.Charts = []chart{
		newChart("Last 24 hours", "24 hours ago", now.history.Day, now.history.Now, 24*time.Hour, 15*time.Minute, "at 15:04"),
		newChart("Last 31 days", "31 days ago", now.history.Month, now.history.Now, 31*24*time.Hour, 6*time.Hour, "on 2 Jan"),
	}
	return o
}

// chart shows two bar graphs for the same period, one above the other.
type chart struct {
	Title, StartLabel string
	BarCount          int
	Graphs            []barGraph
}

// barGraph is an SVG path in a view box that is one unit wide per bar and 100 units high.
type barGraph struct{ CSSClass, Name, Caption, Path string }

// newChart aggregates samples into bars of equal duration. layout is the time format for the captions. Periods in which
// the agent did not run stay empty.
func newChart(title, begin string, list []control.HistorySample, now time.Time, span, bar time.Duration, layout string) chart {
	from := now.Add(-span)
	c := chart{Title: title, StartLabel: begin, BarCount: int(span / bar)}
	drops := make([]float64, c.BarCount)
	blocks := make([]float64, c.BarCount)
	var sum uint64
	var last, busiest, fullest control.HistorySample
	for _, m := range list {
		i := int(m.Time.Sub(from) / bar)
		if m.Time.Before(from) || i >= c.BarCount {
			continue
		}
		drops[i] += float64(m.Drops)
		blocks[i] = max(blocks[i], float64(m.Blocks))
		sum = sum + m.Drops
		last = m
		if m.Drops > busiest.Drops {
			busiest = m
		}
		if m.Blocks > fullest.Blocks {
			fullest = m
		}
	}
	dropped, blocked := "none", "none"
	if sum > 0 {
		dropped = fmt.Sprintf("%s, peaking %s", formatCount(sum), busiest.Time.Local().Format(layout))
	}
	if fullest.Blocks > 0 {
		blocked = fmt.Sprintf("%s now, peaking at %s %s", formatCount(last.Blocks), formatCount(fullest.Blocks), fullest.Time.Local().Format(layout))
	}
	c.Graphs = []barGraph{{"drops", "Dropped packets", dropped, barsPath(drops)}, {"blocks", "Blocked senders", blocked, barsPath(blocks)}}
	return c
}

// barsPath returns the SVG path of a bar graph. The largest value reaches the top, and every nonzero value is visible.
func barsPath(bars []float64) string {
	top := slices.Max(bars)
	var b strings.Builder
	for i, v := range bars {
		if v > 0 {
			fmt.Fprintf(&b, "M%d 100V%.1fh.8V100z", i, 100-max(3, 100*v/top))
		}
	}
	return b.String()
}
