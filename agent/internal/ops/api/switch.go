package api

import (
	"log/slog"
	"net/http"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// SwitchOptions holds the dependencies of Switch.
type SwitchOptions struct {
	Config     *config.Config
	Log        *slog.Logger
	Warnings   *health.Warnings
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in a dry run
	Attachment *datapath.Attachment
}

// Switch turns filtering off and on.
type Switch struct{ o SwitchOptions }

// NewSwitch returns a handler that uses the components in o.
func NewSwitch(o SwitchOptions) *Switch { return &Switch{o} }

// Off switches the shield off and writes the marker.
func (h *Switch) Off(who, reason string) (string, error) {
	if len(reason) > 500 {
		return "", &control.Error{Status: http.StatusBadRequest, Text: "the reason is longer than 500 bytes"}
	}
	names, unwritten, err := h.o.Attachment.SwitchOff(who, reason)
	if err != nil {
		return "", err
	}
	h.o.State.ByHand(who, "off", netip.Prefix{}, reason)
	h.o.Log.Warn("the shield is OFF: nothing is dropped until `mxshieldctl on`", "by", who, "reason", reason)
	on := "nothing was attached"
	if len(names) > 0 {
		on = "detached from " + strings.Join(names, ", ")
	}
	words := "off: " + on + "; blocks are kept and go on being made; `mxshieldctl on` ends it"
	if h.o.Config.Cluster != nil {
		words += "; this applies to this host only: its peers keep dropping, and `mxshieldctl unblock` lets a sender in on all of them"
	}
	if unwritten != nil {
		words += "; WARNING: " + control.OffUntilStart + ": " + unwritten.Error()
	}
	h.writeHistory()
	return words, nil
}

// writeHistory writes who did something that the disk need not know. Who is locked out needs no error of a full disk: status warns of it.
func (h *Switch) writeHistory() {
	if err := h.o.State.Sync(); err != nil {
		h.o.Log.Warn("the history does not say who switched the shield off or on", "error", err)
	}
}

// On switches the shield on again.
func (h *Switch) On(who string) (string, error) {
	was, err := h.o.Attachment.AllowOn()
	if err != nil {
		return "", err
	}
	if h.o.Shield != nil {
		if err := datapath.Resync(h.o.Shield, h.o.Table, true, h.o.Log); err != nil {
			h.o.Warnings.Warn("kernel", "not every block is in the kernel", err)
		}
	}
	if err := h.o.Attachment.Attach(); err != nil {
		return "", err
	}
	if !was {
		return "it was not off", nil
	}
	h.o.State.ByHand(who, "on", netip.Prefix{}, "")
	words := "on"
	if h.o.Shield == nil {
		words = "the marker is gone; this is a dry run, so nothing is attached"
	} else if on, err := h.o.Shield.Attachments(); err == nil {
		var names []string
		for _, a := range on {
			names = append(names, a.Interface+" ("+string(a.Mode)+")")
		}
		words = "on: attached to " + strings.Join(names, ", ")
	}
	h.writeHistory()
	return words, nil
}
