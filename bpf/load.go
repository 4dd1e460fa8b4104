package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// initialCapacity is the number of addresses that the IPv4 and the IPv6 hash table can each hold before they first
// grow. The two tables and their Bloom filters take 2.7 MB.
const initialCapacity = 1 << 16

// generationBuilder creates generations, which are sets of BPF maps together with the programs that use them. It
// applies the options to the ELF object, creates or opens the maps, and loads the programs.
type generationBuilder struct {
	// opts holds the options passed to Open. Shield.SetMailboxPorts can change its MailboxPorts field at run time.
	opts    Options
	log     *slog.Logger
	jiffies *jiffyClock
	elfSpec *ebpf.CollectionSpec
}

// configuredSpec returns a copy of the ELF object with the options applied.
func (b *generationBuilder) configuredSpec() (*ebpf.CollectionSpec, error) {
	spec := b.elfSpec.Copy()
	for _, name := range []string{shieldMapCidrV4, shieldMapCidrV6} {
		// Reserve one extra slot, because kernels before 6.13 cannot update an entry of a full LPM trie.
		spec.Maps[name].MaxEntries = uint32(b.opts.MaxCIDRs) + 1
	}
	if err := setPortConstants(spec, b.opts); err != nil {
		return nil, err
	}
	if err := setExemptConstants(spec, b.opts.Exempt); err != nil {
		return nil, err
	}
	if err := spec.Variables[shieldVarClock].Set(b.jiffies.constants()); err != nil {
		return nil, fmt.Errorf("set clock constants: %w", err)
	}
	if err := setAdmissionConstants(spec, b.opts, b.jiffies.hz); err != nil {
		return nil, err
	}
	if err := setResponderConstants(spec, b.opts, b.jiffies.hz); err != nil {
		return nil, fmt.Errorf("set reject message constants: %w", err)
	}
	return spec, nil
}

// loadProgram loads the BPF program with the given pin name into the kernel, using the maps in g.
func (b *generationBuilder) loadProgram(pin string, g *generation) (*ebpf.Program, error) {
	name := programNames[pin]
	spec, err := b.configuredSpec()
	if err != nil {
		return nil, err
	}
	for other := range spec.Programs {
		if other != name {
			delete(spec.Programs, other)
		}
	}
	for name, m := range g.maps {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}
	opts := ebpf.CollectionOptions{MapReplacements: g.maps}
	coll, err := ebpf.NewCollectionWithOptions(spec, opts)
	if prog := spec.Programs[name]; err != nil && prog.Flags&flagXDPFrags != 0 {
		// Kernels before 5.18 reject BPF_F_XDP_HAS_FRAGS. On them an interface cannot use both jumbo frames and XDP.
		b.log.Debug("loading BPF program without jumbo frame support", "program", name, "err", err)
		prog.Flags &^= flagXDPFrags
		coll, err = ebpf.NewCollectionWithOptions(spec, opts)
	}
	if err != nil && b.opts.Flood && spec.Variables[shieldVarBacklogAt].Set(uint32(0)) == nil {
		b.log.Debug("loading BPF program without the accept queue check", "program", name, "err", err)
		coll, err = ebpf.NewCollectionWithOptions(spec, opts)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot load BPF program %s: %w", name, err)
	}
	defer coll.Close()
	return coll.DetachProgram(name), nil
}

// program returns the BPF program with the given pin name that uses the maps in g. It loads and pins the program on
// first use.
func (b *generationBuilder) program(g *generation, pin string) (*ebpf.Program, error) {
	if prog := g.progs[pin]; prog != nil {
		return prog, nil
	}
	prog, err := b.loadProgram(pin, g)
	if err != nil {
		return nil, err
	}
	if err := replaceProgramPin(prog, g.pinPath(pin)); err != nil {
		prog.Close()
		return nil, err
	}
	g.progs[pin] = prog
	return prog, nil
}

// reloadPrograms loads the XDP program, and reloads each tc program that an earlier process pinned. This is needed
// because `mxshieldctl on` attaches the pinned programs, whose list of ports could otherwise be outdated.
func (b *generationBuilder) reloadPrograms(g *generation) (err error) {
	for pin := range programNames {
		if _, err := os.Lstat(g.pinPath(pin)); err != nil && pin != xdpProgramPin {
			continue
		}
		if g.progs[pin], err = b.loadProgram(pin, g); err != nil {
			return err
		}
	}
	return nil
}

func (b *generationBuilder) newGeneration(n int) *generation {
	return &generation{number: n, dir: filepath.Join(b.opts.Pins, generationDirName(n)), maps: map[string]*ebpf.Map{}, progs: programs{}}
}

