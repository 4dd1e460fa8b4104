package bpf

import (
	"errors"
	"fmt"
	"log/slog"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
)

const maxPorts = 16 // of all groups together: the program walks them

// Options of Open. The zero value of a field means its default.
type Options struct {
	Pins            string         // directory on a bpf file system; DefaultPins
	Interfaces      []string       // names, globs, "auto"; {"auto"}
	Attach          Mode           // Auto
	MXPorts         []uint16       // {25}
	SubmissionPorts []uint16       // {465, 587}
	MailboxPorts    []uint16       // none; see [Shield.SetMailboxPorts]. All ports together: at most 16
	Exempt          []netip.Prefix // local addresses whose ports are not protected; see [CheckExempt]
	MaxExact        int            // how many entries each exact table, IPv4 and IPv6, may grow to; 1 << 24
	MaxCIDRs        int            // how many entries each CIDR table has room for; 1 << 18
	SYNPerSource    int            // new connections a second from one source; 0: no limit; see [CheckLimits]
	SYNTotal        int            // new connections a second from all sources together; 0: no limit
	Hold            bool           // hold first SYNs for as long as [Shield.HoldAlive] allows it
	Flood           bool           // let [Shield.LetIn] keep strangers waiting
	Answers         bool           // let [Shield.Invite] tell blocked sources why they are blocked
	Chances         bool           // let [Shield.Chance] let known sources prove themselves although they are blocked
	HoldBudget      int            // at most so many first SYNs a second are held, the others pass; 200
	Log             *slog.Logger   // none
}

// withDefaults fills in the fields that are zero.
func (o Options) withDefaults() Options {
	o.Pins = pinDir(o.Pins)
	if len(o.Interfaces) == 0 {
		o.Interfaces = []string{"auto"}
	}
	if o.Attach == "" {
		o.Attach = Auto
	}
	if o.MXPorts == nil {
		o.MXPorts = []uint16{25}
	}
	if o.SubmissionPorts == nil {
		o.SubmissionPorts = []uint16{465, 587}
	}
	if o.MaxExact == 0 {
		o.MaxExact = 1 << 24
	}
	if o.MaxCIDRs == 0 {
		o.MaxCIDRs = 1 << 18
	}
	if o.HoldBudget == 0 {
		o.HoldBudget = defaultHoldBudget
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return o
}

// check says what is wrong with options that have their defaults.
func (o Options) check() error {
	if !slices.Contains(Modes, o.Attach) {
		return hint(fmt.Errorf("unknown attach mode %q", o.Attach), "use auto, native, tcx, clsact or generic")
	}
	if o.MaxExact < 0 || o.MaxCIDRs < 0 {
		return errors.New("a table cannot have a negative size")
	}
	if _, err := portTable(o); err != nil {
		return err
	}
	if err := CheckExempt(o.Exempt); err != nil {
		return err
	}
	if err := checkHoldBudget(o.HoldBudget); err != nil {
		return err
	}
	return CheckLimits(o.SYNPerSource, o.SYNTotal)
}

// asksNew says whether the programs must look at every new connection.
func (o *Options) asksNew() bool { return o.Hold || o.SYNPerSource > 0 || o.SYNTotal > 0 }

// hasAllowed says whether the programs look into the list of [Shield.SetAllowed].
func (o *Options) hasAllowed() bool { return o.asksNew() || o.Flood }

// portTable lays out the protected ports for the program.
func portTable(opts Options) (table [maxPorts]shieldPort, err error) {
	if n := len(opts.MXPorts) + len(opts.SubmissionPorts) + len(opts.MailboxPorts); n > maxPorts {
		return table, fmt.Errorf("%d ports are to be protected, at most %d can be", n, maxPorts)
	} else if n == 0 {
		return table, hint(errors.New("no port is to be protected"), "set ports: {mx: [25]}")
	}
	seen := map[uint16]bool{}
	i := 0
	for _, group := range []struct {
		ports []uint16
		scope uint8
	}{{opts.MXPorts, ScopeMX}, {opts.SubmissionPorts, ScopeSubmission}, {opts.MailboxPorts, ScopeAll}} {
		for _, port := range group.ports {
			if port == 0 {
				return table, errors.New("port 0 cannot be protected")
			}
			if seen[port] {
				return table, hint(fmt.Errorf("port %d is given twice", port), "a port is in one group: mx, submission or mailbox")
			}
			seen[port] = true
			table[i] = shieldPort{Port: bits.ReverseBytes16(port), Scope: group.scope}
			i++
		}
	}
	return table, nil
}

// setPorts writes the protected ports into the program's constants.
func setPorts(spec *ebpf.CollectionSpec, opts Options) error {
	ports, err := portTable(opts)
	if err != nil {
		return err
	}
	var bits uint64 // see maybe_protected() in c/classify.h
	for _, p := range ports {
		if p.Scope != 0 {
			bits |= 1 << (p.Port >> 8 & 63)
		}
	}
	if err := errors.Join(spec.Variables[shieldVarPorts].Set(ports), spec.Variables[shieldVarPortBits].Set(bits)); err != nil {
		return fmt.Errorf("set ports: %w", err)
	}
	return nil
}
