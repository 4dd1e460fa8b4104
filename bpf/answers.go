package bpf

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/bits"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"github.com/cilium/ebpf/link"
)

// A blocked source may hear why it is blocked. c/answer.h describes what the programs do for that.

const (
	// AnswersPerSecond is how many SYNs of blocked sources [Shield.Knocks] gets a second.
	AnswersPerSecond = 20

	pinAnswer      = "answer" // the link of the program that hands connections to the agent
	answerSources  = 1 << 17  // more than knock in an hour
	knockEventSize = 24       // struct knock_event
	maxAnswering   = time.Minute
)

var errNoAnswers = errors.New("this shield was opened without Answers")

// setAnswers writes the constants of c/answer.h, and gives its maps the size that they need.
func setAnswers(spec *ebpf.CollectionSpec, o Options, hz uint64) error {
	spec.Maps[shieldMapKnocks].MaxEntries = uint32(os.Getpagesize()) // no ring can be smaller
	var on uint32
	if o.Chances {
		on |= 2 // GIVES_CHANCES in c/answer.h
		spec.Maps[shieldMapVisits].MaxEntries = chanceSources
	}
	if o.Answers {
		on |= 1 // TELLS
		spec.Maps[shieldMapVisits].MaxEntries = answerSources
	}
	return errors.Join(
		spec.Variables[shieldVarAnswers].Set(on),
		spec.Variables[shieldVarAnswerBudget].Set(rateFor(AnswersPerSecond, AnswersPerSecond, hz)),
	)
}

// CanAnswer returns why blocked sources cannot be answered on this kernel, or nil.
func CanAnswer() error {
	if err := errors.Join(features.HaveProgramType(ebpf.SkLookup), features.HaveMapType(ebpf.SockMap)); err != nil {
		return hint(fmt.Errorf("answer blocked sources: %w", err), answersNeed)
	}
	return nil
}

const answersNeed = "this needs Linux 5.9 with maps of sockets (CONFIG_BPF_STREAM_PARSER, or CONFIG_NET_SOCK_MSG)"

// AnswerAt attaches the program that hands invited connections to these listeners, in the network namespace of the calling
// thread. One of them may be nil, if the host has one address family only. They must listen on addresses of their family,
// and may do so on loopback and on any port. When a listener is closed, its connections are dropped.
//
// The program stays attached after the shield is closed, until the next Open. So an agent that dies leaves nobody to the
// mail server who was on his way here.
func (s *Shield) AnswerAt(v4, v6 *net.TCPListener) error {
	if !s.builder.opts.Answers {
		return errNoAnswers
	}
	prog, sockets, err := s.loadAnswer()
	if err != nil {
		return notPermitted(err)
	}
	defer prog.Close()
	defer sockets.Close()
	for i, l := range []*net.TCPListener{v4, v6} {
		if l == nil {
			continue
		}
		if err := putSocket(sockets, uint32(i), l); err != nil {
			return fmt.Errorf("answer blocked sources: %w", err)
		}
	}
	return s.attachAnswer(prog)
}

// loadAnswer loads the program, onto the visits of this shield and a new map of sockets.
func (s *Shield) loadAnswer() (prog *ebpf.Program, sockets *ebpf.Map, err error) {
	spec, err := loadAnswer()
	if err != nil {
		return nil, nil, err
	}
	if err := setPorts(spec, s.builder.opts); err != nil {
		return nil, nil, err
	}
	var visits *ebpf.Map
	if err := s.withTables(func(t *tables) (err error) { visits, err = t.gen.maps[shieldMapVisits].Clone(); return err }); err != nil {
		return nil, nil, err
	}
	defer visits.Close()
	spec.Maps[answerMapVisits].MaxEntries = visits.MaxEntries()
	// The headers declare the maps of all programs. This one needs two, and its constants.
	maps.DeleteFunc(spec.Maps, func(name string, _ *ebpf.MapSpec) bool {
		return name != answerMapVisits && name != answerMapSockets && name != ".rodata"
	})
	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: map[string]*ebpf.Map{answerMapVisits: visits}})
	if err != nil {
		return nil, nil, hint(fmt.Errorf("load the program that answers blocked sources: %w", err),
			answersNeed)
	}
	defer coll.Close()
	return coll.DetachProgram(answerProgMxshieldAnswer), coll.DetachMap(answerMapSockets), nil
}

func putSocket(sockets *ebpf.Map, at uint32, l *net.TCPListener) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = sockets.Put(at, uint64(fd)) })
	return errors.Join(err, failed)
}

