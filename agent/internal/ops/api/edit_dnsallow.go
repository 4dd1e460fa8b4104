package api

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file handles the DNS-based allowlist entries that operators create with `mxshieldctl allow add`. They apply only
// to this host, because a name may resolve differently on other hosts, and peers may run a release that does not
// support such entries.

// allowLookupTimeout is how long `allow add` waits for DNS. A name that has not resolved by then is retried later.
const allowLookupTimeout = 5 * time.Second

// AllowName serves `mxshieldctl allow add NAME`.
func (h *Editor) AllowName(ctx context.Context, who, name string, dur time.Duration, forever bool, reason string) (control.Sender, error) {
	snd, err := config.ParseDNSAllow(name)
	if err != nil {
		return control.Sender{}, &control.Error{
			Status: http.StatusBadRequest,
			Text:   err.Error(),
			Hint:   "use an entry such as spf:example.org, domain:example.org or host:mx.example.org",
		}
	}
	now := time.Now()
	names := h.opts.Names
	ctx, cancel := context.WithTimeout(ctx, allowLookupTimeout)
	defer cancel()
	if _, err := dnsallow.ExpandRule(ctx, h.opts.Resolver, snd); err != nil && !resolve.Temporary(err) && ctx.Err() == nil {
		return control.Sender{}, &control.Error{
			Status: http.StatusBadRequest,
			Text:   fmt.Sprintf("cannot allowlist %s: %v", snd.Rule, err),
			Hint:   "check the spelling, or allowlist an IP address or CIDR range instead",
		}
	}
	if held := h.opts.Registry.ManualDNSEntries(now); len(held) >= allowlist.MaxManualDNSEntries && !slices.Contains(held, snd) {
		return control.Sender{}, &control.Error{
			Status: http.StatusConflict,
			Text:   fmt.Sprintf("too many manual DNS-based allowlist entries (maximum %d)", allowlist.MaxManualDNSEntries),
			Hint:   "run `mxshieldctl allow list` to find unused entries, and remove them",
		}
	}
	order := allowlist.ManualDNSEntry{Reason: reason, Since: now.UTC()}
	if !forever {
		order.Until = now.Add(dur).UTC()
	}
	h.opts.Registry.Edit(snd.Rule, func(n *allowlist.Metadata) {
		n.By = who
		n.Manual = &order
	})
	names.Sync(now)
	names.Refresh(ctx, snd.Rule)
	h.opts.PTRLookups.LookUpBlocked(now)
	return h.commitNameChange(who, "allow", snd.Rule, reason)
}

// DisallowName serves `mxshieldctl allow remove NAME`.
func (h *Editor) DisallowName(who, name string) (control.Sender, error) {
	snd, err := config.ParseDNSAllow(name)
	if err != nil {
		return control.Sender{}, &control.Error{
			Status: http.StatusBadRequest,
			Text:   err.Error(),
			Hint:   "run `mxshieldctl allow list` to see the allowlist",
		}
	}
	if h.opts.Registry.Get(snd.Rule).Manual != nil {
		h.opts.Registry.Delete(snd.Rule)
		h.opts.Names.Sync(time.Now())
		return h.commitNameChange(who, "disallow", snd.Rule, "")
	}
	for _, s := range h.opts.Names.List() {
		switch {
		case s.Rule != snd.Rule:
		case s.Preset:
			return s, &control.Error{
				Status: http.StatusConflict,
				Text:   snd.Rule + " is on the built-in allowlist of large providers",
				Hint:   "set `big_senders: false` in the config to disable that list, or block individual servers with `mxshieldctl block`",
			}
		default:
			return s, &control.Error{
				Status: http.StatusConflict,
				Text:   snd.Rule + " is allowlisted in the config",
				Hint:   "remove the entry from the config and reload the agent",
			}
		}
	}
	return control.Sender{}, &control.Error{
		Status: http.StatusNotFound,
		Text:   snd.Rule + " is not on the allowlist; nothing was removed",
		Hint:   "run `mxshieldctl allow list` to see the allowlist",
	}
}

// commitNameChange applies a change of a DNS-based allowlist entry to the blocklist, persists it, and returns the
// entry's current state.
func (h *Editor) commitNameChange(who, action, rule, reason string) (control.Sender, error) {
	h.opts.Rules.Refresh(context.Background(), false)
	h.opts.Registry.Save(time.Now(), true)
	detail := rule
	if reason != "" {
		detail += ": " + reason
	}
	h.opts.State.RecordManual(who, action, netip.Prefix{}, detail)
	s := control.Sender{Rule: rule}
	for _, known := range h.opts.Names.List() {
		if known.Rule == rule {
			s = known
		}
	}
	return s, h.opts.State.SyncAll()
}
