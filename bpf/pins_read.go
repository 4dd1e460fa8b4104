package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Pinned is what the kernel drops while no agent answers. The agent is the single writer of the tables, and it may only hang, so a
// Pinned writes next to nothing: it ends entries, by compare-and-swap, and it makes holes in CIDRs. It is not for concurrent use.
type Pinned struct {
	pins    string
	jiffies *jiffyClock
	// all are the pinned generations. An agent that was killed while it changed them has left two, which say the same.
	all []*pinnedTables
}

// pinnedTables are the tables of a generation.
type pinnedTables struct {
	maps   map[string]*ebpf.Map
	mapped [][]byte
	state  *shieldStateValue
	v4, v6 *exactTable
	cidrs  map[netip.Prefix]struct{}
}

// OpenPinned opens the tables that an agent has pinned. The error is fs.ErrNotExist if there are none, and ErrPermission for those who
// may not see them.
func OpenPinned(pins string) (_ *Pinned, err error) {
	p := &Pinned{pins: pinDir(pins)}
	if _, err := os.Lstat(p.pins); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("open the pinned tables: %w", err)
	}
	if err := checkCapabilities(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.Close()
			err = notPermitted(err)
		}
	}()
	object, err := loadShield()
	if err != nil {
		return nil, err
	}
	all, err := generations(p.pins)
	if err != nil {
		return nil, err
	}
	for _, n := range all {
		dir := filepath.Join(p.pins, genName(n))
		if _, err := os.Lstat(filepath.Join(dir, pinName(shieldMapState))); errors.Is(err, fs.ErrNotExist) {
			continue // half removed: this pin goes first
		}
		t := &pinnedTables{maps: map[string]*ebpf.Map{}, cidrs: map[netip.Prefix]struct{}{}}
		p.all = append(p.all, t)
		if err := t.open(dir, object); err != nil {
			return nil, err
		}
	}
	if len(p.all) == 0 {
		return nil, fmt.Errorf("open the pinned tables in %s: %w", p.pins, fs.ErrNotExist)
	}
	p.jiffies, err = openClock(object.Programs[shieldProgMxshieldClock])
	return p, err
}

// Close lets go of the tables.
func (p *Pinned) Close() {
	for _, t := range p.all {
		for _, mem := range t.mapped {
			_ = unix.Munmap(mem)
		}
		for _, m := range t.maps {
			m.Close()
		}
	}
	if p.all = nil; p.jiffies != nil {
		p.jiffies.prog.Close()
	}
}

func (t *pinnedTables) open(dir string, object *ebpf.CollectionSpec) error {
	for _, name := range []string{shieldMapExactV4, shieldMapExactV6, shieldMapBloomV4, shieldMapBloomV6, shieldMapCidrV4, shieldMapCidrV6, shieldMapState} {
		m, err := openMap(filepath.Join(dir, pinName(name)), name, object.Maps[name])
		if err != nil {
			return err
		}
		t.maps[name] = m
	}
	state, _, err := t.memory(shieldMapState)
	if err != nil {
		return err
	}
	t.state = (*shieldStateValue)(state)
	t.v4, t.v6 = &exactTable{seeds: t.state.V4}, &exactTable{seeds: t.state.V6}
	lines, n, err := t.memory(shieldMapExactV4)
	if err != nil {
		return err
	}
	t.v4.v4 = unsafe.Slice((*shieldLineV4)(lines), n)
	if lines, n, err = t.memory(shieldMapExactV6); err != nil {
		return err
	}
	t.v6.v6 = unsafe.Slice((*shieldLineV6)(lines), n)
	for name, x := range map[string]*exactTable{shieldMapBloomV4: t.v4, shieldMapBloomV6: t.v6} {
		words, n, err := t.memory(name)
		if err != nil {
			return err
		}
		if x.bloom = unsafe.Slice((*uint64)(words), n); n != len(x.v4)+len(x.v6) {
			return hint(fmt.Errorf("open pinned map %s: it has another size than its table", name), mendPins)
		}
	}
	return t.readCIDRs()
}

