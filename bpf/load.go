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

// firstCapacity is how many entries each exact table of a first generation holds. Both take 2.7 MB, with their filters.
const firstCapacity = 1 << 16

// builder makes generations: it puts the options into the object, makes or opens the maps, and loads the programs.
type builder struct {
	opts    Options // MailboxPorts change, see Shield.SetMailboxPorts
	log     *slog.Logger
	jiffies *jiffyClock
	object  *ebpf.CollectionSpec
}

// spec returns a copy of the object with the options put in.
func (b *builder) spec() (*ebpf.CollectionSpec, error) {
	spec := b.object.Copy()
	for _, name := range []string{shieldMapCidrV4, shieldMapCidrV6} {
		spec.Maps[name].MaxEntries = uint32(b.opts.MaxCIDRs) + 1 // see tables.putCIDR
	}
	if err := setPorts(spec, b.opts); err != nil {
		return nil, err
	}
	if err := setExempt(spec, b.opts.Exempt); err != nil {
		return nil, err
	}
	if err := spec.Variables[shieldVarClock].Set(b.jiffies.constants()); err != nil {
		return nil, fmt.Errorf("set the clock: %w", err)
	}
	if err := setAdmission(spec, b.opts, b.jiffies.hz); err != nil {
		return nil, err
	}
	if err := setAnswers(spec, b.opts, b.jiffies.hz); err != nil {
		return nil, fmt.Errorf("set what blocked sources hear: %w", err)
	}
	return spec, nil
}

// load loads the program that is pinned under this name, onto the maps of a generation.
func (b *builder) load(pin string, g *generation) (*ebpf.Program, error) {
	name := objectNames[pin]
	spec, err := b.spec()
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
		// Kernels before 5.18 do not know the flag. On them an interface has either jumbo frames or XDP.
		b.log.Debug("loading without support for jumbo frames", "program", name, "err", err)
		prog.Flags &^= flagXDPFrags
		coll, err = ebpf.NewCollectionWithOptions(spec, opts)
	}
	if err != nil && b.opts.Flood && spec.Variables[shieldVarBacklogAt].Set(uint32(0)) == nil {
		b.log.Debug("loading without a look at the mail server's queue", "program", name, "err", err)
		coll, err = ebpf.NewCollectionWithOptions(spec, opts)
	}
	if err != nil {
		return nil, fmt.Errorf("load program %s: %w", name, err)
	}
	defer coll.Close()
	return coll.DetachProgram(name), nil
}

// program returns a program of a generation. It loads and pins the program when it is first needed.
func (b *builder) program(g *generation, pin string) (*ebpf.Program, error) {
	if prog := g.progs[pin]; prog != nil {
		return prog, nil
	}
	prog, err := b.load(pin, g)
	if err != nil {
		return nil, err
	}
	if err := replacePin(prog, g.pin(pin)); err != nil {
		prog.Close()
		return nil, err
	}
	g.progs[pin] = prog
	return prog, nil
}

// loadPinned loads the XDP program, and the others if an earlier process has needed them: `mxshieldctl on` must not
// find programs with old ports.
func (b *builder) loadPinned(g *generation) (err error) {
	for pin := range objectNames {
		if _, err := os.Lstat(g.pin(pin)); err != nil && pin != pinXDP {
			continue
		}
		if g.progs[pin], err = b.load(pin, g); err != nil {
			return err
		}
	}
	return nil
}

func (b *builder) newGeneration(n int) *generation {
	return &generation{n: n, dir: filepath.Join(b.opts.Pins, genName(n)), maps: map[string]*ebpf.Map{}, progs: programs{}}
}

// create makes a generation whose exact tables have room for so many entries. It uses the maps that are given, and
// makes the others. A given exact table keeps its seeds, which are in seeds; a new one draws its own.
func (b *builder) create(n, capacityV4, capacityV6 int, given map[string]*ebpf.Map, seeds *shieldStateValue) (_ *generation, err error) {
	spec, err := b.spec()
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
			return nil, fmt.Errorf("make map %s: %w", name, err)
		}
		g.maps[name] = m
	}
	if err := g.mapTables(); err != nil {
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

// open opens the pinned maps of a generation. It loads no program.
func (b *builder) open(n int) (_ *generation, err error) {
	spec, err := b.spec()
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
		m, err := openOrMake(g.pin(pinName(name)), name, spec.Maps[name])
		if err != nil {
			return nil, err
		}
		g.maps[name] = m
		if m.Type() == ebpf.LPMTrie && isPinned(name) && m.MaxEntries() != spec.Maps[name].MaxEntries {
			b.log.Warn("a pinned table has another size than configured; it is kept, with its blocks",
				"pin", g.pin(pinName(name)), "size", m.MaxEntries(), "configured", spec.Maps[name].MaxEntries, "hint", "to resize it: "+mendPins)
		}
	}
	if err := g.mapTables(); err != nil {
		return nil, err
	}
	if err := b.scanExact(g); err != nil {
		return nil, err
	}
	return g, nil
}

