package bpf

import (
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/seeds"
)

// splitPackets makes the fixture run only the XDP program, and returns a pointer to the length of each packet's first
// buffer. It skips the test if the kernel cannot split a test packet.
func (f *verdictFixture) splitPackets(t *testing.T) *uint32 {
	t.Helper()
	prog := f.progs["xdp"]
	var emptyFirstBuffer [6]uint32 // struct xdp_md with a data_end of 0
	packet := frame{src: "192.0.2.1", port: 80}.bytes()
	_, err := prog.Run(&ebpf.RunOptions{Data: packet, Context: emptyFirstBuffer})
	if errors.Is(err, unix.EINVAL) {
		t.Skip("skipped: this kernel cannot run a program on a packet with a short first buffer")
	}
	must(t, err)
	f.lastCounters = mustCounters(t, f.shield)
	f.progs = map[string]*ebpf.Program{"xdp": prog}
	f.firstBuffer = new(uint32)
	return f.firstBuffer
}

// With jumbo frames, mlx5 leaves the first buffer empty, and other drivers can end it after any header.
func TestVerdictDoesNotDependOnFirstBuffer(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixtureWith(t, Options{Exempt: testExempt}, testRules)
	length := filter.splitPackets(t)
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))

	// Random packets must match the model. The first buffer is empty for half of them.
	for i := 0; i < 3000 && !t.Failed(); i++ {
		pkt := randomPacket(r)
		*length = uint32(pick(r, 0, r.IntN(len(pkt))))
		filter.checkAgainstModel(t, pkt)
	}

	// The SYN of a blocked source is dropped wherever it is split.
	for _, src := range []string{"198.18.0.2", "2001:db8:0:2::1"} {
		pkt := synPacket(src)
		for n := range pkt {
			*length = uint32(n)
			filter.wantVerdict(t, DropExact, pkt)
		}
	}
}

// Flags in the second buffer must not make a packet of an admitted session look like a SYN.
func TestAdmissionDoesNotDependOnFirstBuffer(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Flood: true}, nil)
	length := filter.splitPackets(t)
	filter.admitMX(t, admitNone, 10*time.Second)

	for _, src := range []string{"192.0.2.1", "2001:db8::25"} {
		syn := synPacket(src)
		for n := range syn {
			*length = uint32(n)
			filter.wantVerdict(t, DropStranger, syn)
			filter.wantVerdict(t, PassNotBlocked, frame{src: src, port: 25, flags: tcpACK}.bytes())
		}
	}
}
