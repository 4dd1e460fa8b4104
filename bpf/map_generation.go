package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// A generation is a set of tables together with the programs that use them. There is one, and a second one for a moment
// while the tables change: an exact table can neither grow nor get other seeds in place. The new generation is built
// while the old one goes on dropping. It is filled, it is pinned, and then each link gets its program. What does not
// change (the CIDRs, the counters, the other exact table) is the same map in both.
//
// Nothing is written to the tables meanwhile, so both generations say the same. A process may be killed at any moment: it
// leaves two generations at most, and either is right. These rules make it so:
//
//   - A directory is called gen-N only when all its pins are there.
//   - The next start goes on with the newest generation that a link runs on, or with the newest if there is no link. It
//     gives the program of that generation to all links, and removes the other generation.
//   - The maps of a link's program tell the generation. The program itself does not: a start with other ports loads a new
//     program onto the same tables.
type generation struct {
	n     int    // of gen-N
	dir   string // its pins
	maps  map[string]*ebpf.Map
	progs programs // those that were needed so far; there is always pinXDP

	// Memory of the maps, which the programs read at the same time.
	v4, v6 *exactTable
	near   []uint64
	state  *shieldStateValue
	mapped [][]byte
}

const genPrefix = "gen-"

// step is called between any two changes of pins and links. Tests kill the process there.
var step = func() {}

// mapNames are the maps of the object, without .rodata.
var mapNames = []string{
	shieldMapExactV4, shieldMapExactV6, shieldMapBloomV4, shieldMapBloomV6, shieldMapCidrV4, shieldMapCidrV6,
	shieldMapCidrNear, shieldMapState, shieldMapCounters,
	shieldMapAdmission, shieldMapAllowed, shieldMapBuckets, shieldMapSeen, shieldMapFirsts, shieldMapSamples, shieldMapSamplesLost,
	shieldMapKnownSenders, shieldMapUnlucky, shieldMapAnswering, shieldMapVisits, shieldMapKnocks, shieldMapWaits,
}

// notPinned are the maps that each process makes anew: what they hold is worth nothing to the next one.
var notPinned = []string{
	shieldMapAdmission, shieldMapAllowed, shieldMapBuckets, shieldMapFirsts, shieldMapSamples, shieldMapSamplesLost,
	shieldMapKnownSenders, shieldMapUnlucky, shieldMapAnswering, shieldMapVisits, shieldMapKnocks, shieldMapWaits,
}

func isPinned(mapName string) bool { return !slices.Contains(notPinned, mapName) }

func genName(n int) string { return genPrefix + strconv.Itoa(n) }

// genNumber returns the N of gen-N; false if the name is another one.
func genNumber(name string) (int, bool) {
	digits, ok := strings.CutPrefix(name, genPrefix)
	n, err := strconv.Atoi(digits)
	return n, ok && err == nil && n > 0 && genName(n) == name
}

// generations returns the numbers of the pinned generations, sorted.
func generations(pins string) ([]int, error) {
	entries, err := os.ReadDir(pins)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read pin directory: %w", err)
	}
	var all []int
	for _, e := range entries {
		if n, ok := genNumber(e.Name()); ok {
			all = append(all, n)
		}
	}
	slices.Sort(all)
	return all, nil
}

// currentGeneration returns the number of the generation to go on with, 0 if none is pinned.
func currentGeneration(pins string) (int, error) {
	all, err := generations(pins)
	if err != nil || len(all) == 0 {
		return 0, err
	}
	newest := all[len(all)-1]
	if len(all) == 1 {
		return newest, nil
	}
	links, err := linksByState(pins)
	if err != nil {
		return 0, err
	}
	for _, n := range slices.Backward(all) {
		if links[stateID(filepath.Join(pins, genName(n)))] > 0 {
			return n, nil
		}
	}
	return newest, nil
}

// stateID returns the id of the state map that is pinned in dir. It is 0 if there is none: no map has that id.
func stateID(dir string) ebpf.MapID {
	m, err := ebpf.LoadPinnedMap(filepath.Join(dir, pinName(shieldMapState)), nil)
	if err != nil {
		return 0
	}
	defer m.Close()
	id, err := mapID(m)
	if err != nil {
		return 0
	}
	return id
}

// removeGenerations removes the pins of all generations but one.
func removeGenerations(pins string, keep int) error {
	all, err := generations(pins)
	if err != nil {
		return err
	}
	for _, n := range all {
		if n == keep {
			continue
		}
		if err := removeGeneration(filepath.Join(pins, genName(n))); err != nil {
			return err
		}
	}
	return nil
}

// removeGeneration removes the pins of a generation, and their directory, whatever that is called. Pins that are not ours
// stay, and so does the directory then.
func removeGeneration(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove generation: %w", err)
	}
	// The state map goes first. Without it nobody takes the rest for a whole generation.
	slices.SortFunc(entries, func(a, b os.DirEntry) int {
		if a.Name() == pinName(shieldMapState) {
			return -1
		}
		return strings.Compare(a.Name(), b.Name())
	})
	left := false
	for _, e := range entries {
		if !isGenPin(e.Name()) {
			left = true
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
			return fmt.Errorf("remove generation: %w", err)
		}
		step()
	}
	if left {
		return nil
	}
	if err := os.Remove(dir); err != nil {
		return fmt.Errorf("remove generation: %w", err)
	}
	return nil
}

