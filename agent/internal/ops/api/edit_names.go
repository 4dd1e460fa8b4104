package api

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file is about allows by name that people make with `allow add`. They apply to this host only, because a name can have
// other addresses on another host, and other releases in the cluster do not know such allows.

// lookPatience is how long `allow add` waits for the DNS. A name without an answer by then is looked up again later.
const lookPatience = 5 * time.Second

// AllowName answers `allow add NAME`.
func (h *Editor) AllowName(ctx context.Context, who, name string, dur time.Duration, forever bool, reason string) (control.Sender, error) {
	snd, err := dnsallow.Parse(name)
	if err != nil {
		return control.Sender{}, &control.Error{Status: http.StatusBadRequest, Text: err.Error(), Hint: "for example spf:example.org, domain:example.org or host:mx.example.org"}
	}
	now, names := time.Now(), h.o.Names
	ctx, cancel := context.WithTimeout(ctx, lookPatience)
	defer cancel()
	if _, err := dnsallow.Look(ctx, h.o.Resolver, snd); err != nil && !resolve.Temporary(err) && ctx.Err() == nil {
		return control.Sender{}, &control.Error{Status: http.StatusBadRequest, Text: fmt.Sprintf("%s is not allowed: %v", snd.Rule, err), Hint: "check how the name is written; an address or CIDR can be allowed too"}
	}
	if held := h.o.Registry.Made(now); len(held) >= allowlist.MaxNames && !slices.Contains(held, snd) {
		return control.Sender{}, &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf("%d names are allowed by hand already", allowlist.MaxNames), Hint: "`mxshieldctl allow list` shows which of them are not used"}
	}
	order := allowlist.NameOrder{Reason: reason, Since: now.UTC()}
	if !forever {
		order.Until = now.Add(dur).UTC()
	}
	h.o.Registry.Edit(snd.Rule, func(n *allowlist.Note) { n.By, n.Name = who, &order })
	names.Follow(now)
	names.Refresh(ctx, snd.Rule)
	h.o.Pipeline.LookUpBlocked(now)
	return h.nameChanged(who, "allow", snd.Rule, reason)
}

// DisallowName answers `allow remove NAME`.
func (h *Editor) DisallowName(who, name string) (control.Sender, error) {
	snd, err := dnsallow.Parse(name)
	if err != nil {
		return control.Sender{}, &control.Error{Status: http.StatusBadRequest, Text: err.Error(), Hint: "`mxshieldctl allow list` shows what is allowed"}
	}
	if h.o.Registry.NoteOf(snd.Rule).Name != nil {
		h.o.Registry.Forget(snd.Rule)
		h.o.Names.Follow(time.Now())
		return h.nameChanged(who, "disallow", snd.Rule, "")
	}
	for _, s := range h.o.Names.Known() {
		switch {
		case s.Rule != snd.Rule:
		case s.Preset:
			return s, &control.Error{Status: http.StatusConflict, Text: snd.Rule + " is on the shipped list of large providers", Hint: "`big_senders: false` in the config switches the list off; `mxshieldctl block` blocks single hosts of theirs"}
		default:
			return s, &control.Error{Status: http.StatusConflict, Text: snd.Rule + " is allowed by the config", Hint: "take the line out and reload the agent"}
		}
	}
	return control.Sender{}, &control.Error{Status: http.StatusNotFound, Text: snd.Rule + " is not allowed, so nothing was removed", Hint: "`mxshieldctl allow list` shows what is"}
}

// nameChanged applies a changed allow by name to the table, stores it, and returns what is known of it now.
func (h *Editor) nameChanged(who, action, rule, reason string) (control.Sender, error) {
	h.o.Rules.Refresh(context.Background(), false)
	h.o.Registry.Keep(time.Now(), true)
	detail := rule
	if reason != "" {
		detail += ": " + reason
	}
	h.o.State.ByHand(who, action, netip.Prefix{}, detail)
	s := control.Sender{Rule: rule}
	for _, known := range h.o.Names.Known() {
		if known.Rule == rule {
			s = known
		}
	}
	return s, h.o.State.SyncAll()
}
