package daemon

import (
	"cmp"
	"context"
	"reflect"
	"strings"

	"github.com/mdlayher/sdnotify"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file applies a changed config when the agent receives SIGHUP. A changed key is handled in one of three ways:
//
//   - Most reloadable keys, such as allow, are passed to the running components.
//   - limits, dry_run and formats make the agent construct all components again within the same process (see serve).
//     The first two are constants in the eBPF program, and each log format can add log inputs.
//   - The other keys, such as ports, take effect only when the operator restarts the agent. A warning says so.
//
// Blocked clients stay blocked in each case.

// reload rereads the config, applies the reloadable keys and logs those that need a restart.
func (m *maintenance) reload(ctx context.Context) {
	sdNotify(m.log, sdnotify.Reloading)
	defer sdNotify(m.log, sdnotify.Ready)

	onDisk, text, err := m.configFile.read()
	if err != nil {
		m.warnings.Warn("config", "config reload failed, so the agent keeps its running config", err)
		return
	}

	// Remove the warnings of earlier reloads. If the agent has started with a substitute for an invalid file, that
	// warning stays until a restart.
	m.warnings.Set("config", m.configFile.fallbackReason, nil)
	m.warnings.Clear("reload")

	applied, needRestart := m.configFile.runningConfig.SplitChanges(onDisk)
	summary := describeReload(applied, needRestart)
	if len(needRestart) > 0 {
		text = nil // the agent may be unable to start with those changes, so the file must not become the backup yet
	}
	m.configFile.recordReload(onDisk, text)
	m.log.Info(summary)
	sdNotify(m.log, sdnotify.Statusf("%s", summary))

	next := m.cfg.Reloaded(onDisk)
	if next.Cluster != nil {
		// This precedes an in-process restart, which would discard members that were saved with other peers.
		m.core.Cluster.SetPeers(next.Cluster.Peers)
	}
	if m.needsInProcessRestart(next) {
		m.log.Info("restarting in-process to apply the config; blocks are kept")
		select {
		case m.restartRequests <- next:
		case <-ctx.Done(): // the agent is already stopping
		}
		return
	}
	m.applyConfig(ctx, next)
	m.configFile.saveBackup(m.log)
	m.configFile.warnIfOutdated(m.warnings)
}

// needsInProcessRestart reports whether next has changes that the running components cannot take over.
func (m *maintenance) needsInProcessRestart(next *config.Config) bool {
	changesFilter := next.Limits != m.cfg.Limits || next.DryRun != m.cfg.DryRun
	changesFormats := !reflect.DeepEqual(next.Logs.Formats, m.cfg.Logs.Formats)
	changesDNSBLDetection := next.DNS.DetectLists != m.cfg.DNS.DetectLists
	addsFirstDNSBL := m.core.DNSLists.Engine() == nil && len(next.DNS.Lists) > 0 // nothing sends queries yet
	return changesFilter || changesFormats || changesDNSBLDetection || addsFirstDNSBL
}

// describeReload returns a summary such as:
//
//	config reloaded; applied: allow; restart required (blocks are kept): ports
func describeReload(applied, needRestart []string) string {
	var parts []string
	if len(applied) > 0 {
		parts = append(parts, "applied: "+hint.List(applied))
	}
	if len(needRestart) > 0 {
		parts = append(parts, "restart required (blocks are kept): "+hint.List(needRestart))
	}
	return "config reloaded; " + cmp.Or(strings.Join(parts, "; "), "no changes")
}

// applyConfig passes the new settings to the components of the running agent.
func (m *maintenance) applyConfig(ctx context.Context, next *config.Config) {
	m.cfg = next

	m.core.AllowlistRules.Configure(next.Allow)
	m.core.DNSAllowlist.Configure(next.DNSAllows)

	// These calls also read the mail server's config again, which may have changed.
	m.core.OwnMXs.Configure(next.OwnDomains)
	m.core.Containers.SetOwnDomains(next.OwnDomains)
	m.core.Pipeline.SetTraps(next.Traps, next.OwnDomains)

	m.core.DNSLists.Reload(next.DNS.Lists)
	m.core.RereadMTASettings(ctx) // also matches the new lists with those of the mail server
	m.ops.Reload(next)
	if m.core.Preaccept != nil {
		m.core.Preaccept.Reconfigure(&next.DNS)
	}
}