// attachAnswer attaches the program, and pins its link.
func (s *Shield) attachAnswer(prog *ebpf.Program) error {
	if err := removeAnswer(s.builder.opts.Pins); err != nil {
		return err
	}
	ns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return fmt.Errorf("open the network namespace: %w", err)
	}
	defer ns.Close()
	l, err := link.AttachNetNs(int(ns.Fd()), prog)
	if err != nil {
		return notPermitted(fmt.Errorf("attach the program that answers blocked sources: %w", err))
	}
	defer l.Close()
	if err := l.Pin(filepath.Join(s.builder.opts.Pins, pinAnswer)); err != nil {
		return fmt.Errorf("pin the program that answers blocked sources: %w", err)
	}
	return nil
}

// removeAnswer detaches the program of an earlier process. By then no program lets the visitors of that process pass.
func removeAnswer(pins string) error {
	if err := os.Remove(filepath.Join(pins, pinAnswer)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("detach the program that answers blocked sources: %w", err)
	}
	return nil
}

// Answering makes the programs tell [Shield.Knocks] of blocked sources until this time, and lets invited connections pass.
// Call it every second or so. After the time has passed, and after a minute at most, all packets of blocked sources are
// dropped. A time in the past ends it now.
func (s *Shield) Answering(until time.Time) error {
	return s.withAnswers(func(g *generation, now uint64) error {
		word := uint64(0)
		if left := min(time.Until(until), maxAnswering); left > 0 {
			word = now + s.jiffiesOf(left)
		}
		return g.maps[shieldMapAnswering].Put(uint32(answeringUntil), word)
	})
}

const answeringUntil = 0 // ANSWERING_UNTIL in c/answer.h

// Knocks calls f with the SYNs of blocked sources to MX ports, until ctx ends: at most [AnswersPerSecond], and none of sources
// that are to be quiet. The SYN was dropped. Anybody can forge its source.
func (s *Shield) Knocks(ctx context.Context, f func(peer netip.AddrPort)) error {
	var r *ring
	err := s.withAnswers(func(g *generation, _ uint64) (err error) {
		r, err = openRing(ctx, g.maps[shieldMapKnocks], shieldMapKnocks)
		return err
	})
	if err != nil {
		return err
	}
	return r.each(ctx, "who knocks", knockEventSize, func(b []byte) error {
		f(netip.AddrPortFrom(addrOf(b, b[16] != 0), binary.BigEndian.Uint16(b[20:])))
		return nil
	})
}

// Invite lets a connection from peer begin, although its source is blocked. It reaches the listeners of [Shield.AnswerAt]
// or nobody. If it does not begin within d, the source may knock again.
func (s *Shield) Invite(peer netip.AddrPort, d time.Duration) error {
	return s.visit(peer, false, d, d)
}

// Prolong lets a connection that has begun go on for d. [Shield.Knocks] does not tell of its source for quiet.
func (s *Shield) Prolong(peer netip.AddrPort, d, quiet time.Duration) error {
	return s.visit(peer, true, d, quiet)
}

// Ignore lets nothing of a source pass, and does not tell of it for quiet.
func (s *Shield) Ignore(source netip.Addr, quiet time.Duration) error {
	return s.visit(netip.AddrPortFrom(source, 0), false, 0, quiet)
}

// Steered reports whether the kernel has handed any invited connection to the listeners of [Shield.AnswerAt], as far as it remembers.
// A client may leave before it is accepted there.
func (s *Shield) Steered() (yes bool, err error) {
	err = s.withAnswers(func(g *generation, _ uint64) error {
		var key shieldSource
		var v shieldVisit
		all := g.maps[shieldMapVisits].Iterate()
		for !yes && all.Next(&key, &v) {
			yes = v.Steered != 0
		}
		return all.Err()
	})
	return yes, err
}

func (s *Shield) visit(peer netip.AddrPort, steered bool, d, quiet time.Duration) error {
	return s.withAnswers(func(g *generation, now uint64) error {
		key, v := sourceOf(peer.Addr()), shieldVisit{Port: bits.ReverseBytes16(peer.Port()), Quiet: now + s.jiffiesOf(quiet)}
		if steered {
			v.Steered = v.Port
		}
		if d > 0 {
			v.Until = now + s.jiffiesOf(d)
		}
		return g.maps[shieldMapVisits].Put(&key, &v)
	})
}

func (s *Shield) jiffiesOf(d time.Duration) uint64 {
	return scale(uint64(d), s.jiffies.hz, uint64(time.Second)) + 1
}

// withAnswers runs f with the current generation and time, if this shield can answer at all.
func (s *Shield) withAnswers(f func(g *generation, now uint64) error) error {
	if !s.builder.opts.Answers && !s.builder.opts.Chances {
		return errNoAnswers
	}
	return s.withTables(func(t *tables) error {
		now, err := s.admission.now()
		if err != nil {
			return err
		}
		return f(t.gen, now)
	})
}
