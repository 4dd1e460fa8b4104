package daemon

import (
	"context"
	"fmt"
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

// isReloadable reports whether a change to the config key takes effect on a reload. key is a name returned by
// config.Config.ChangedKeys.
func isReloadable(key string) bool {
	return strings.HasPrefix(key, "allow") || slices.Contains([]string{"dns.lists", "traps", "own_domains", "limits", "dry_run", "feeds", "formats"}, key)
}

// mergeReloadable returns a copy of the running config in which the settings that a reload can change are taken from
// cfg.
func mergeReloadable(running, cfg *config.Config) *config.Config {
	next := *running
	next.Allow, next.DNSAllows, next.Traps, next.OwnDomains = cfg.Allow, cfg.DNSAllows, cfg.Traps, cfg.OwnDomains
	next.Limits, next.DryRun, next.Feeds, next.Formats = cfg.Limits, cfg.DryRun, cfg.Feeds, cfg.Formats
	next.DNS.Lists, next.DNS.DetectLists = cfg.DNS.Lists, cfg.DNS.DetectLists
	if cfg.DNS.BeforeAccept == running.DNS.BeforeAccept {
		next.DNS.BeforeAcceptPoints = cfg.DNS.BeforeAcceptPoints
	}
	return &next
}

// reload rereads the config, applies the reloadable keys and logs those that need a restart.
func (m *maintenance) reload(ctx context.Context) {
	sdNotify(m.log, sdnotify.Reloading)
	defer sdNotify(m.log, sdnotify.Ready)
	cfg, err := m.configFile.read()
	if err != nil {
		m.warnings.Warn("config", "the config was not reloaded, the old one stays", err)
		return
	}
	m.warnings.Set("config", m.configFile.fallbackReason, nil) // only a restart clears the fallback warning
	m.warnings.Clear("reload")
	changed := m.configFile.runningConfig.ChangedKeys(cfg)
	m.configFile.recordReload(cfg)
	m.reportReload(changed)
	next := mergeReloadable(m.cfg, cfg)
	if next.Limits != m.cfg.Limits || !reflect.DeepEqual(next.Formats, m.cfg.Formats) || next.DryRun != m.cfg.DryRun || next.DNS.DetectLists != m.cfg.DNS.DetectLists || m.core.DNSLists.Engine() == nil && len(next.DNS.Lists) > 0 {
		m.log.Info("the agent starts anew with the reloaded config; what is blocked stays blocked")
		select {
		case m.restartRequests <- next:
		case <-ctx.Done(): // the agent is already stopping
		}
		return
	}
	m.applyConfig(ctx, next)
	m.configFile.warnIfOutdated(m.warnings)
}

// reportReload reports to the log and to `systemctl status` which keys were applied and which need a restart.
func (m *maintenance) reportReload(changed []string) {
	var applied, needRestart []string
	for _, k := range changed {
		if isReloadable(k) {
			applied = append(applied, k)
		} else {
			needRestart = append(needRestart, k)
		}
	}
	summary := "nothing has changed"
	if len(applied) > 0 {
		summary = "taken over: " + strings.Join(applied, ", ")
	}
	if len(needRestart) > 0 {
		summary += "; this waits for a restart, which opens no gap: " + strings.Join(needRestart, ", ")
	}
	m.log.Info("reloaded the config: " + summary)
	sdNotify(m.log, sdnotify.Statusf("config reloaded; %s", summary))
}

// applyConfig passes the new settings to the components of the running agent.
func (m *maintenance) applyConfig(ctx context.Context, next *config.Config) {
	was := m.cfg
	m.cfg = next
	m.core.AllowlistRules.Configure(next.Allow)
	m.core.DNSAllowlist.Configure(next.DNSAllows)
	if !slices.Equal(was.OwnDomains, next.OwnDomains) {
		m.core.OwnMXs.Configure(next.OwnDomains)
	}
	if !slices.Equal(was.OwnDomains, next.OwnDomains) || !reflect.DeepEqual(was.Traps, next.Traps) {
		m.core.Pipeline.SetTraps(next)
	}
	m.core.AllowlistRules.Refresh(ctx, true)
	m.core.DNSLists.Reload(next.DNS.Lists)
	m.features.Reload(next)
	if m.core.Preaccept != nil {
		m.core.Preaccept.Reconfigure(next)
	}
}

// rollBackReload records that the agent could not start with the reloaded config, and reverts to the previous one.
func (f *configFile) rollBackReload(err error) {
	f.reloadFailure = fmt.Sprintf("the agent does not start with the reloaded config, and goes on with the one before: %s", hint.Text(err))
	f.runningConfig = f.previousConfig
}
