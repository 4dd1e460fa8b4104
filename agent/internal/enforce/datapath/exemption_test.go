package datapath_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// An exemptionFixture is a block table on a real filter with tiny CIDR tables. It is the table's Sink, and sends a SYN
// from each exempt address after every write.
type exemptionFixture struct {
	t       *testing.T
	random  *rand.Rand
	options bpf.Options
	send    func(frame []byte) error
	sink    datapath.Sink
	table   *block.Table

	configured []block.Never // exempt by the config
	saved      []block.Entry // what the state file holds
	exempt     []netip.Addr
	writesLeft int // writes until the agent is killed
	fullErrors int
}

func (f *exemptionFixture) Set(p netip.Prefix, scope uint8, until time.Time) error {
	return f.write(fmt.Sprintf("setting %s to scope %d", p, scope), func() error { return f.sink.Set(p, scope, until) })
}

func (f *exemptionFixture) Remove(p netip.Prefix) error {
	return f.write("removing "+p.String(), func() error { return f.sink.Remove(p) })
}

func (f *exemptionFixture) DropsAround(p netip.Prefix) bool { return f.sink.DropsAround(p) }

func (f *exemptionFixture) write(what string, change func() error) error {
	if f.writesLeft == 0 {
		return nil
	}
	f.writesLeft--

	err := change()
	if err != nil {
		f.fullErrors++
	}
	f.expectExemptPass(what)
	return err
}

func (f *exemptionFixture) expectExemptPass(after string) {
	before := f.counters()
	for _, a := range f.exempt {
		f.must(f.send(synFrame(a)))
	}
	agenttest.Eventually(f.t, "the filter has seen the packets", func() bool {
		return f.counters().Packets() >= before.Packets()+uint64(len(f.exempt))
	})

	if c := f.counters(); c[bpf.DropExact]+c[bpf.DropCIDR] > 0 {
		f.t.Fatalf("one of %v was dropped after %s, want all to pass", f.exempt, after)
	}
}

func (f *exemptionFixture) counters() bpf.Counters {
	c, err := f.sink.Counters()
	f.must(err)
	return c
}

func (f *exemptionFixture) must(err error) {
	if err != nil {
		f.t.Fatal(err)
	}
}

func synFrame(from netip.Addr) []byte {
	ethernet := []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 11: 1}
	tcp := []byte{0: 4, 3: 25, 12: 5 << 4, 13: 2, 19: 0}
	if from.Is4() {
		return slices.Concat(ethernet, []byte{0x08, 0x00, 0x45, 11: 6, 13: 0}, from.AsSlice(), make([]byte, 4), tcp)
	}
	return slices.Concat(ethernet, []byte{0x86, 0xdd, 0x60, 8: 6, 9: 64}, from.AsSlice(), make([]byte, 16), tcp)
}

func (f *exemptionFixture) stop() {
	if f.sink.Shield != nil {
		f.sink.Close()
	}
}

// start starts an agent from the saved state, in the order of the real one.
func (f *exemptionFixture) start() {
	f.stop()
	shield, err := bpf.Open(f.options)
	if err != nil {
		f.t.Fatal(err)
	}
	f.sink = datapath.Sink{Shield: shield}
	f.must(shield.Attach())

	f.writesLeft = 1 + f.random.IntN(1500)
	f.table = block.New(block.Options{Origin: "mx1", Sink: f})
	for _, e := range f.saved {
		_, _ = f.table.Load(e) // a later entry may have replaced it
	}
	_ = f.table.SetNever(f.configured, time.Now()) // here and below, a full table is expected
	f.resync(false)
}

func (f *exemptionFixture) resync(removeOrphans bool) {
	_, _ = f.table.ResyncEach(datapath.KernelRules(f.sink.Shield), time.Now(), removeOrphans)
}

func (f *exemptionFixture) randomAddr() netip.Addr {
	x, y := f.random.IntN(8), f.random.IntN(8)
	if f.random.IntN(2) == 0 {
		return netip.MustParseAddr(fmt.Sprintf("198.18.%d.%d", x, 32*y+1))
	}
	return netip.MustParseAddr(fmt.Sprintf("2001:db8:0:%x::%x", x, 32*y+1))
}

func (f *exemptionFixture) randomNetwork() netip.Prefix {
	a := f.randomAddr()
	lengths := []int{21, 23, 24, 26, 27, 30}
	if a.Is6() {
		lengths = []int{56, 62, 64, 64, 120, 123}
	}
	return netip.PrefixFrom(a, lengths[f.random.IntN(len(lengths))]).Masked()
}

// step makes one random change. Half of the blocks are not saved, as if the disk were full.
func (f *exemptionFixture) step() {
	now := time.Now()
	switch f.random.IntN(12) {
	case 0:
		f.resync(f.random.IntN(2) == 0)
	case 1:
		f.table.Expire(now) // retries failed writes
	case 2:
		f.allow(f.randomAddr())
	case 3, 4, 5:
		_, _ = f.table.Apply(block.Entry{Prefix: f.randomNetwork(), Kind: block.Clear, Cause: block.Manual}, now)
	default:
		entry := block.Entry{Prefix: f.randomNetwork(), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeMX}
		result, err := f.table.Apply(entry, now)
		if err == nil && f.random.IntN(2) == 0 {
			f.saved = append(f.saved, result.Entry)
		}
	}
}

func (f *exemptionFixture) allow(a netip.Addr) {
	if len(f.exempt) == 16 {
		return
	}

	entry := block.Entry{Prefix: netip.PrefixFrom(a, a.BitLen()), Kind: block.Allow, Cause: block.Manual}
	result, err := f.table.Apply(entry, time.Now())
	f.must(err)
	if f.writesLeft > 0 { // the command has succeeded
		f.saved = append(f.saved, result.Entry)
		f.exempt = append(f.exempt, a)
		f.expectExemptPass("allowing " + a.String())
	}
}

// No packet of an exempt address is dropped at any moment, whatever the mix of full tables, lost state, kills and
// resyncs.
func TestExemptAddressIsNeverDropped(t *testing.T) {
	agenttest.NewNetns(t)
	f := &exemptionFixture{t: t, random: rand.New(rand.NewPCG(seeds.ForTest(t), 0)), send: agenttest.Veth(t, "eth0")}
	agenttest.LinkUp(t, "eth0")
	f.options = bpf.Options{
		Pins:       agenttest.MountBPFFS(t) + "/pins",
		Interfaces: []string{"eth0"},
		MaxExact:   1024,
		MaxCIDRs:   12,
		Log:        slog.New(slog.DiscardHandler),
	}
	t.Cleanup(f.stop)

	for range 4 {
		a := f.randomAddr()
		f.configured = append(f.configured, block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: "own address"})
		f.exempt = append(f.exempt, a)
	}

	starts := 5
	if testenv.Long.IsMet() {
		starts = 15
	}
	for range starts {
		f.start()
		for f.writesLeft > 0 {
			f.step()
		}
		f.saved = slices.DeleteFunc(f.saved, func(e block.Entry) bool {
			return e.Kind == block.Block && f.random.IntN(2) == 0
		})
	}

	if f.fullErrors == 0 {
		t.Error("no write failed, want some to find a full table")
	}
}
