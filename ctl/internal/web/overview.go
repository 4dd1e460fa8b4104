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
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file builds the status overview on the helpdesk's home page: a headline that says whether blocking is on, charts
// of the last day and month, the recent blocks and the cluster's nodes. The data comes from the agent through a cache,
// which also remembers the last status for the error page that is shown while the agent is down.

const (
	statusTTL       = 5 * time.Second // how long the agent's status is cached for all users
	statusTimeout   = 5 * time.Second // time limit for fetching it
	maxRecentBlocks = 10              // number of recent blocks listed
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

// get returns the status, and refreshes it first if it is older than statusTTL. After a failed refresh, it returns the
// error together with the previous snapshot, which may be nil.
func (c *statusCache) get() (*statusSnapshot, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if time.Since(c.lastRefresh) < statusTTL {
		return c.lastSnapshot, c.err
	}

	snapshot, err := c.fetch()
	if err == nil {
		c.lastSnapshot = snapshot
	} else if c.err == nil { // Log only the first of a series of failures.
		c.log.Warn("cannot get status from the agent", "error", err, "hint", hint.Of(err))
	}
	c.err = err
	c.lastRefresh = time.Now()
	return c.lastSnapshot, c.err
}

// fetch requests all parts of a snapshot from the agent.
func (c *statusCache) fetch() (*statusSnapshot, error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
	defer cancel()

	snapshot := &statusSnapshot{fetchedAt: time.Now()}
	for _, req := range []struct {
		path     string
		query    url.Values
		response any
	}{
		{"/v1/status", nil, &snapshot.status},
		{"/v1/history", nil, &snapshot.history},
		{"/v1/peers", nil, &snapshot.peers},
		{"/v1/list", url.Values{"kind": {"block"}, "limit": {fmt.Sprint(maxRecentBlocks)}}, &snapshot.blocks},
	} {
		err := c.client.Get(ctx, req.path, req.query, req.response)
		if err != nil && ctx.Err() != nil {
			return nil, fmt.Errorf("%w in time: %w", control.ErrUnreachable, err)
		}
		if err != nil {
			return nil, err
		}
	}
	return snapshot, nil
}

// outageText describes how traffic is filtered while the agent is down.
func (c *statusCache) outageText() string {
	c.mu.Lock()
	defer c.mu.Unlock()

	const usualEffect = "Existing blocks stay in effect until they expire, and no new blocks are added. " +
		"All other mail arrives as usual."
	if c.lastSnapshot == nil {
		return usualEffect
	}

	status := &c.lastSnapshot.status
	checked := control.LocalTime(c.lastSnapshot.fetchedAt)
	if status.Off != nil || status.DryRun {
		return fmt.Sprintf("Blocking was not in effect at the last check (%s), so all mail arrives as usual.", checked)
	}
	return fmt.Sprintf("Active blocks at the last check (%s): %s. %s",
		checked, formatCount(status.Blocks.Blocked()), usualEffect)
}

// overview is the template data for the status section of the home page.
type overview struct {
	control.Status
	CSSClass, Headline string                // CSS class and headline that show whether packets are dropped
	LastHour           control.HistorySample // only the counts of dropped packets and new blocks are set
	Charts             []chart
	Peers              control.Peers
	RecentBlocks       []control.Listed
}

func newOverview(snapshot *statusSnapshot) *overview {
	status := snapshot.status
	o := &overview{
		Status:       status,
		CSSClass:     "good",
		Headline:     "Blocking is on",
		Peers:        snapshot.peers,
		RecentBlocks: snapshot.blocks.Entries,
	}

	switch {
	case status.Off != nil:
		o.CSSClass = "bad"
		o.Headline = "Blocking has been OFF since " + control.LocalTime(status.Off.Since) + ": all senders can connect"
	case status.DryRun:
		o.CSSClass = "warn"
		o.Headline = "This is a dry run: all senders can connect to this host"
	case status.Flood != nil && !status.Flood.Since.IsZero():
		o.CSSClass = "warn"
		o.Headline = "The mail server is being flooded. " +
			"Known senders are not affected, but other mail may be delayed"
	case status.FloodSubmission != nil && !status.FloodSubmission.Since.IsZero():
		o.CSSClass = "warn"
		o.Headline = "The ports for sending mail are being flooded. " +
			"Users at a new IP address may need several attempts to log in"
	}

	history := &snapshot.history
	for _, sample := range history.Day {
		if history.Now.Sub(sample.Time) <= time.Hour {
			o.LastHour.Drops += sample.Drops
			o.LastHour.Made += sample.Made
		}
	}

	// An hourly sample has only the blocks at the end of its hour, so add the peaks that the minutes show.
	var month []control.HistorySample
	for _, sample := range history.Day {
		month = append(month, control.HistorySample{Time: sample.Time, Blocks: sample.Blocks})
	}
	month = append(month, history.Month...)

	o.Charts = []chart{newChart(lastDay, history.Day, history.Now), newChart(lastMonth, month, history.Now)}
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

// A chartPeriod describes the time axis of a chart.
type chartPeriod struct {
	name      string
	span, bar time.Duration // duration of the whole chart and of one bar
}

var (
	lastDay   = chartPeriod{"24 hours", 24 * time.Hour, 15 * time.Minute}
	lastMonth = chartPeriod{"31 days", 31 * 24 * time.Hour, 6 * time.Hour}
)

// newChart aggregates samples into bars of equal duration. A bar of the first graph is the sum of the dropped packets,
// and a bar of the second is the highest number of blocks. Bars for which the agent did not run stay empty.
func newChart(period chartPeriod, samples []control.HistorySample, now time.Time) chart {
	from := now.Add(-period.span)
	c := chart{Title: "Last " + period.name, StartLabel: period.name + " ago", BarCount: int(period.span / period.bar)}

	drops := make([]float64, c.BarCount)
	blocks := make([]float64, c.BarCount)
	var totalDrops uint64
	var newest, mostDrops, mostBlocks control.HistorySample
	for _, sample := range samples {
		i := int(sample.Time.Sub(from) / period.bar)
		if sample.Time.Before(from) || i >= c.BarCount {
			continue
		}
		drops[i] += float64(sample.Drops)
		blocks[i] = max(blocks[i], float64(sample.Blocks))
		totalDrops += sample.Drops
		newest = sample
		if sample.Drops > mostDrops.Drops {
			mostDrops = sample
		}
		if sample.Blocks > mostBlocks.Blocks {
			mostBlocks = sample
		}
	}

	// The captions read "1,200, peaking on <time>" and "17 now, peaking at 52 on <time>".
	dropsCaption, blocksCaption := "none", "none"
	if totalDrops > 0 {
		dropsCaption = fmt.Sprintf("%s, peaking on %s",
			formatCount(totalDrops), control.LocalTime(mostDrops.Time))
	}
	if mostBlocks.Blocks > 0 {
		blocksCaption = fmt.Sprintf("%s now, peaking at %s on %s",
			formatCount(newest.Blocks), formatCount(mostBlocks.Blocks), control.LocalTime(mostBlocks.Time))
	}
	c.Graphs = []barGraph{
		{"drops", "Dropped packets", dropsCaption, barsPath(drops)},
		{"blocks", "Block entries", blocksCaption, barsPath(blocks)},
	}
	return c
}

// barsPath returns the SVG path of a bar graph. The largest value reaches the top, and every nonzero value is visible.
func barsPath(bars []float64) string {
	const fullHeight, minHeight = 100, 3
	largest := slices.Max(bars)

	var b strings.Builder
	for i, value := range bars {
		if value > 0 {
			height := max(minHeight, fullHeight*value/largest)
			// Start at the bottom (y is 100 there), go up, 0.8 units to the right, and down again.
			fmt.Fprintf(&b, "M%d 100V%.1fh.8V100z", i, fullHeight-height)
		}
	}
	return b.String()
}
