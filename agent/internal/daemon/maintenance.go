package daemon

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// These constants set the schedule of the periodic work.
const (
	expireInterval         = time.Second
	hostCheckInterval      = 5 * time.Second  // how often interfaces, clock and local addresses are checked
	postfixRefreshInterval = time.Hour        // how often mynetworks and the process limit are reread
	pruneInterval          = 10 * time.Minute // how often old scores and unused allowlist metadata are deleted
	// maxOrphanCleanupDelay is the maximum time after startup until BPF map entries that have no entry in the block
	// table are removed.
	maxOrphanCleanupDelay = 10 * time.Second
)

// maintenance runs the agent's periodic jobs, such as expiry, one at a time. It also handles config reloads.
type maintenance struct {
	core       *wiring.Core
	ops        *wiring.Ops
	cfg        *config.Config // config in use, including the changes of the last reload
	configFile *configFile    // nil in tests
	shield     *bpf.Shield    // nil in dry-run mode
	log        *slog.Logger
	warnings   *health.Warnings

	watchdogProbe   <-chan struct{}     // the watchdog sends on this channel to check that the loop is running
	restartRequests chan *config.Config // receives the config with which the agent must restart

	gc         gcTuner
	lastExpire time.Time // has no monotonic reading, so comparisons use the wall clock
}

// run performs the periodic work until ctx is done. A signal on hup reloads the config.
func (m *maintenance) run(ctx context.Context, hup <-chan os.Signal) {
	expire := task.NextTick(expireInterval)
	inspect := task.NextTick(hostCheckInterval)
	postfix := time.Tick(postfixRefreshInterval)
	prune := time.Tick(pruneInterval)
	compare := time.Tick(datapath.SelfCheckInterval)

	defer m.core.SelfCheck.Close()
	var resyncs sync.WaitGroup
	defer resyncs.Wait()
	orphansRemoved := false

	for {
		select {
		case <-ctx.Done():
			return
		case <-m.watchdogProbe:
		case now := <-expire:
			expire = task.NextTick(expireInterval)
			m.expire(now)
			if !orphansRemoved && m.isTableComplete(now) {
				orphansRemoved = true
				resyncs.Go(func() { m.core.Resync(true) })
			}
		case <-inspect:
			inspect = task.NextTick(hostCheckInterval)
			m.checkHost(ctx)
		case <-m.core.RulesChanged:
			m.core.RefreshExemptions(ctx, false)
		case <-m.core.ContainersChanged:
			m.core.AdoptContainers(ctx, m.cfg)
		case <-compare:
			m.core.SelfCheck.CompareCounters()
		case <-postfix:
			m.core.RereadMTASettings(ctx)
		case <-prune:
			m.core.AllowlistRegistry.Prune(m.core.DNSAllowlist, time.Now())
			m.core.History.Expire(time.Now())
		case <-hup:
			m.reload(ctx)
		}
	}
}

// expire removes the expired blocks, and does the other work that is due every second.
func (m *maintenance) expire(now time.Time) {
	m.core.Table.Expire(now)
	if now.Before(m.lastExpire) && m.shield != nil {
		m.resyncAfterClockStep(true)
	}
	m.lastExpire = now.Round(0)

	m.core.Driver.Submit(engine.Tick{})
	m.gc.adjust()
	m.warnings.Warn("clock", m.core.Table.ClockProblem(), nil)
}

// isTableComplete reports whether the log lines from before a crash have been reread and the peers have resent their
// blocks. BPF map entries that are missing from the block table can then be removed.
func (m *maintenance) isTableComplete(now time.Time) bool {
	if m.cfg.Frozen || m.ops.Feeds.IsLoading() {
		return false
	}
	hasCaughtUp := m.core.Inputs.AllCaughtUp() && m.cfg.Cluster == nil
	return hasCaughtUp || now.Sub(m.core.StartTime) > maxOrphanCleanupDelay
}

// checkHost adapts to changes in the config file, local addresses, clock, interfaces and ports.
func (m *maintenance) checkHost(ctx context.Context) {
	if m.configFile != nil {
		m.configFile.warnIfOutdated(m.warnings)
	}

	now := time.Now()
	m.core.SelfCheck.UpdateWarnings(now)
	m.core.DNSAllowlist.Sync(now)
	m.core.AllowlistRegistry.Save(now, false)
	m.core.AllowlistRules.RefreshIfStale(ctx)

	if m.shield == nil {
		return
	}
	m.resyncAfterClockStep(false)
	m.core.Attachment.Reconcile(false)
	m.core.Ports.CheckListeners()
	m.core.Ports.DetectMailboxPorts()
}

// resyncAfterClockStep rewrites the BPF maps if the Shield detects a step of the clock, or if the caller has seen the
// clock go back. The Shield misses a step forward that is undone between two calls, although blocks may have expired
// and left the maps meanwhile.
func (m *maintenance) resyncAfterClockStep(wentBack bool) {
	stepped := m.shield.ClockStepped() // also updates the offset by which expiry times are converted
	if stepped || wentBack {
		m.log.Warn("system clock changed; rewriting the expiry of all blocks")
		m.core.Resync(true)
	}
}
