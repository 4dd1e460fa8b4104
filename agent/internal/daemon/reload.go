package daemon

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/mdlayher/sdnotify"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
)

// This file applies a changed config. Most reloadable keys take effect while the agent runs. Changing `limits`,
// `dry_run` or `formats` restarts the agent within the same process (see serve), because the first two are constants in
// the eBPF program and each log format can add log inputs. Blocked sources stay blocked.

// reload rereads the config, applies the reloadable keys and logs those that need a restart.
func (m *maintenance) reload(ctx context.Context) {
	sdNotify(m.log, sdnotify.Reloading)
	defer sdNotify(m.log, sdnotify.Ready)

	cfg, err := m.configFile.read()
	if err != nil {
		m.warnings.Warn("config", "config reload failed, so the agent keeps its running config", err)
		return
	}

	m.warnings.Set("config", m.configFile.fallbackReason, nil) // only a restart clears the fallback warning
	m.warnings.Clear("reload")
	applied, needRestart := m.configFile.runningConfig.SplitChanges(cfg)
	summary := describeReload(applied, needRestart)
	m.configFile.recordReload(cfg)
	m.log.Info(summary)
	sdNotify(m.log, sdnotify.Statusf("%s", summary))

	next := m.cfg.Reloaded(cfg)
	if m.needsInProcessRestart(next) {
		m.log.Info("restarting in-process to apply the config; blocks stay in force")
		select {
		case m.restartRequests <- next:
		case <-ctx.Done(): // the agent is already stopping
		}
		return
	}
	m.applyConfig(ctx, next)
	m.configFile.warnIfOutdated(m.warnings)
}

// needsInProcessRestart reports whether next has changes that the running components cannot take over.
func (m *maintenance) needsInProcessRestart(next *config.Config) bool {
	changesFilter := next.Limits != m.cfg.Limits || next.DryRun != m.cfg.DryRun
	changesFormats := !reflect.DeepEqual(next.Logs.Formats, m.cfg.Logs.Formats)
	changesDetection := next.DNS.DetectLists != m.cfg.DNS.DetectLists
	addsFirstDNSBL := m.core.DNSLists.Engine() == nil && len(next.DNS.Lists) > 0
	return changesFilter || changesFormats || changesDetection || addsFirstDNSBL
}

// describeReload lists the keys that a reload applied and those that need a restart.
func describeReload(applied, needRestart []string) string {
	var parts []string
	if len(applied) > 0 {
		parts = append(parts, "applied: "+hint.List(applied))
	}
	if len(needRestart) > 0 {
		parts = append(parts, "restart required (blocks stay in force): "+hint.List(needRestart))
	}
	return "config reloaded; " + cmp.Or(strings.Join(parts, "; "), "no changes")
}

// applyConfig passes the new settings to the components of the running agent.
func (m *maintenance) applyConfig(ctx context.Context, next *config.Config) {
	was := m.cfg
	m.cfg = next

	m.core.AllowlistRules.Configure(next.Allow)
	m.core.DNSAllowlist.Configure(next.DNSAllows)

	ownDomainsChanged := !slices.Equal(was.OwnDomains, next.OwnDomains)
	if ownDomainsChanged {
		m.core.OwnMXs.Configure(next.OwnDomains)
		m.core.Containers.SetOwnDomains(next.OwnDomains)
	}
	if ownDomainsChanged || !reflect.DeepEqual(was.Traps, next.Traps) {
		m.core.Pipeline.SetTraps(next.Traps, next.OwnDomains)
	}

	m.core.RereadMTASettings(ctx)
	m.core.DNSLists.Reload(next.DNS.Lists)
	m.ops.Reload(next)
	if m.core.Preaccept != nil {
		m.core.Preaccept.Reconfigure(&next.DNS)
	}
}

// rollBackReload records that the agent could not start with the reloaded config, and reverts to the previous one.
func (f *configFile) rollBackReload(err error) {
	f.reloadFailure = "the agent could not start with the reloaded config and has reverted to the previous config: " +
		hint.Text(err)
	f.runningConfig = f.previousConfig
}