// create builds the set of BPF maps for generation number n, with the given capacities for the IPv4 and IPv6 hash
// tables. Maps that the caller passes in are reused, and missing maps are created. A reused table keeps its hash seeds,
// which the caller also passes in, and a new table gets random seeds.
func (b *generationBuilder) create(n, capacityV4, capacityV6 int, given map[string]*ebpf.Map, seeds *shieldStateValue) (_ *generation, err error) {
	spec, err := b.configuredSpec()
	if err != nil {
		return nil, err
	}
	lines4, lines6 := uint32(linesFor(capacityV4, slotsV4)), uint32(linesFor(capacityV6, slotsV6))
	for name, lines := range map[string]uint32{
		shieldMapExactV4: lines4, shieldMapBloomV4: lines4, shieldMapExactV6: lines6, shieldMapBloomV6: lines6,
	} {
		spec.Maps[name].MaxEntries = lines
	}
	g := b.newGeneration(n)
	maps.Copy(g.maps, given)
	defer func() {
		if err != nil {
			g.close(given)
		}
	}()
	for _, name := range mapNames {
		if g.maps[name] != nil {
			continue
		}
		m, err := ebpf.NewMap(spec.Maps[name])
		if err != nil {
			return nil, fmt.Errorf("cannot create BPF map %s: %w", name, err)
		}
		g.maps[name] = m
	}
	if err := g.mmapTables(); err != nil {
		return nil, err
	}
	st := g.state
	st.V4, st.V6 = newSeeds(), newSeeds()
	if given[shieldMapExactV4] != nil {
		st.V4 = seeds.V4
	}
	if given[shieldMapExactV6] != nil {
		st.V6 = seeds.V6
	}
	st.LinesV4, st.LinesV6 = g.maps[shieldMapExactV4].MaxEntries(), g.maps[shieldMapExactV6].MaxEntries()
	g.v4.seeds, g.v6.seeds = st.V4, st.V6
	return g, nil
}

// open opens the maps that are pinned in the directory gen-N, where N is n, without loading any program.
func (b *generationBuilder) open(n int) (_ *generation, err error) {
	spec, err := b.configuredSpec()
	if err != nil {
		return nil, err
	}
	g := b.newGeneration(n)
	defer func() {
		if err != nil {
			g.close(nil)
		}
	}()
	for _, name := range mapNames {
		m, err := openOrCreateMap(g.pinPath(pinName(name)), name, spec.Maps[name])
		if err != nil {
			return nil, err
		}
		g.maps[name] = m
		if m.Type() == ebpf.LPMTrie && isPinned(name) && m.MaxEntries() != spec.Maps[name].MaxEntries {
			b.log.Warn("pinned BPF map differs from the configured size; keeping the map and its blocks",
				"pin", g.pinPath(pinName(name)), "size", m.MaxEntries(), "configured", spec.Maps[name].MaxEntries, "hint", "to resize the map, "+resetPinsHint)
		}
	}
	if err := g.mmapTables(); err != nil {
		return nil, err
	}
	if err := b.repairExactTables(g); err != nil {
		return nil, err
	}
	return g, nil
}

// repairExactTables validates the exact-match hash tables that an earlier process pinned, and repairs them if that
// process was killed during a write.
func (b *generationBuilder) repairExactTables(g *generation) error {
	for _, c := range []struct {
		table        *exactTable
		seeds        shieldSeeds
		lines        uint32
		exact, bloom string
	}{
		{g.v4, g.state.V4, g.state.LinesV4, shieldMapExactV4, shieldMapBloomV4},
		{g.v6, g.state.V6, g.state.LinesV6, shieldMapExactV6, shieldMapBloomV6},
	} {
		if e, b := g.maps[c.exact].MaxEntries(), g.maps[c.bloom].MaxEntries(); e != c.lines || b != c.lines {
			return withHint(fmt.Errorf("open pinned map %s: has %d buckets and %d Bloom filter words, want %d of each",
				g.pinPath(pinName(c.exact)), e, b, c.lines), resetPinsHint)
		}
		c.table.seeds = c.seeds
		if repaired := c.table.recountAndRepair(); repaired > 0 {
			b.log.Info("repaired BPF map after an unclean shutdown", "table", c.exact, "entries", repaired)
		}
	}
	return nil
}

// nextGeneration creates the set of BPF maps that replaces the old set. The exact-match table of one address family is
// replaced by a copy with the given capacity and new hash seeds. All other tables are shared by both sets. The drop
// counters are copied later, by mergeDrops.
func (b *generationBuilder) nextGeneration(old *generation, v4 bool, capacity int) (*generation, error) {
	given := maps.Clone(old.maps)
	delete(given, shieldMapState)
	c4, c6 := old.v4.capacity(), old.v6.capacity()
	if v4 {
		delete(given, shieldMapExactV4)
		delete(given, shieldMapBloomV4)
		c4 = capacity
	} else {
		delete(given, shieldMapExactV6)
		delete(given, shieldMapBloomV6)
		c6 = capacity
	}
	g, err := b.create(old.number+1, c4, c6, given, old.state)
	if err != nil {
		return nil, err
	}
	st := g.state
	st.CidrsV4, st.CidrsV6, st.Clock, st.Skew = old.state.CidrsV4, old.state.CidrsV6, old.state.Clock, old.state.Skew
	st.Strangers = old.state.Strangers
	shared, was := g.exactTableFor(!v4), old.exactTableFor(!v4)
	shared.entryCount, shared.deletedSinceRebuild = was.entryCount, was.deletedSinceRebuild
	if err := g.exactTableFor(v4).copyFrom(old.exactTableFor(v4)); err != nil {
		g.close(given)
		return nil, err
	}
	return g, nil
}

