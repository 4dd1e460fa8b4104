package api

import (
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// SwitchOptions holds the dependencies of Switch.
type SwitchOptions struct {
	Clustered bool // whether this node is a member of a cluster

	Log        *slog.Logger
	State      *store.Writer
	Shield     *bpf.Shield // nil in dry-run mode
	Attachment *datapath.Attachment
}

// Switch turns filtering off and on.
//
// Switching off is the operator's emergency exit. It detaches the eBPF filter, so that all packets pass, while the
// agent keeps recording blocks. It must work even if the disk is full or hangs, so disk errors only cause warnings.
type Switch struct{ opts SwitchOptions }

// NewSwitch returns a new Switch that uses the dependencies in o.
func NewSwitch(o SwitchOptions) *Switch { return &Switch{o} }

// Off switches filtering off and writes the marker file that keeps it off across restarts. It returns the response for
// the operator.
func (s *Switch) Off(who, reason string) (string, error) {
	const maxReasonLen = 500
	if len(reason) > maxReasonLen {
		return "", apiError(http.StatusBadRequest, "reason is too long (maximum 500 bytes)", "")
	}

	interfaces, markerErr, err := s.opts.Attachment.SwitchOff(who, reason)
	if err != nil {
		return "", err
	}

	s.opts.State.RecordManual(who, "off", netip.Prefix{}, reason)
	s.opts.Log.Warn("filtering switched off; no packets are dropped until `mxshieldctl on` is run",
		"by", who, "reason", reason)

	detached := "the filter was not attached"
	if len(interfaces) > 0 {
		detached = "detached from " + strings.Join(interfaces, ", ")
	}
	words := "filtering is off: " + detached + ". Existing blocks are kept and new ones are recorded, " +
		"but none are enforced until you run `mxshieldctl on`"
	if s.opts.Clustered {
		words += ". This affects only this node, and its peers keep filtering; " +
			"to unblock a client on all nodes, run `mxshieldctl unblock`"
	}
	if markerErr != nil {
		words += ". WARNING: " + control.OffNotSavedWarning + ": " + markerErr.Error()
	}

	s.syncAuditTrail()
	return words, nil
}

// auditTimeout limits the wait for the audit record, because mxshieldctl waits only three seconds for `off`.
const auditTimeout = 500 * time.Millisecond

// syncAuditTrail persists the audit record of switching filtering off or on. A failure is only logged, because a full
// disk must not prevent a locked-out operator from switching filtering off, and the status already warns about the
// disk.
func (s *Switch) syncAuditTrail() {
	if err := s.opts.State.StartSync().Wait(auditTimeout); err != nil {
		s.opts.Log.Warn("cannot save the audit record of switching filtering off or on", "error", err)
	}
}

// On switches filtering back on, and returns the response for the operator.
func (s *Switch) On(who string) (string, error) {
	wasOff, err := s.opts.Attachment.ClearOffMarker()
	diskIsStalled := errors.Is(err, diskio.ErrStalled)
	if err != nil && !diskIsStalled {
		return "", err
	}

	// Bring the BPF maps up to date before the filter uses them again.
	s.opts.Attachment.Resync(datapath.RemoveOrphans)
	if err := s.opts.Attachment.Attach(); err != nil {
		return "", err
	}
	if !wasOff {
		return "filtering is already on", nil
	}

	s.opts.State.RecordManual(who, "on", netip.Prefix{}, "")
	words := s.describeOn()
	if diskIsStalled {
		words += ". WARNING: the disk is not responding, " +
			"so filtering is off again if the agent restarts before the disk recovers"
	}
	s.syncAuditTrail()
	return words, nil
}

// describeOn returns the response to switching filtering on, such as "filtering is on: attached to eth0 (native)".
func (s *Switch) describeOn() string {
	if s.opts.Shield == nil {
		return "filtering is no longer switched off, but this is a dry run, so the filter is not attached"
	}
	attachments, err := s.opts.Shield.Attachments()
	if err != nil {
		return "filtering is on"
	}

	var names []string
	for _, a := range attachments {
		names = append(names, a.Interface+" ("+string(a.Mode)+")")
	}
	return "filtering is on: attached to " + strings.Join(names, ", ")
}