// scanExact checks the exact tables of an earlier process, and mends what a kill left in them.
func (b *builder) scanExact(g *generation) error {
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
			return hint(fmt.Errorf("open pinned map %s: it has %d lines and its filter %d words, and should have %d",
				g.pin(pinName(c.exact)), e, b, c.lines), mendPins)
		}
		c.table.seeds = c.seeds
		if mended := c.table.scan(); mended > 0 {
			b.log.Info("mended what a kill had left", "table", c.exact, "entries", mended)
		}
	}
	return nil
}

// successor makes the generation after old, with another exact table for one family: it has this capacity and new
// seeds, and holds all entries of the old one. All other tables are shared with old. The drops of the entries come
// later, by takeDrops.
func (b *builder) successor(old *generation, v4 bool, capacity int) (*generation, error) {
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
	g, err := b.create(old.n+1, c4, c6, given, old.state)
	if err != nil {
		return nil, err
	}
	st := g.state
	st.CidrsV4, st.CidrsV6, st.Clock, st.Skew = old.state.CidrsV4, old.state.CidrsV6, old.state.Clock, old.state.Skew
	st.Strangers = old.state.Strangers
	shared, was := g.exact(!v4), old.exact(!v4)
	shared.used, shared.stale = was.used, was.stale
	if err := g.exact(v4).fill(old.exact(v4)); err != nil {
		g.close(given)
		return nil, err
	}
	return g, nil
}

// replace puts g into the place of old: it loads and pins the programs, gives them to the links, and removes the old
// pins. After an error the old generation is in use as before.
func (b *builder) replace(old, g *generation) (err error) {
	for pin := range old.progs {
		if g.progs[pin], err = b.load(pin, g); err != nil {
			return err
		}
	}
	// If the pins were purged, Attach brings them back.
	if _, statErr := os.Lstat(old.pin(pinName(shieldMapState))); statErr == nil {
		if err := g.pinAll(); err != nil {
			return err
		}
	}
	if err := b.moveHooks(g); err != nil {
		back := b.moveHooks(old)
		if back == nil {
			back = removeGeneration(g.dir)
		}
		return errors.Join(err, back)
	}
	if err := removeGeneration(old.dir); err != nil {
		b.log.Warn("the pins of the old generation are left; the next start removes them", "err", err)
	}
	// `mxshieldctl on` may have attached the old program in the meantime.
	if err := b.moveHooks(g); err != nil {
		b.log.Warn("a link was left behind", "err", err)
	}
	return nil
}

// openOrMake opens a pinned map. It makes a new one if the map is never pinned. The table of seen sources is also made
// anew if it is missing or has another size: an older version had none, and the config may have changed.
func openOrMake(path, name string, want *ebpf.MapSpec) (*ebpf.Map, error) {
	if isPinned(name) {
		m, err := openMap(path, name, want)
		switch {
		case name != shieldMapSeen:
			if errors.Is(err, fs.ErrNotExist) {
				err = hint(fmt.Errorf("open pinned map %s: it is missing", path), mendPins)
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
		return nil, fmt.Errorf("make map %s: %w", name, err)
	}
	return m, nil
}

// openMap opens a pinned map and checks that it is what we make. The error for a missing pin is fs.ErrNotExist.
func openMap(path, name string, want *ebpf.MapSpec) (*ebpf.Map, error) {
	m, err := ebpf.LoadPinnedMap(path, nil)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return nil, fmt.Errorf("open pinned map %s: %w", path, err)
	}
	if err != nil {
		return nil, hint(fmt.Errorf("open pinned map %s: this is no map: %w", path, err), mendPins)
	}
	if diff := mapDifference(m, name, want); diff != "" {
		m.Close()
		return nil, hint(fmt.Errorf("open pinned map %s: made by another version or program: %s", path, diff), mendPins)
	}
	return m, nil
}

// mapDifference says how a pinned map differs from ours, "" if it can be used. The exact tables and CIDR tables may have
// any size.
func mapDifference(m *ebpf.Map, name string, want *ebpf.MapSpec) string {
	sized := slices.Contains([]string{shieldMapExactV4, shieldMapExactV6, shieldMapBloomV4, shieldMapBloomV6}, name)
	switch {
	case m.Type() != want.Type:
		return fmt.Sprintf("its type is %s, not %s", m.Type(), want.Type)
	case m.KeySize() != want.KeySize:
		return fmt.Sprintf("its keys have %d bytes, not %d", m.KeySize(), want.KeySize)
	case m.ValueSize() != want.ValueSize:
		return fmt.Sprintf("its values have %d bytes, not %d", m.ValueSize(), want.ValueSize)
	case m.Flags() != want.Flags:
		return fmt.Sprintf("its flags are %#x, not %#x", m.Flags(), want.Flags)
	case (m.Type() == ebpf.Array || m.Type() == ebpf.PerCPUArray) && !sized && m.MaxEntries() != want.MaxEntries:
		return fmt.Sprintf("it has %d entries, not %d", m.MaxEntries(), want.MaxEntries)
	}
	return ""
}
