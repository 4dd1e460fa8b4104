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

// This file applies a changed config. Most keys that a reload can change are applied while the agent runs. But limits and
// dry_run are constants of the program in the kernel, and formats have logs of their own, so the agent starts again within its process for
// them (maintenance.restart).
// Blocked sources stay blocked.

// reloadable reports whether a reload applies a key. Keys have the names of config.Differs.
func reloadable(key string) bool {
	return strings.HasPrefix(key, "allow") || slices.Contains([]string{"dns.lists", "traps", "own_domains", "limits", "dry_run", "feeds", "formats"}, key)
}

// takeOver returns the running config with the reloadable keys of a new one.
func takeOver(running, cfg *config.Config) *config.Config {
	next := *running
	next.Allow, next.Senders, next.Traps, next.OwnDomains = cfg.Allow, cfg.Senders, cfg.Traps, cfg.OwnDomains
	next.Limits, next.DryRun, next.Feeds, next.Formats = cfg.Limits, cfg.DryRun, cfg.Feeds, cfg.Formats
	next.DNS.Lists, next.DNS.FindLists = cfg.DNS.Lists, cfg.DNS.FindLists
	if cfg.DNS.BeforeAccept == running.DNS.BeforeAccept {
		next.DNS.BeforeFrom = cfg.DNS.BeforeFrom
	}
	return &next
}

// reload applies what it can, and logs what needs a restart.
func (h *maintenance) reload(ctx context.Context) {
	sdNotify(h.log, sdnotify.Reloading)
	defer sdNotify(h.log, sdnotify.Ready)
	cfg, err := h.conf.read()
	if err != nil {
		h.alarms.Warn("config", "the config was not reloaded, the old one stays", err)
		return
	}
	h.alarms.Set("config", h.conf.problem, nil) // only a restart ends this problem
	h.alarms.Clear("reload")
	changed := h.conf.running.Differs(cfg)
	h.conf.reloaded(cfg)
	h.answer(changed)
	next := takeOver(h.cfg, cfg)
	if next.Limits != h.cfg.Limits || !reflect.DeepEqual(next.Formats, h.cfg.Formats) || next.DryRun != h.cfg.DryRun || next.DNS.FindLists != h.cfg.DNS.FindLists || h.core.Lists.Engine() == nil && len(next.DNS.Lists) > 0 {
		h.log.Info("the agent starts anew with the reloaded config; what is blocked stays blocked")
		select {
		case h.restart <- next:
		case <-ctx.Done(): // the agent stops anyway
		}
		return
	}
	h.change(ctx, next)
	h.conf.compare(h.alarms)
}

// answer tells the log and `systemctl status` which keys were applied and which need a restart.
func (h *maintenance) answer(changed []string) {
	var taken, wait []string
	for _, k := range changed {
		if reloadable(k) {
			taken = append(taken, k)
		} else {
			wait = append(wait, k)
		}
	}
	words := "nothing has changed"
	if len(taken) > 0 {
		words = "taken over: " + strings.Join(taken, ", ")
	}
	if len(wait) > 0 {
		words += "; this waits for a restart, which opens no gap: " + strings.Join(wait, ", ")
	}
	h.log.Info("reloaded the config: " + words)
	sdNotify(h.log, sdnotify.Statusf("config reloaded; %s", words))
}

// change passes the new settings to the parts of the running agent.
func (h *maintenance) change(ctx context.Context, next *config.Config) {
	was := h.cfg
	h.cfg = next
	h.core.Rules.Configure(next.Allow)
	h.core.Names.Configure(next.Senders)
	if !slices.Equal(was.OwnDomains, next.OwnDomains) {
		h.core.MXs.Configure(next.OwnDomains)
	}
	if !slices.Equal(was.OwnDomains, next.OwnDomains) || !reflect.DeepEqual(was.Traps, next.Traps) {
		h.core.Pipeline.SetTraps(next)
	}
	h.core.Rules.Refresh(ctx, true)
	h.core.Lists.Reload(next.DNS.Lists)
	h.ops.Reload(next)
	if h.core.Preaccept != nil {
		h.core.Preaccept.Retune(next)
	}
}

// refuse notes that the agent cannot start with a reloaded config, and continues with the config before it.
func (f *confFile) refuse(err error) {
	f.refused = fmt.Sprintf("the agent does not start with the reloaded config, and goes on with the one before: %s", hint.Text(err))
	f.running = f.before
}