// memory maps an array map into this process. n is how many values it has.
func (t *pinnedTables) memory(name string) (at unsafe.Pointer, n int, err error) {
	m := t.maps[name]
	n = int(m.MaxEntries())
	page := os.Getpagesize()
	mem, err := unix.Mmap(m.FD(), 0, (n*int(m.ValueSize())+page-1)/page*page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, 0, fmt.Errorf("map the memory of %s: %w", name, err)
	}
	t.mapped = append(t.mapped, mem)
	return unsafe.Pointer(&mem[0]), n, nil
}

func (t *pinnedTables) readCIDRs() error {
	var v shieldCidrValue
	var k4 shieldCidrV4Key
	v4 := t.maps[shieldMapCidrV4].Iterate()
	for v4.Next(&k4, &v) {
		t.cidrs[cidrV4Prefix(k4)] = struct{}{}
	}
	var k6 shieldCidrV6Key
	v6 := t.maps[shieldMapCidrV6].Iterate()
	for v6.Next(&k6, &v) {
		t.cidrs[cidrV6Prefix(k6)] = struct{}{}
	}
	if err := errors.Join(v4.Err(), v6.Err()); err != nil {
		return fmt.Errorf("read the pinned CIDRs: %w", err)
	}
	return nil
}

// Attachments says where the programs sit. Nothing is dropped if that is nowhere.
func (p *Pinned) Attachments() ([]Attachment, error) { return Attachments(p.pins) }

// Each calls f with every rule, ended ones included, until f returns false.
func (p *Pinned) Each(f func(Rule) bool) error {
	t := p.all[len(p.all)-1]
	on := true
	for _, x := range []struct {
		table  *exactTable
		prefix func(uint64) netip.Prefix
	}{{t.v4, func(k uint64) netip.Prefix { return exactV4Prefix(uint32(k)) }}, {t.v6, exactV6Prefix}} {
		x.table.each(func(line, slot int, key uint64, word uint32) {
			on = on && f(p.rule(t, x.prefix(key), word, uint64(atomic.LoadUint32(x.table.drops(line, slot)))))
		})
	}
	for prefix := range t.cidrs {
		v, found, err := t.cidr(prefix)
		if err != nil {
			return err
		}
		if on = on && (!found || f(p.rule(t, prefix, v.Until, v.Drops))); !on {
			return nil
		}
	}
	return nil
}

func (p *Pinned) rule(t *pinnedTables, prefix netip.Prefix, word uint32, drops uint64) Rule {
	return Rule{Prefix: prefix, Scope: uint8(word) & ScopeAll, Until: p.jiffies.toWall(word>>timeShift, atomic.LoadInt64(&t.state.Clock)), Drops: drops}
}

// Lookup returns the rule of exactly this prefix, if there is one.
func (p *Pinned) Lookup(prefix netip.Prefix) (r Rule, found bool, err error) {
	if err := checkPrefix(prefix); err != nil {
		return r, false, fmt.Errorf("look up: %w", err)
	}
	t := p.all[len(p.all)-1]
	if isExactSize(prefix) {
		x, key := t.exact(prefix)
		if line, slot, ok := x.find(key); ok {
			_, word := x.get(line, slot)
			return p.rule(t, prefix, word, uint64(atomic.LoadUint32(x.drops(line, slot)))), true, nil
		}
	}
	v, found, err := t.cidr(prefix)
	return p.rule(t, prefix, v.Until, v.Drops), found, err
}

// exact is the exact table for a prefix of its size, and the key there.
func (t *pinnedTables) exact(p netip.Prefix) (*exactTable, uint64) {
	if p.Addr().Is4() {
		a := p.Addr().As4()
		return t.v4, uint64(binary.NativeEndian.Uint32(a[:]))
	}
	a := p.Addr().As16()
	return t.v6, binary.NativeEndian.Uint64(a[:8])
}

