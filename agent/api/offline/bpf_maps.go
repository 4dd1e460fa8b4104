package offline

import (
	"errors"
	"io/fs"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// passScope is the scope of a rule that closes no ports. Such a rule is an exception inside a wider block.
const passScope = 0

// kernelSink applies a block table's decisions to the pinned BPF maps, as a block.Sink. The maps hold the rules of the
// packet filter, and stay in the kernel when the agent stops.
//
// Without an agent, the sink can only make packets pass: it removes rules and adds exceptions, but adds no blocks. A
// *kernelSink is nil if no maps are pinned, in which case nothing is dropped.
type kernelSink struct {
	maps      *bpf.Pinned
	replaying bool // suppresses writes while already applied changes are replayed
}

// openKernelSink opens the maps in the directory pins. It returns nil and no error if there are none.
func openKernelSink(pins string) (*kernelSink, error) {
	pinned, err := bpf.OpenPinned(pins)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &kernelSink{maps: pinned}, nil
}

// errNotEnforced explains why a block is missing from the kernel. Only the agent adds blocks to the BPF maps.
var errNotEnforced = errors.New("the agent will add it at its next start")

// Set lets packets from p pass in the kernel if scope is passScope. For any other scope it changes nothing, because
// only a running agent adds blocks, and returns errNotEnforced unless the kernel already closes the same ports to p.
func (k *kernelSink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if k.replaying {
		return nil
	}
	if scope == passScope {
		return k.maps.Pass(p, until)
	}

	rule, drops := k.match(p)
	if !drops || rule.Scope != scope {
		return errNotEnforced
	}
	return nil
}

// Remove makes the kernel stop applying its drop rule or exception for p.
func (k *kernelSink) Remove(p netip.Prefix) error {
	if k.replaying {
		return nil
	}
	return k.maps.End(p)
}

// isExpired reports whether until has been reached. The zero time never expires.
func isExpired(until, now time.Time) bool { return !until.IsZero() && !until.After(now) }

// lookup returns the rule for exactly p in the BPF maps. A rule that cannot be read counts as missing.
func (k *kernelSink) lookup(p netip.Prefix) (bpf.Rule, bool) {
	if k == nil {
		return bpf.Rule{}, false
	}
	r, found, err := k.maps.Lookup(p)
	return r, found && err == nil
}

// match returns the rule by which the kernel drops packets from p, which is that of the longest matching prefix. It
// reports false if they pass, or if the rule cannot be read.
func (k *kernelSink) match(p netip.Prefix) (bpf.Rule, bool) {
	if k == nil {
		return bpf.Rule{}, false
	}
	r, drops, err := k.maps.Match(p)
	if err != nil || !drops {
		return bpf.Rule{}, false
	}
	return r, true
}

// forEachDropRule calls f for each selected, unexpired rule in the BPF maps that drops packets.
func (k *kernelSink) forEachDropRule(selected selection, now time.Time, f func(bpf.Rule)) {
	visit := func(r bpf.Rule) bool {
		if r.Scope != passScope && !isExpired(r.Until, now) {
			f(r)
		}
		return true
	}

	// On error, the rules read so far are still useful.
	if selected.isEverything() {
		_ = k.maps.Each(visit)
	} else {
		_ = k.maps.EachNear(selected.prefixes, selected.includes, visit)
	}
}

// countDropRules returns the number of unexpired drop rules, or 0 if the eBPF program is not attached to any interface.
func (k *kernelSink) countDropRules(now time.Time) (n int) {
	if k == nil {
		return 0
	}
	if attachments, err := k.maps.Attachments(); err == nil && len(attachments) == 0 {
		return 0
	}

	k.forEachDropRule(selectEverything(), now, func(bpf.Rule) { n++ })
	return n
}

// Dropped returns the number of sources that the kernel currently drops. pins is the directory of the pinned BPF maps.
func Dropped(pins string) (int, error) {
	kernel, err := openKernelSink(pins)
	if err != nil || kernel == nil {
		return 0, err
	}
	defer kernel.maps.Close()

	return kernel.countDropRules(time.Now()), nil
}
