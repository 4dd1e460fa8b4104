package integration_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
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

// write applies a change to the filter and checks the exempt addresses. After the simulated kill, it does nothing.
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

// expectExemptPass sends a SYN from each exempt address, and checks that the filter has dropped none.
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

// synFrame returns a SYN to port 25. It has only the header fields that the filter reads.
func synFrame(from netip.Addr) []byte {
	macs := []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1}

	tcp := make([]byte, 20)
	tcp[0] = 4       // source port 1024
	tcp[3] = 25      // destination port
	tcp[12] = 5 << 4 // header length
	tcp[13] = 0x02   // SYN

	if from.Is4() {
		ip := make([]byte, 20)
		ip[0] = 0x45 // version and header length
		ip[9] = 6    // TCP
		copy(ip[12:], from.AsSlice())
		return slices.Concat(macs, []byte{0x08, 0x00}, ip, tcp)
	}

	ip := make([]byte, 40)
	ip[0] = 0x60 // version
	ip[6] = 6    // TCP
	ip[7] = 64   // hop limit
	copy(ip[8:], from.AsSlice())
	return slices.Concat(macs, []byte{0x86, 0xdd}, ip, tcp)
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
	f.resync(keepOrphans)
}

// keepOrphans makes resync leave the kernel rules that the table does not have.
const keepOrphans = false

func (f *exemptionFixture) resync(removeOrphans bool) {
	_, _ = f.table.ResyncEach(datapath.KernelRules(f.sink.Shield), time.Now(), removeOrphans)
}

// randomAddr returns one of 64 addresses of either family. They are so close together that networks often overlap.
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

// allow allowlists an address, unless enough addresses are exempt already.
func (f *exemptionFixture) allow(a netip.Addr) {
	const maxExempt = 16
	if len(f.exempt) == maxExempt {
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
	// Each agent makes random changes until it is killed. Half of the saved blocks are then lost.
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
