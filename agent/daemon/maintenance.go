package daemon

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/gctune"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// The agent keeps its blocks in a table in memory, and mirrors them in BPF maps, by which the kernel drops packets. The
// maps outlive the agent. After a crash, they may thus hold orphans: entries that are not in the table. Orphans are not
// removed at once, because the agent is likely to make the same blocks again when it rereads the logs.

// These constants set the schedule of the periodic work.
const (
	expireInterval         = time.Second
	hostCheckInterval      = 5 * time.Second  // how often interfaces, clock and local addresses are checked
	postfixRefreshInterval = time.Hour        // how often mynetworks and the process limit are reread
	pruneInterval          = 10 * time.Minute // how often old scores and unused allowlist metadata are deleted
	maxOrphanCleanupDelay  = 10 * time.Second // how long after startup orphans may remain
)

// maintenance runs the agent's periodic jobs, such as expiry, one at a time. It also handles config reloads.
type maintenance struct {
	core       *wiring.Core
	ops        *wiring.Ops
	cfg        *config.Config // config in use, including the changes of the last reload
	configFile *configFile    // nil in tests
	shield     *bpf.Shield    // the eBPF filter; nil in dry-run mode
	log        *slog.Logger
	warnings   *health.Warnings

	watchdogProbe   <-chan struct{}     // the watchdog sends on this channel to check that the loop is running
	restartRequests chan *config.Config // receives the config with which the agent must restart

	gc         gctune.Tuner
	lastExpire time.Time // has no monotonic reading, so comparisons use the wall clock
}

// run performs the periodic work until ctx is done. A signal on hup reloads the config.
func (m *maintenance) run(ctx context.Context, hup <-chan os.Signal) {
	// The frequent jobs use NextTick, which fires once, at a time that other periodic jobs share.
	expireTick := task.NextTick(expireInterval)
	hostCheckTick := task.NextTick(hostCheckInterval)
	postfixTick := time.Tick(postfixRefreshInterval)
	pruneTick := time.Tick(pruneInterval)
	selfCheckTick := time.Tick(datapath.SelfCheckInterval)

	defer m.core.SelfCheck.Close()
	var resyncs sync.WaitGroup
	defer resyncs.Wait()
	orphansRemoved := false

	for {
		select {
		case <-ctx.Done():
			return
		case <-m.watchdogProbe: // receiving is all that the watchdog asks for
		case now := <-expireTick:
			expireTick = task.NextTick(expireInterval)
			m.expire(now)
			if !orphansRemoved && m.isTableComplete(now) {
				orphansRemoved = true
				resyncs.Go(m.removeOrphans)
			}
		case <-hostCheckTick:
			hostCheckTick = task.NextTick(hostCheckInterval)
			m.checkHost(ctx)
		case <-m.core.RulesChanged:
			m.core.RefreshExemptions(ctx, wiring.KeepMyNetworks)
		case <-m.core.ContainersChanged:
			m.core.AdoptContainers(ctx, m.cfg)
		case <-selfCheckTick:
			m.core.SelfCheck.CompareCounters()
		case <-postfixTick:
			m.core.RereadMTASettings(ctx)
			m.core.Pipeline.SetTraps(m.cfg.Traps, m.cfg.OwnDomains)
		case <-pruneTick:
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

	// checkHost notices if the clock was set, but not if it was set forward and back again between two calls. Blocks
	// may have expired and left the BPF maps meanwhile, so look for a step back here too.
	if now.Before(m.lastExpire) && m.shield != nil {
		m.shield.ClockStepped() // called for its side effect: it updates the offset by which expiry times are converted
		m.rewriteExpiryTimes()
	}
	m.lastExpire = now.Round(0) // strips the monotonic reading

	m.core.Driver.Submit(engine.Tick{})
	m.gc.Adjust()
	m.warnings.Warn("clock", m.core.Table.ClockProblem(), nil) // an empty text removes the warning
}

// removeOrphans compares the BPF maps with the table again, unless the comparison at startup has found no orphans.
func (m *maintenance) removeOrphans() {
	if m.core.Table.MayHaveOrphans() {
		m.core.Attachment.Resync(datapath.RemoveOrphans)
	}
}

// isTableComplete reports whether the log lines from before a crash have been reread and the peers have resent their
// blocks, so that orphans can be removed. An agent whose config is invalid (frozen) reads no logs, so its table is
// never complete.
func (m *maintenance) isTableComplete(now time.Time) bool {
	if m.cfg.Frozen || m.ops.Feeds.IsLoading() {
		return false
	}
	hasCaughtUp := m.core.Inputs.AllCaughtUp() && m.cfg.Cluster == nil // in a cluster, wait the full delay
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
	const force = false
	m.core.AllowlistRegistry.Save(now, force)
	m.core.AllowlistRules.RefreshIfStale(ctx)

	m.core.Ports.DetectMailboxPorts()
	if m.shield == nil {
		return
	}
	if m.shield.ClockStepped() {
		m.rewriteExpiryTimes()
	}
	const linksChanged = false
	m.core.Attachment.Reconcile(linksChanged)
	m.core.Ports.CheckListeners()
}

// rewriteExpiryTimes updates the BPF maps after the system clock was set. The kernel compares expiry times with a clock
// that cannot be set, so the times in the maps no longer match those in the table.
func (m *maintenance) rewriteExpiryTimes() {
	m.log.Warn("system clock changed; rewriting the expiry of all blocks")
	m.core.Attachment.Resync(datapath.RemoveOrphans)
}