// isGenPin says whether mxshield gives this name to a pin of a generation.
func isGenPin(name string) bool {
	name = strings.TrimPrefix(name, newPrefix)
	return objectNames[name] != "" || slices.ContainsFunc(mapNames, func(m string) bool { return isPinned(m) && pinName(m) == name })
}

// pin returns the path of a pin.
func (g *generation) pin(name string) string { return filepath.Join(g.dir, name) }

// pinAll pins a complete generation: first under another name, which then becomes gen-N in one step.
func (g *generation) pinAll() (err error) {
	tmp := filepath.Join(filepath.Dir(g.dir), newPrefix+genName(g.n))
	if err := errors.Join(removeGeneration(tmp), removeGeneration(g.dir)); err != nil {
		return err
	}
	if err := os.Mkdir(tmp, 0o700); err != nil {
		return fmt.Errorf("pin generation: %w", err)
	}
	defer func() {
		if err != nil {
			_ = removeGeneration(tmp)
		}
	}()
	step()
	for name, m := range g.maps {
		if !isPinned(name) {
			continue
		}
		if err := pinMap(m, filepath.Join(tmp, pinName(name))); err != nil {
			return err
		}
		step()
	}
	for pin, prog := range g.progs {
		if err := replacePin(prog, filepath.Join(tmp, pin)); err != nil {
			return err
		}
		step()
	}
	if err := os.Rename(tmp, g.dir); err != nil {
		return fmt.Errorf("pin generation: %w", err)
	}
	step()
	return nil
}

// replacePins pins what this process has made anew for a pinned generation.
func (g *generation) replacePins() error {
	err := replaceMapPin(g.maps[shieldMapSeen], g.pin(pinName(shieldMapSeen)))
	for pin, prog := range g.progs {
		err = errors.Join(err, replacePin(prog, g.pin(pin)))
	}
	return err
}

// pinMissing pins again what is not pinned any more: somebody may have purged the pins while the agent runs.
func (g *generation) pinMissing() error {
	if err := os.MkdirAll(filepath.Dir(g.dir), 0o700); err != nil {
		return fmt.Errorf("make pin directory: %w", err)
	}
	isMissing := func(path string) bool {
		_, err := os.Lstat(path)
		return errors.Is(err, fs.ErrNotExist)
	}
	if isMissing(g.dir) {
		return g.pinAll()
	}
	for name, m := range g.maps {
		if path := g.pin(pinName(name)); isPinned(name) && isMissing(path) {
			if err := pinMap(m, path); err != nil {
				return err
			}
		}
	}
	for pin, prog := range g.progs {
		if path := g.pin(pin); isMissing(path) {
			if err := replacePin(prog, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// exact returns one of the two exact tables.
func (g *generation) exact(v4 bool) *exactTable {
	if v4 {
		return g.v4
	}
	return g.v6
}

// mapMemory maps an array map into this process. The programs see every store at once.
func mapMemory(m *ebpf.Map, name string) ([]byte, error) {
	size := int(m.MaxEntries()) * int(m.ValueSize())
	page := os.Getpagesize()
	mem, err := unix.Mmap(m.FD(), 0, (size+page-1)/page*page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the memory of %s: %w", name, err)
	}
	return mem, nil
}

// mapTables maps the tables that are written as memory.
func (g *generation) mapTables() error {
	at := map[string]unsafe.Pointer{}
	for _, name := range []string{shieldMapState, shieldMapCidrNear, shieldMapExactV4, shieldMapExactV6, shieldMapBloomV4, shieldMapBloomV6} {
		mem, err := mapMemory(g.maps[name], name)
		if err != nil {
			return err
		}
		g.mapped = append(g.mapped, mem)
		at[name] = unsafe.Pointer(&mem[0])
	}
	g.state = (*shieldStateValue)(at[shieldMapState])
	g.near = unsafe.Slice((*uint64)(at[shieldMapCidrNear]), g.maps[shieldMapCidrNear].MaxEntries())
	lines4, lines6 := g.maps[shieldMapExactV4].MaxEntries(), g.maps[shieldMapExactV6].MaxEntries()
	g.v4 = &exactTable{
		v4:    unsafe.Slice((*shieldLineV4)(at[shieldMapExactV4]), lines4),
		bloom: unsafe.Slice((*uint64)(at[shieldMapBloomV4]), lines4),
		moves: &g.state.Moves,
	}
	g.v6 = &exactTable{
		v6:    unsafe.Slice((*shieldLineV6)(at[shieldMapExactV6]), lines6),
		bloom: unsafe.Slice((*uint64)(at[shieldMapBloomV6]), lines6),
		moves: &g.state.Moves,
	}
	return nil
}

// close gives back the memory, the programs and the maps. Maps that are also in keep stay open.
func (g *generation) close(keep map[string]*ebpf.Map) {
	if g == nil {
		return
	}
	for _, mem := range g.mapped {
		_ = unix.Munmap(mem)
	}
	g.mapped, g.v4, g.v6, g.near, g.state = nil, nil, nil, nil, nil
	g.progs.close()
	for name, m := range g.maps {
		if keep[name] != m {
			m.Close()
		}
	}
}