// trie is the table for CIDRs of a family, and the key of a prefix there.
func (t *pinnedTables) trie(p netip.Prefix) (*ebpf.Map, any) {
	if p.Addr().Is4() {
		a := p.Addr().As4()
		return t.maps[shieldMapCidrV4], &shieldCidrV4Key{Bits: uint32(p.Bits()), Addr: binary.NativeEndian.Uint32(a[:])}
	}
	k, a := &shieldCidrV6Key{Bits: uint32(p.Bits())}, p.Addr().As16()
	for i := range k.Addr {
		k.Addr[i] = binary.NativeEndian.Uint32(a[4*i:])
	}
	return t.maps[shieldMapCidrV6], k
}

// cidr reads an entry of a trie, which would answer with a wider one if this is not there.
func (t *pinnedTables) cidr(p netip.Prefix) (v shieldCidrValue, found bool, err error) {
	if _, found = t.cidrs[p]; !found {
		return v, false, nil
	}
	m, key := t.trie(p)
	if err := m.Lookup(key, &v); err != nil {
		return v, false, fmt.Errorf("read %s in the kernel: %w", p, err)
	}
	return v, true, nil
}

// End has the entry of exactly this prefix end now. That there is none is no error.
func (p *Pinned) End(prefix netip.Prefix) error {
	if err := checkPrefix(prefix); err != nil {
		return fmt.Errorf("end: %w", err)
	}
	j, _, err := p.jiffies.read()
	if err != nil {
		return err
	}
	for _, t := range p.all {
		now := uint32((j-bootJiffies(p.jiffies.hz))>>p.jiffies.shift + t.state.Skew) // the programs' time; see c/clock.h
		if isExactSize(prefix) {
			x, key := t.exact(prefix)
			x.end(key, now)
		}
		v, found, err := t.cidr(prefix)
		if err != nil {
			return err
		}
		if found && v.Until>>timeShift > now {
			v.Until = now<<timeShift | v.Until&(1<<timeShift-1)
			if err := t.put(prefix, &v); err != nil {
				return err
			}
		}
	}
	return nil
}

// Pass lets the addresses of a prefix pass until until, although something wider is dropped. The bad case: an IPv6 prefix longer than
// /64 whose /64 is dropped. A hole in it takes the agent, so all of the /64 passes.
func (p *Pinned) Pass(prefix netip.Prefix, until time.Time) error {
	if err := p.End(prefix); err != nil {
		return err
	}
	if isLonger(prefix) {
		if err := p.End(net64(prefix)); err != nil {
			return err
		}
	}
	for _, t := range p.all {
		for wide := range t.cidrs {
			if wide.Bits() < prefix.Bits() && wide.Contains(prefix.Addr()) {
				hole := shieldCidrValue{Until: p.jiffies.toUnits(until, atomic.LoadInt64(&t.state.Clock)) << timeShift}
				if err := t.put(prefix, &hole); err != nil {
					return err
				}
				break
			}
		}
	}
	return nil
}

func (t *pinnedTables) put(p netip.Prefix, v *shieldCidrValue) error {
	m, key := t.trie(p)
	if err := m.Put(key, v); err != nil {
		return hint(fmt.Errorf("change %s in the kernel: %w", p, err), "`mxshieldctl off` stops all dropping")
	}
	t.cidrs[p] = struct{}{}
	return nil
}

// end has every copy of a key end at a time that has come. It is for those who are not the writer, which may be in the middle of
// a change: a slot that is given away meanwhile stays as it is. The bad case, in IPv6 alone: it gets another key with the same end
// and scope between the two loads, and that one ends too.
func (t *exactTable) end(key uint64, now uint32) {
	at := t.placeOf(key)
	for _, line := range []int{at.first, at.second} {
		for slot := range t.slots() {
			for {
				k, word := t.get(line, slot)
				if k != key || word == 0 || word>>timeShift <= now || t.swap(line, slot, key, word, now<<timeShift|word&(1<<timeShift-1)) {
					break
				}
			}
		}
	}
}

// swap writes a slot if it still is as it was.
func (t *exactTable) swap(line, slot int, key uint64, was, word uint32) bool {
	if t.v6 != nil {
		return atomic.CompareAndSwapUint32(&t.v6[line].Until[slot], was, word)
	}
	return atomic.CompareAndSwapUint64(&t.v4[line].Slot[slot], uint64(was)<<32|key, uint64(word)<<32|key)
}