// switchGeneration makes g the active generation: it loads and pins g's programs, installs them on the interfaces, and
// removes the pins of the old generation. After an error, the old generation remains in use.
func (b *generationBuilder) switchGeneration(old, g *generation) (err error) {
	for pin := range old.progs {
		if g.progs[pin], err = b.loadProgram(pin, g); err != nil {
			return err
		}
	}
	// If `mxshieldctl off --purge` has removed the pins, do not pin the new generation. The next Attach does that.
	if _, statErr := os.Lstat(old.pinPath(pinName(shieldMapState))); statErr == nil {
		if err := g.pinAll(); err != nil {
			return err
		}
	}
	if err := b.switchHooks(g); err != nil {
		back := b.switchHooks(old)
		if back == nil {
			back = removeGeneration(g.dir)
		}
		return errors.Join(err, back)
	}
	if err := removeGeneration(old.dir); err != nil {
		b.log.Warn("cannot remove old BPF pins; they will be removed at the next start", "err", err)
	}
	// Switch the interfaces to the new programs a second time, because `mxshieldctl on` may have attached an old
	// program before its pin was removed.
	if err := b.switchHooks(g); err != nil {
		b.log.Warn("cannot switch an interface to the new BPF program", "err", err)
	}
	return nil
}

// openOrCreateMap opens a pinned map, or creates the map if it is of a kind that is never pinned. The map of recently
// seen sources is also recreated if it is missing, as in older versions, or if a config change has altered its size.
func openOrCreateMap(path, name string, want *ebpf.MapSpec) (*ebpf.Map, error) {
	if isPinned(name) {
		m, err := openMap(path, name, want)
		switch {
		case name != shieldMapSeen:
			if errors.Is(err, fs.ErrNotExist) {
				err = withHint(fmt.Errorf("open pinned map %s: pin is missing", path), resetPinsHint)
			}
			return m, err
		case err == nil && m.MaxEntries() == want.MaxEntries:
			return m, nil
		case err == nil:
			m.Close()
		case errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES):
			return nil, err
		}
	}
	m, err := ebpf.NewMap(want)
	if err != nil {
		return nil, fmt.Errorf("cannot create BPF map %s: %w", name, err)
	}
	return m, nil
}

// openMap opens a pinned map and checks that it matches the given spec. It returns fs.ErrNotExist if the pin is
// missing.
func openMap(path, name string, want *ebpf.MapSpec) (*ebpf.Map, error) {
	m, err := ebpf.LoadPinnedMap(path, nil)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return nil, fmt.Errorf("open pinned map %s: %w", path, err)
	}
	if err != nil {
		return nil, withHint(fmt.Errorf("open pinned map %s: not a BPF map: %w", path, err), resetPinsHint)
	}
	if diff := describeMapMismatch(m, name, want); diff != "" {
		m.Close()
		return nil, withHint(fmt.Errorf("open pinned map %s: created by another version or other software: %s", path, diff), resetPinsHint)
	}
	return m, nil
}

// describeMapMismatch describes how a pinned map differs from the given spec, or returns "" if the map is usable. The
// exact-match tables and the CIDR tables may have any size.
func describeMapMismatch(m *ebpf.Map, name string, want *ebpf.MapSpec) string {
	sized := slices.Contains([]string{shieldMapExactV4, shieldMapExactV6, shieldMapBloomV4, shieldMapBloomV6}, name)
	switch {
	case m.Type() != want.Type:
		return fmt.Sprintf("type is %s, want %s", m.Type(), want.Type)
	case m.KeySize() != want.KeySize:
		return fmt.Sprintf("key size is %d, want %d", m.KeySize(), want.KeySize)
	case m.ValueSize() != want.ValueSize:
		return fmt.Sprintf("value size is %d, want %d", m.ValueSize(), want.ValueSize)
	case m.Flags() != want.Flags:
		return fmt.Sprintf("flags are %#x, want %#x", m.Flags(), want.Flags)
	case (m.Type() == ebpf.Array || m.Type() == ebpf.PerCPUArray) && !sized && m.MaxEntries() != want.MaxEntries:
		return fmt.Sprintf("capacity is %d, want %d", m.MaxEntries(), want.MaxEntries)
	}
	return ""
}
