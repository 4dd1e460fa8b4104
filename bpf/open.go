package bpf

import (
	"fmt"
	"sync/atomic"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
)

// Open loads the programs. It reuses the pinned tables, including the entries of an earlier process, or creates and
// pins new ones. It does not attach to any interface, but existing attachments are switched to the new programs.
func Open(opts Options) (_ *Shield, err error) {
	opts = opts.withDefaults()
	if err := opts.validate(); err != nil {
		return nil, fmt.Errorf("invalid filter options: %w", err)
	}
	if err := check64BitKernel(); err != nil {
		return nil, err
	}
	if err := checkCapabilities(); err != nil {
		return nil, err
	}
	if err := checkBPFFS(opts.Pins); err != nil {
		return nil, err
	}
	if err := rlimit.RemoveMemlock(); err != nil {
		// Raising the memlock limit requires CAP_SYS_RESOURCE. The limit matters only before Linux 5.11, because later
		// kernels charge BPF memory to the cgroup.
		opts.Log.Debug("cannot raise the memlock limit; continuing", "err", err)
	}

	s := &Shield{log: opts.Log}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if s.lockedPinDir, err = lockPins(opts.Pins, s.log); err != nil {
		return nil, err
	}
	object, err := loadShield()
	if err != nil {
		return nil, err
	}
	if s.jiffies, err = openClock(object.Programs[shieldProgMxshieldClock]); err != nil {
		return nil, explainEPERM(err)
	}
	s.builder = generationBuilder{opts: opts, log: s.log, jiffies: s.jiffies, elfSpec: object}
	s.tables = newBlockTables(opts, s.jiffies)
	s.interfaces = newInterfaceManager(opts, s.program)
	if err := s.openTables(); err != nil {
		return nil, explainEPERM(err)
	}
	return s, nil
}

// program returns the BPF program with the given pin name that uses the current maps. The caller must hold attachMu.
func (s *Shield) program(pin string) (*ebpf.Program, error) {
	return s.builder.program(s.tables.gen, pin)
}

// openTables opens the pinned BPF maps, or creates them on the first start. It then loads the programs and installs
// them on all interfaces that are already attached.
func (s *Shield) openTables() error {
	pins := s.builder.opts.Pins
	n, err := currentGeneration(pins)
	if err != nil {
		return err
	}
	var g *generation
	if n > 0 {
		g, err = s.builder.open(n)
	} else {
		c := min(initialCapacity, s.builder.opts.MaxExact)
		g, err = s.builder.create(1, c, c, nil, nil)
	}
	if err != nil {
		return err
	}
	s.tables.gen = g
	atomic.StoreUint64(&g.state.Strangers.Mx.Until, 0) // ends the previous agent's admission control
	atomic.StoreUint64(&g.state.Strangers.Submission.Until, 0)
	if err := s.tables.restore(); err != nil {
		return fmt.Errorf("restore blocks from pinned BPF maps: %w", err)
	}
	if s.admission, err = newAdmission(s.builder.opts, s.jiffies, g.maps); err != nil {
		return err
	}
	if err := s.builder.reloadPrograms(g); err != nil {
		return err
	}
	if n > 0 {
		err = g.replacePins()
	} else {
		err = g.pinAll()
	}
	if err != nil {
		return err
	}
	if err := s.builder.switchHooks(g); err != nil {
		return err
	}
	if err := detachResponder(pins); err != nil {
		return err
	}
	return removeOtherGenerations(pins, g.number)
}
